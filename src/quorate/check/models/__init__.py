"""Models of sequential objects, for linearizability."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from quorate.check.models.collections import fifo_queue, grow_set, priority_queue, stack, unordered_queue
from quorate.check.models.locks import fenced_lock, mutex
from quorate.check.models.model import REFUSED, Model, ModelError, State, Step, by_key, together
from quorate.check.models.registers import (
    append_register,
    cas_register,
    counter,
    key_value,
    multi_register,
    put_get_append,
    register,
)
from quorate.kernel import errors

__all__ = [
    "MODELS",
    "REFUSED",
    "Model",
    "ModelError",
    "State",
    "Step",
    "append_register",
    "by_key",
    "cas_register",
    "counter",
    "fenced_lock",
    "fifo_queue",
    "grow_set",
    "key_value",
    "model_named",
    "multi_register",
    "mutex",
    "priority_queue",
    "put_get_append",
    "register",
    "stack",
    "together",
    "unordered_queue",
]

MODELS: Final[Mapping[str, Callable[[], Model]]] = {
    "append-register": append_register,
    "cas-register": cas_register,
    "counter": counter,
    "fenced-lock": fenced_lock,
    "fifo-queue": fifo_queue,
    "kv": key_value,
    "multi-register": multi_register,
    "mutex": mutex,
    "priority-queue": priority_queue,
    "put-get-append": put_get_append,
    "register": register,
    "set": grow_set,
    "stack": stack,
    "unordered-queue": unordered_queue,
}
"""All models by name."""


_WITH_INITIAL: Final[Mapping[str, Callable[[Any], Model]]] = {
    "cas-register": cas_register,
    "counter": counter,
    "kv": key_value,
    "multi-register": multi_register,
    "register": register,
}


def model_named(name: str, initial: object = None) -> Model:
    """Return a model by its name.

    Args:
        name: one of `MODELS`.
        initial: the initial value of each key; None: the default of the model.

    Raises:
        UsageError: the name is unknown, or the model takes no initial value.
    """
    if name not in MODELS:
        raise errors.UsageError(f"unknown model {name!r}; choose from {', '.join(MODELS)}")
    if initial is None:
        return MODELS[name]()
    if name not in _WITH_INITIAL:
        raise errors.UsageError(f"{name} takes no initial value; only these models do: {', '.join(_WITH_INITIAL)}")
    return _WITH_INITIAL[name](initial)
