"""Finds the function below a decorator that does not use `functools.wraps`.

Such a decorator keeps the function in a variable or an attribute. But a handler may keep its helpers in the same way,
and their blocks must commit at once. The names tell them apart: a decorator takes over the name of its function, while
a helper is still known by its own.
"""

import contextlib
import functools
import inspect
import sys
from collections.abc import Callable, Iterator
from types import FunctionType, MethodType
from typing import Any


def paths_from(holder: Any, is_wanted: Callable[[FunctionType], bool], seen: set[int]) -> Iterator[list[Any]]:
    """Yield each chain of held callables that ends in a wanted function."""
    for name, held in _variables(holder).items():
        if not callable(held) or id(held) in seen:
            continue
        seen.add(id(held))
        if type(held) is FunctionType:
            if held.__name__ == name or inspect.iscoroutinefunction(held):
                continue
            if is_wanted(held):
                yield [held]
                continue
        for rest in paths_from(held, is_wanted, seen):
            yield [held, *rest]


def has_own_name(held: Any) -> bool:
    """Return whether the module of a function still offers it, so that no decorator has replaced it."""
    if type(held) is not FunctionType:
        return False
    found: object = sys.modules.get(held.__module__)
    for name in held.__qualname__.split("."):
        found = inspect.getattr_static(found, name, None)
    return found is held


def _variables(holder: Any) -> dict[str, Any]:
    """Return what a callable keeps. It may be a lazy object or a proxy, so its own lookup of attributes is not used."""
    kind = type(holder)
    if kind is MethodType:
        return {"__func__": holder.__func__}
    if kind is functools.partial:
        return {str(place): one for place, one in enumerate((holder.func, *holder.args))} | dict(holder.keywords)
    variables: dict[str, Any] = {}
    if kind is FunctionType:
        variables.update((str(place), one) for place, one in enumerate(holder.__defaults__ or ()))
        variables.update(holder.__kwdefaults__ or {})
        for name, cell in zip(holder.__code__.co_freevars, holder.__closure__ or (), strict=True):
            with contextlib.suppress(ValueError):  # it is not assigned yet
                variables[name] = cell.cell_contents
    elif not issubclass(kind, type):
        with contextlib.suppress(AttributeError):
            variables.update(object.__getattribute__(holder, "__dict__"))
    return variables
