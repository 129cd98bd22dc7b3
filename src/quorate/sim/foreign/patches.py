"""Installs the replacements while a world runs, and removes them afterwards.

A function may also be referenced by names that were imported earlier (`from time import monotonic`) or as a default
argument. These are found by identity in the loaded modules. References in closures, instances or compiled code are not
found.
"""

import sys
import types
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from quorate.kernel.processes import separate
from quorate.sim.running import running_incarnation

# Modules of the interpreter itself, which must keep the real functions.
_UNTOUCHED: Final = frozenset(
    {"posix", "nt", "_io", "_thread", "_socket", "_random", "_posixsubprocess", "_frozen_importlib",
     "_frozen_importlib_external", "importlib._bootstrap", "importlib._bootstrap_external"}
)  # fmt: skip

_depth = [0]
_undo: list[Callable[[], None]] = []


@contextmanager
def patched(*, with_objects: bool = True) -> Iterator[None]:
    """Give programs on hosts their host's clocks, randomness, files and sockets; can be nested.

    `with_objects` also adapts the objects that already exist, which keeps them alive meanwhile.
    """
    _depth[0] += 1
    try:
        if _depth[0] == 1:
            _install(with_objects=with_objects)
        yield
    finally:
        _depth[0] -= 1
        if _depth[0] == 0:
            while _undo:
                _undo.pop()()


def _install(*, with_objects: bool) -> None:
    # Here, because they import every module that they patch.
    from quorate.sim.foreign import (
        chance,
        ciphers,
        clocks,
        concurrency,
        file_calls,
        pipe_calls,
        polling,
        refusals,
        serial,
        sqlite,
        tls_sockets,
    )

    separate(lambda: process.state if (process := running_incarnation()) else None)
    replacements: dict[int, tuple[Any, Any]] = {}
    for room in (clocks, chance, file_calls, pipe_calls, refusals, concurrency, polling, sqlite, tls_sockets):
        for holder, name, make in room.replacements():
            # Some functions exist only on some systems.
            original = getattr(holder, name, None)
            if original is not None:
                replacement = make(original)
                replacements[id(original)] = (original, replacement)
                setattr(holder, name, replacement)
                _undo.append(partial(setattr, holder, name, original))
    before = set(sys.modules)
    _rebind(replacements, before, _undo)
    # Modules that were imported during the run hold the replacements under their own names.
    back = {id(replacement): (replacement, original) for original, replacement in replacements.values()}
    _undo.append(lambda: _rebind(back, set(sys.modules) - before, []))
    clocks.install(_undo)
    file_calls.install(_undo)
    refusals.install(_undo)
    ciphers.install(_undo)
    objects = serial.install(_undo) if with_objects else []
    chance.install(_undo, objects)
    concurrency.install(_undo, objects)


def _rebind(table: dict[int, tuple[Any, Any]], names: set[str], undo: list[Callable[[], None]]) -> None:
    """Replace functions by identity in modules, their classes and default arguments. Complexity: O(names)."""
    for module_name in names:
        module = sys.modules.get(module_name)
        # Modules of this package hold the replacements under their own names.
        if module_name in _UNTOUCHED or module_name.startswith(__package__) or not isinstance(module, types.ModuleType):
            continue
        space = vars(module)
        for name, value in list(space.items()):
            found = table.get(id(value))
            if found is not None:
                space[name] = found[1]
                undo.append(partial(space.__setitem__, name, value))
            elif type(value) is types.FunctionType:
                _rebind_defaults(value, table, undo)
            # By `type`, because `isinstance` would run the code of a lazy proxy, such as Django's settings.
            elif issubclass(type(value), type) and value.__module__ == module_name:
                _rebind_class(value, table, undo)


def _rebind_class(kind: type, table: dict[int, tuple[Any, Any]], undo: list[Callable[[], None]]) -> None:
    for name, value in list(vars(kind).items()):
        if type(value) is types.FunctionType:
            _rebind_defaults(value, table, undo)
            continue
        found = table.get(id(value.__func__ if type(value) is staticmethod else value))
        if found is not None:
            # A builtin in a class is not bound as a method; a Python function needs `staticmethod`.
            setattr(kind, name, staticmethod(found[1]))
            undo.append(partial(setattr, kind, name, value))


def _rebind_defaults(
    function: types.FunctionType, table: dict[int, tuple[Any, Any]], undo: list[Callable[[], None]]
) -> None:
    defaults, keywords = function.__defaults__, function.__kwdefaults__ or {}
    if defaults and any(id(value) in table for value in defaults):
        function.__defaults__ = tuple(table[id(value)][1] if id(value) in table else value for value in defaults)
        undo.append(partial(setattr, function, "__defaults__", defaults))
    for name, value in list(keywords.items()):
        if id(value) in table:
            keywords[name] = table[id(value)][1]
            undo.append(partial(keywords.__setitem__, name, value))
