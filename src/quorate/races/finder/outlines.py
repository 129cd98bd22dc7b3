"""Splits a source file into its functions and the rest, so that an edit outdates only what it can change."""

import ast
import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

# The builtin that a function of the second process calls first, with its name.
MARKER: Final = "__quorate_ran__"
# The result of such a function outlives its call, so a later test uses it without running it.
_CACHES: Final = ("cache", "lru_cache", "cached", "cached_property", "memoize", "memoized")
_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_Definition: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef


def digest_of(content: bytes | str) -> str:
    """Return a short name for some content."""
    data = content if isinstance(content, bytes) else content.encode(errors="backslashreplace")
    return hashlib.blake2b(data, digest_size=12).hexdigest()


class Function(NamedTuple):
    """A function or method, with all that is defined inside it."""

    # That of its text, which is the same after the function has moved.
    digest: str
    first_line: int
    last_line: int


@dataclass
class Outline:
    """The digests of the parts of one file."""

    # Of all but the bodies of its functions: constants, imports, the fields of classes, decorators and signatures.
    skeleton: str = ""
    # Of its statements that act on other modules, such as an assignment to `app.dependency_overrides`.
    effects: str = ""
    functions: dict[str, Function] = field(default_factory=dict)
    # For each function: the names that it calls, and as "Class.name" the methods of `self` and `cls`.
    mentions: dict[str, set[str]] = field(default_factory=dict)
    # All words of its imports.
    imported: set[str] = field(default_factory=set)


def outline_of(source: bytes, tree: ast.Module) -> Outline:
    """Read a file."""
    outline = Outline(digest_of("\n".join(_skeleton_of(tree.body))))
    outline.effects = digest_of("\n".join(ast.dump(statement) for statement in tree.body if _is_effect(statement)))
    lines = source.splitlines()
    for name, node in _functions_in(tree.body, ""):
        first = min(part.lineno for part in (node, *node.decorator_list))
        last = node.end_lineno or first
        outline.functions[name] = Function(digest_of(b"\n".join(lines[first - 1 : last])), first, last)
        outline.mentions[name] = set(_mentions_in(node, name.rpartition(".")[0]))
    for part in ast.walk(tree):
        if isinstance(part, ast.Import | ast.ImportFrom):
            paths = [getattr(part, "module", None) or "", *(alias.name for alias in part.names)]
            outline.imported.update(word for path in paths for word in path.split("."))
    return outline


def add_markers(tree: ast.Module, prefix: str) -> None:
    """Make each of `Outline.functions`, and each function inside it, call `MARKER` with a prefix and its name."""
    for name, outer in _functions_in(tree.body, ""):
        for node in [node for node in ast.walk(outer) if isinstance(node, _DEFINITIONS)]:
            call = ast.Expr(ast.Call(ast.Name(MARKER, ast.Load()), [ast.Constant(prefix + name)], []))
            for part in ast.walk(call):
                ast.copy_location(part, node.body[0])
            node.body.insert(0 if ast.get_docstring(node) is None else 1, call)


def _functions_in(body: list[ast.stmt], prefix: str) -> Iterator[tuple[str, _Definition]]:
    """The setter of a property has the name of its getter, so a repeated name gets the number of its statement."""
    seen = set()
    for index, node in enumerate(body):
        if isinstance(node, (*_DEFINITIONS, ast.ClassDef)):
            name = f"{prefix}{node.name}#{index}" if node.name in seen else prefix + node.name
            seen.add(node.name)
            if isinstance(node, ast.ClassDef):
                yield from _functions_in(node.body, f"{name}.")
            else:
                yield name, node


def _skeleton_of(body: list[ast.stmt]) -> Iterator[str]:
    for node in body:
        if isinstance(node, ast.ClassDef):
            yield f"class {node.name} {_dumped(*node.decorator_list, *node.bases, *node.keywords)}"
            yield from _skeleton_of(node.body)
            yield "end"
        elif isinstance(node, _DEFINITIONS) and not _keeps_state(node):
            yield f"{type(node).__name__} {node.name} {_dumped(*node.decorator_list, node.args, node.returns)}"
        else:
            yield ast.dump(node)


def _dumped(*nodes: ast.AST | None) -> list[str]:
    return [ast.dump(node) for node in nodes if node is not None]


def _keeps_state(function: _Definition) -> bool:
    decorators = [node.func if isinstance(node, ast.Call) else node for node in function.decorator_list]
    is_cached = any(ast.unparse(decorator).rpartition(".")[2] in _CACHES for decorator in decorators)
    return is_cached or any(isinstance(node, ast.Global) for node in ast.walk(function))


def _is_effect(statement: ast.stmt) -> bool:
    match statement:
        case ast.Assign(targets):
            return not all(isinstance(target, ast.Name) for target in targets)
        case ast.Expr(ast.Constant()) | ast.AnnAssign(ast.Name()):
            return False
    return not isinstance(statement, (*_DEFINITIONS, ast.ClassDef, ast.Import, ast.ImportFrom))


def _mentions_in(function: _Definition, owner: str) -> Iterator[str]:
    """Yield only the names that it calls, because a variable may well have the name of a view."""
    for node in ast.walk(function):
        match node:
            case ast.Call(ast.Name(name)):
                yield name
            case ast.Call(ast.Attribute(ast.Name("self" | "cls"), name)):
                yield f"{owner}.{name}"
