"""Tells from the source of a constant whether a deployment has set it, or each process has its own value.

A value from a clock, a random source or the name of the host belongs to one process. What it is computed from counts in
its place. Any other value from the environment or a file is a setting: two workers that disagree on it look exactly
like the old and the new worker of a deployment.
"""

import ast
import contextlib
import functools
import importlib.util
import io
import os
import sys
import types
from collections.abc import Callable, Iterator
from typing import Any, Final

from quorate.services.argument_digests import scalar_text

_VOLATILE_CALLS: Final = frozenset({
    "random", "randint", "choice", "sample", "urandom", "token_hex", "token_urlsafe", "uuid1", "uuid4", "uuid7",
    "now", "utcnow", "today", "time_ns", "monotonic", "getpid", "gethostname", "getfqdn", "mkdtemp", "hash",
    "time()", "time.time()", "platform.node()",
})  # fmt: skip
_HOST_VARIABLES: Final = frozenset({"HOSTNAME", "COMPUTERNAME", "POD_NAME", "POD_IP", "DYNO"})
_FILE_CALLS: Final = frozenset({"open", "read", "read_text", "read_bytes"})


def codes_in(code: types.CodeType) -> Iterator[types.CodeType]:
    """Yield the code of a function and of those inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from codes_in(constant)


def deployed_part(value: object, variables: dict[str, Any], name: str, is_own: Callable[[object], bool]) -> object:
    """Return what counts of a constant, given the variables of its module and a test for the application's modules."""
    if scalar_text(value) is None and type(value) not in (list, tuple, dict):
        return value
    recipe = _Recipe(is_own)
    recipe.add(variables, name)
    if (recipe.calls & _VOLATILE_CALLS or recipe.texts & _HOST_VARIABLES) and not recipe.calls & _FILE_CALLS:
        value = [
            recipe.functions,
            {one: os.environ[one] for one in os.environ if one in recipe.texts - _HOST_VARIABLES},
        ]
    return {"".join(sorted(recipe.assignments)): value} if recipe.assignments else value


@functools.lru_cache(maxsize=256)
def _bindings_in(path: str) -> list[tuple[str, ast.expr | tuple[str, str]]]:
    """Return the names that a module binds, each with its expression or with the module and name of its import."""

    def walk(node: ast.AST, prefix: str) -> Iterator[tuple[str, ast.expr | tuple[str, str]]]:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                yield prefix + name, value
            case ast.ImportFrom(module, names, level):
                yield from ((one.asname or one.name, ("." * level + (module or ""), one.name)) for one in names)
            case ast.Module() | ast.ClassDef():
                for child in node.body:
                    yield from walk(child, f"{prefix}{node.name}." if isinstance(node, ast.ClassDef) else "")

    with contextlib.suppress(OSError, SyntaxError, ValueError), io.open_code(path) as file:
        return list(walk(ast.parse(file.read()), ""))
    return []


class _Recipe:
    """The assignments and functions of the application that compute a constant, with their calls and literals."""

    def __init__(self, is_own: Callable[[object], bool]) -> None:
        self.assignments: set[str] = set()
        self.functions: list[object] = []
        self.calls: set[str] = set()
        self.texts: set[object] = set()
        self._is_own = is_own
        self._seen: set[tuple[int, str]] = set()

    def add(self, variables: dict[str, Any], name: str) -> None:
        if (id(variables), name) in self._seen or not self._is_own(variables.get("__name__")):
            return
        self._seen.add((id(variables), name))
        if isinstance(value := variables.get(name), types.FunctionType):
            self.calls.add(value.__name__)
            if self._is_own(value.__module__):
                self.functions.append(value)
                for code in codes_in(value.__code__):
                    self.calls.update(code.co_names)
                    self.texts.update(code.co_consts)
                    self._add_all(value.__globals__, set(code.co_names), set(code.co_names))
            return
        for bound, source in reversed(_bindings_in(variables.get("__file__") or "")):
            if bound == name and isinstance(source, ast.expr):
                self._add_expression(variables, source)
                return
            if bound in {name, "*"} and isinstance(source, tuple):
                module = sys.modules.get(importlib.util.resolve_name(source[0], variables.get("__package__")))
                others, original = getattr(module, "__dict__", {}), name if bound == "*" else source[1]
                if original in others and others[original] is value:
                    self.add(others, original)
                    return

    def _add_expression(self, variables: dict[str, Any], expression: ast.expr) -> None:
        self.assignments.add(ast.dump(expression))
        nodes = list(ast.walk(expression))
        for call in (node for node in nodes if isinstance(node, ast.Call)):
            self.calls.update([ast.unparse(call), *ast.unparse(call.func).split(".")])
        self.texts.update(node.value for node in nodes if isinstance(node, ast.Constant))
        names = {node.id for node in nodes if isinstance(node, ast.Name)}
        self._add_all(variables, names, {node.attr for node in nodes if isinstance(node, ast.Attribute)})

    def _add_all(self, variables: dict[str, Any], names: set[str], attributes: set[str]) -> None:
        for name in names & variables.keys():
            if type(value := variables[name]) is not types.ModuleType:
                self.add(variables, name)
            elif self._is_own(value.__name__):
                self._add_all(vars(value), attributes, attributes - {name})
