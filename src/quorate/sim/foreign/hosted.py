"""Replacements that answer for the running host, and call the original outside every host."""

import ctypes
import gc
from collections.abc import Callable, Iterator
from typing import Any

from quorate.sim.running import current, running_incarnation

# Returns the replacement of an original.
Make = Callable[[Any], Callable[..., Any]]
# Modules or classes, names in them, and their replacements.
Replacements = Iterator[tuple[Any, str, Make]]


def on_host(answer: Callable[..., Any]) -> Make:
    """Return a replacement that calls `answer` with the running process and the arguments."""

    def make(real: Any) -> Callable[..., Any]:
        def call(*args: Any, **keywords: Any) -> Any:
            incarnation = running_incarnation()
            if incarnation is None:
                return real(*args, **keywords)
            return answer(incarnation, *args, **keywords)

        call.__name__ = getattr(real, "__name__", "call")
        return call

    return make


def after_import(answer: Callable[..., Any]) -> Make:
    """Return `on_host(answer)`, except that a module gets the real answer during its import: it outlives the run."""
    return lambda real: on_host(lambda incarnation: real() if current.import_depth else answer(incarnation))(real)


def replace_method(kind: type, name: str, method: Any, undo: list[Callable[[], None]]) -> None:
    """Write into the namespace of a type that is implemented in C."""

    def put(value: Any) -> None:
        gc.get_referents(vars(kind))[0][name] = value
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))

    original = vars(kind)[name]
    put(method)
    undo.append(lambda: put(original))
