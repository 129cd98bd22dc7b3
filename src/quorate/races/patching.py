"""Hooks into libraries, for the process of a stage. They are never removed."""

import functools
import importlib.machinery
import importlib.util
import sys
from collections.abc import Callable
from typing import Any

from quorate.sim.running import running_incarnation


def intercept(owner: Any, name: str, hook: Callable[..., Any]) -> None:
    """In every simulated process, also in the setup and the invariant, call a hook with a method and its arguments."""
    real = getattr(owner, name)

    @functools.wraps(real)
    def wrapper(*args: Any, **options: Any) -> Any:
        if running_incarnation() is None:
            return real(*args, **options)
        return hook(real, *args, **options)

    setattr(owner, name, wrapper)


def when_imported(name: str, callback: Callable[[Any], object]) -> None:
    """Call a function with a module, now or after its import. A request may be the first to import a driver."""
    if module := sys.modules.get(name):
        callback(module)
    else:
        sys.meta_path.insert(0, _ImportWatch(name, callback))


class _ImportWatch:
    def __init__(self, name: str, callback: Callable[[Any], object]) -> None:
        self._name = name
        self._callback = callback
        self._is_searching = False

    def find_spec(self, name: str, *_: object, **__: object) -> importlib.machinery.ModuleSpec | None:
        if name != self._name or self._is_searching:
            return None
        self._is_searching = True
        try:
            spec = importlib.util.find_spec(name)
        finally:
            self._is_searching = False
        if spec is not None and spec.loader is not None:
            vars(spec.loader)["exec_module"] = functools.partial(self._execute, spec.loader.exec_module)
        return spec

    def _execute(self, real: Callable[[Any], None], module: Any) -> None:
        real(module)
        if module.__name__ == self._name:
            self._callback(module)
