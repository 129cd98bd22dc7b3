"""The model of a sequential object: an initial state and a step function. Models know nothing about concurrency."""

from collections.abc import Callable, Hashable, Iterable
from typing import Final

import msgspec

from quorate.check.history import BadHistory, Operation, freeze, show
from quorate.kernel import errors

State = Hashable
Step = Callable[[State, Operation], Iterable[State] | None]


REFUSED: Final = freeze(value=False)
"""The result of a conditional operation whose condition did not hold."""


class ModelError(errors.UsageError):
    """A model's step function raised. The message contains the model, the state and the operation."""

    code = "MODEL"


def by_key(operation: Operation) -> Hashable:
    """Return the key that separates independent objects. Complexity: O(size of the key)."""
    key = operation.key
    return key if key is None or type(key) is str else freeze(key)


def together(_operation: Operation) -> Hashable:
    """Return the same partition for all operations, for objects that cannot be split."""
    return None


class Model(msgspec.Struct, frozen=True, kw_only=True):
    """A sequential object.

    `step` is a pure function of a state and an operation, whose values are frozen (lists are tuples). It returns the
    possible next states: an empty tuple or None if the operation cannot have its result in that state, several if the
    object may choose. An operation whose outcome is `info` has no result, so any result is allowed.
    """

    name: str
    # States are compared and hashed, so they must be frozen values.
    initial: State
    step: Step
    # Supported functions; any other raises BadHistory. Empty: the step function decides.
    functions: tuple[str, ...] = ()
    # Functions that never change the state. They are placed as soon as they fit, which saves much search.
    readonly: tuple[str, ...] = ()
    # Functions that change nothing if they return false, and then count as reads.
    refusable: tuple[str, ...] = ()
    # Whether the step function uses `process`.
    uses_process: bool = False
    # Returns the independent object of an operation. Linearizability is checked for each object separately.
    partition: Callable[[Operation], Hashable] = by_key
    # Returns a description of a state.
    describe: Callable[[State], str] = show

    def check_function(self, operation: Operation) -> None:
        """Raise BadHistory if the model does not support the function of an operation."""
        if self.functions and operation.f not in self.functions:
            known = ", ".join(self.functions)
            raise BadHistory(f"the model {self.name} has no function {operation.f!r}, only {known}: {operation}")

    def follow(self, state: State, operation: Operation) -> tuple[State, ...]:
        """Return the states after an operation, without duplicates.

        Raises:
            BadHistory: the model does not support the operation, or its value is malformed.
            ModelError: the step function raised any other exception.
        """
        if operation.f not in self.functions:
            self.check_function(operation)
        try:
            states = self.step(state, operation)
            if type(states) is tuple and len(states) < 2:
                return states
            return () if states is None else tuple(dict.fromkeys(states))
        except BadHistory:
            raise
        except Exception as cause:
            sentence = (
                f"the model {self.name} raised {type(cause).__name__}: {cause}, in state {state!r} at {operation}"
            )
            raise ModelError(sentence) from cause


def pair_of(operation: Operation) -> tuple[Hashable, Hashable]:
    """Return the two items of an argument such as [from, to]."""
    if isinstance(operation.value, tuple) and len(operation.value) == 2:
        return operation.value[0], operation.value[1]
    raise BadHistory(f"{operation.f} needs a pair as its value: {operation}")


def number_of(operation: Operation, default: int) -> int:
    """Return an integer argument, or `default` if it is missing."""
    if operation.value is None:
        return default
    if isinstance(operation.value, int) and not isinstance(operation.value, bool):
        return operation.value
    raise BadHistory(f"{operation.f} needs an integer as its value: {operation}")
