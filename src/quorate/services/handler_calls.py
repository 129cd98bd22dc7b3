"""The call of a plain handler, task or step, as far as Django's blocks need it to commit with the acknowledgement.

`quorate.django.exactly_once` declares such a block, and finds the call in `running` wherever it stands. Django's own
decorator `atomic` declares nothing to us, but released programs rely on it. So it is looked up among the decorators.
"""

import contextlib
import contextvars
import functools
import inspect
import logging
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple, TypeVar

from quorate.kernel.errors import UsageError
from quorate.services import held_functions
from quorate.services.tickets import duties
from quorate.services.tickets.sources import TicketSource, registry

log = logging.getLogger("quorate.workers")

T = TypeVar("T")

_TRANSACTION: Final = "django.db.transaction"


class HandlerCall(NamedTuple):
    """One call of a handler."""

    # The handler with all its decorators, then without the first one, and so on.
    layers: list[Any]
    # The object of each decorator `atomic`, and the modules of the decorators above it.
    blocks: dict[Any, list[str]]
    thread_id: int
    # What ends when the handler returns.
    ending: contextlib.ExitStack


running: Final[contextvars.ContextVar[HandlerCall | None]] = contextvars.ContextVar("quorate_handler", default=None)


registered: Final[weakref.WeakSet[Callable[..., object]]] = weakref.WeakSet()
"""The functions that an `App` runs as they are. It never sees a decorator that is applied to one of them later."""
WRONG_ORDER: Final = "the app runs %s without exactly_once; put @exactly_once below the decorator of the app"

undeclared_task: Final[contextvars.ContextVar[str]] = contextvars.ContextVar("undeclared_task", default="")
"""The name of the running task of Celery, if it has no `exactly_once` of its own."""


def declare(function: Any, find_sources: Callable[[], list[TicketSource | None]]) -> None:
    """Mark a function with `exactly_once`, for Celery's worker. `functools.wraps` passes the mark on."""
    function._find_ticket_sources = find_sources


def is_declared(function: object) -> bool:
    """Return whether a function has `exactly_once`."""
    return hasattr(function, "_find_ticket_sources")


def declared_source(function: Any) -> TicketSource | None:
    """Return the PostgreSQL for the receipts of a function with `exactly_once`; None if it has none."""
    return next((source for source in function._find_ticket_sources() if source and source.is_postgresql), None)


def refuse_if_undeclared() -> None:
    """Raise UsageError if `exactly_once` would only be a transaction. Celery must know of it before the task begins."""
    if name := undeclared_task.get():
        raise UsageError(
            f"the task {name} calls a function with exactly_once, but lacks it; put it on that task too, or use a "
            "plain transaction in that function"
        )


def with_atomic_rows(function: Callable[..., T], caller: Callable[..., T] | None = None) -> Callable[..., T]:
    """Return a handler, or its `caller`, in which Django's blocks can commit with the acknowledgement."""
    plain = caller or function
    layers = list(_layers_of(function))
    if _TRANSACTION in sys.modules and not inspect.iscoroutinefunction(function):
        layers += _hidden_layers(layers[-1])
    blocks: dict[Any, list[str]] = {}
    for count, layer in enumerate(layers, 1):
        for block in _blocks_of(layer):
            blocks[block] = modules_of(layers[:count])  # a `method_decorator` may apply others above it
    if inspect.iscoroutinefunction(function) and not blocks:
        return plain

    def call(*args: object, **options: object) -> T:
        # Only now, because Django may not be configured before the call.
        found = (sys.modules[_TRANSACTION].get_connection(block.using) for block in blocks)
        joined: Callable[..., T] = next(
            (one._joining(plain, blocks) for one in found if hasattr(one, "_joining")), plain
        )
        duty = duties.current_duty()
        if duty is not None:
            for source in registry.sources:
                source.watch_blocks(blocks)
        with contextlib.ExitStack() as ending:
            ending.callback(running.reset, running.set(HandlerCall(layers, blocks, threading.get_ident(), ending)))
            if duty is None:
                return joined(*args, **options)
            result: T = duty.call(functools.partial(joined, *args, **options))
            return result

    return call


def has_django_block(function: Callable[..., object]) -> bool:
    """Return whether Django's `atomic` or `quorate.django.exactly_once` is among the decorators of a function."""
    return any(_blocks_of(one) or _module_of(one) == "quorate.django.handlers" for one in _layers_of(function))


def modules_of(layers: list[Any]) -> list[str]:
    """Return the sorted modules of those layers that may do something after a block, such as release a lock."""
    modules = {_module_of(layer) for layer in layers if not _is_atomic_alone(layer)}
    return sorted(module for module in modules if not module.startswith("quorate."))


def _module_of(layer: Any) -> str:
    return str(getattr(layer, "__globals__", {}).get("__name__", type(layer).__module__))


def _layers_of(layer: Any) -> Iterator[Any]:
    while True:
        if isinstance(layer, functools.partial):
            layer = layer.func
        elif inspect.ismethod(layer):
            layer = layer.__func__
        elif hasattr(layer, "__wrapped__"):
            yield layer
            layer = layer.__wrapped__
        elif hasattr(type(layer).__call__, "__wrapped__"):  # an object whose `__call__` has decorators
            layer = type(layer).__call__
        elif hasattr(getattr(layer, "func", None), "__wrapped__"):  # a partial of another library
            layer = layer.func
        else:
            yield layer
            return


def _hidden_layers(last: Any) -> list[Any]:
    """Return the layers below a decorator without `wraps`, if `atomic` is among them. Warn if that is uncertain."""
    paths = list(held_functions.paths_from(last, lambda held: bool(_blocks_of(held)), {id(last)}))
    if len(paths) == 1 and not any(map(held_functions.has_own_name, paths[0])):
        *above, function = paths[0]
        return [*above, *_layers_of(function)]
    for path in paths:
        _warn_of_own_commit(path[-1].__qualname__)
    return []


@functools.cache
def _warn_of_own_commit(name: str) -> None:
    log.warning("`atomic` on %s may commit before its handler, and be repeated; use quorate.django.exactly_once", name)


def _is_atomic_alone(layer: Any) -> bool:
    return _module_of(layer) == "contextlib" and bool(_blocks_of(layer))


def _blocks_of(layer: Any) -> list[Any]:
    """Return the objects of the decorators `atomic` that one layer enters."""
    transaction = sys.modules.get(_TRANSACTION)
    if transaction is None or not getattr(layer, "__closure__", None):
        return []
    cells = dict(zip(layer.__code__.co_freevars, layer.__closure__, strict=True))
    module = _module_of(layer)
    decorators = []
    if module == "contextlib":
        decorators = [cell.cell_contents for cell in cells.values()]
    elif module == "django.utils.decorators" and "decorators" in cells:
        # `method_decorator` decorates again in each call. A bare `atomic` would make a new object each time.
        shared = vars(layer).setdefault("_quorate_block", transaction.atomic())
        cell = cells["decorators"]
        decorators = [shared if one is transaction.atomic else one for one in cell.cell_contents]
        cell.cell_contents = decorators
    return [one for one in decorators if isinstance(one, transaction.Atomic)]
