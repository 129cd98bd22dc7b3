"""Finds the globals of a program that keep a connection, an event loop or a thread of a process that has ended.

The simulator never imports a module again, because libraries refuse to register tables and metrics twice.
"""

import ast
import gc
import logging
import os
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, ModuleType, TracebackType
from typing import Any, Final

from quorate.sim.host import Host, Incarnation
from quorate.sim.own_code import is_own_code
from quorate.sim.world import World

# The search below one global ends after this many objects.
OBJECT_COUNT_MAX: Final = 200_000
LINE_COUNT_MAX: Final = 5

# They lead to the whole interpreter, or a test keeps them on purpose.
_OPAQUE: Final = (
    ModuleType, FrameType, TracebackType, CodeType, BuiltinFunctionType, BaseException, logging.Logger, logging.Handler,
    World, Host,
)  # fmt: skip
# Their objects lead to the errors and fixtures of other tests.
_OPAQUE_MODULES: Final = ("_pytest.", "quorate.sim.simulated_test")


def shared_globals(error: BaseException | None) -> list[str]:
    """Return a line for each global that belongs to an ended process. Complexity: O(objects below own modules)."""
    # `id` of a value → the value, and each (file, name) under which a module has it.
    roots: dict[int, tuple[Any, list[tuple[str, str]]]] = {}
    for space in _own_namespaces(error):
        for name, value in list(space.items()):
            if not name.startswith("__") and gc.is_tracked(value):
                roots.setdefault(id(value), (value, []))[1].append((space["__file__"], name))
    # One global is not blamed for another one to which it refers.
    barriers = set(roots) | {id(vars(module)) for module in list(sys.modules.values()) if type(module) is ModuleType}
    lines = []
    for value, names in roots.values():
        if (process := _ended_process(value, barriers)) is not None:
            _, path, line, name = min(
                (rank, path, line, name) for path, name in names for rank, line in _lines(path, name)
            )
            lines.append(
                f"{path}:{line}: the global `{name}` ({type(value).__name__}) outlives a run or a restart, and keeps a "
                f"connection, event loop or thread of an ended process of {process.host.name}; "
                "create it when the program starts, not at import"
            )
    return lines[:LINE_COUNT_MAX]


def _own_namespaces(error: BaseException | None) -> list[dict[str, Any]]:
    """Return the globals of the program's modules, also of those that only the traceback knows. Omit other tests."""
    running = Path(os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")[0]).name
    spaces = [
        space
        for module in list(sys.modules.values())
        if type(module) is ModuleType
        and (
            (name := Path(str((space := vars(module)).get("__file__"))).name) == running or not name.startswith("test_")
        )
    ]
    for one in (error, error and error.__cause__):
        spaces += [frame.f_globals for frame, _ in traceback.walk_tb(one.__traceback__ if one else None)]
    return list({id(space): space for space in spaces if _is_own(space.get("__file__"))}.values())


def _is_own(path: object) -> bool:
    return isinstance(path, str) and bool(is_own_code(path))


def _ended_process(root: Any, barriers: set[int]) -> Incarnation | None:
    queue, seen = [root], set[int]()
    for one in queue:
        if type(one) is Incarnation:
            if not one.is_alive:
                return one
        elif len(queue) < OBJECT_COUNT_MAX:
            for other in _referents(one):
                if id(other) not in barriers and id(other) not in seen and gc.is_tracked(other):
                    seen.add(id(other))
                    queue.append(other)
    # Nothing below this global matters, so no other search needs to visit it.
    barriers |= seen
    return None


def _referents(one: Any) -> list[Any]:
    # By `type`, because `isinstance` would run the code of a lazy proxy.
    kind = type(one)
    if issubclass(kind, _OPAQUE) or str(vars(kind).get("__module__")).startswith(_OPAQUE_MODULES):
        return []
    if kind is FunctionType:
        return [one.__closure__, one.__defaults__, one.__kwdefaults__]
    if issubclass(kind, type):
        module = sys.modules.get(str(vars(one).get("__module__")))
        return list(vars(one).values()) if _is_own(getattr(module, "__file__", None)) else []
    return gc.get_referents(one)


def _lines(path: str, name: str) -> Iterator[tuple[int, int]]:
    """Yield (rank, line) for the statements that bind a name. The one that most likely made the value ranks lowest."""
    yield 4, 1
    try:
        tree = ast.parse(Path(path).read_bytes())
    except OSError, SyntaxError:
        return
    scopes: list[Any] = [tree]
    for scope in scopes:
        is_global = scope is tree or any(isinstance(n, ast.Global) and name in n.names for n in ast.walk(scope))
        for node in ast.iter_child_nodes(scope):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
                if node.name == name:
                    yield 1, node.lineno
                scopes.append(node)
            elif is_global:
                for inner in ast.walk(node):
                    if isinstance(inner, ast.alias) and (inner.asname or inner.name) == name:
                        yield 3, inner.lineno
                    elif isinstance(inner, ast.Name) and inner.id == name and isinstance(inner.ctx, ast.Store):
                        is_made = any(isinstance(part, ast.Call) for part in ast.walk(node))
                        yield 0 if is_made else 2, inner.lineno
