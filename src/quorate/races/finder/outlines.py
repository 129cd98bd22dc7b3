"""Splits a source file into its functions, its names and the rest, so that an edit outdates only what it can change.

Three kinds of statements only give a name its value: an import at the top, a constant, and a plain function. They
matter only to the code that uses that name. Any other statement may act on the whole program, as a receiver of a signal
does, and belongs to the *skeleton*. So does a name that the file binds twice. Whether a class or another assignment
acts depends on what makes it, which `sources` finds out.

A route that only names its view belongs to neither. The recording of a request shows which view it has reached.
"""

import ast
import hashlib
import itertools
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, TypeAlias

# The builtin that a function of the second process calls first, with its name.
MARKER: Final = "__quorate_ran__"
# The result of such a function outlives its call, so a later test uses it without running it.
_CACHES: Final = ("cache", "lru_cache", "cached", "cached_property", "memoize", "memoized")
_ROUTE_METHODS: Final = ("route", "api_route", "get", "post", "put", "patch", "delete")
_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_SCOPES: Final = (*_DEFINITIONS, ast.ClassDef, ast.Lambda, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_LITERALS: Final = (ast.Constant, ast.Tuple, ast.List, ast.Set, ast.Dict, ast.BinOp, ast.UnaryOp)
_REGISTRATIONS: Final = ("__init_subclass__", "receiver", "listens_for", "connect")
# As a setting names a class.
_PATH_OF_CLASS: Final = re.compile(r"([a-z_][\w.]*)\.([A-Z]\w*)")
_MAKER_OF_DATA: Final = re.compile(
    r"(os\.)?(environ\.get|getenv)|env(\.(str|int|bool|float|list))?|config|int|float|(datetime\.)?timedelta"
)
_PRIVATE: Final = re.compile(r"_(?!.*__$)\w+")
_Definition: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef
_Use: TypeAlias = Literal["read", "call", "route", "attribute"]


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


class Reference(NamedTuple):
    """A use of a global name and its attributes, such as `helpers.LIMIT`; or of a private attribute of any object."""

    # As an import writes it, such as "..models"; or "" for the file itself.
    module: str
    # Without any, the module itself is used, and so each of its names may be.
    names: tuple[str, ...]
    # A "route" only gives a view to Django's `path`.
    use: _Use = "read"


class Header(NamedTuple):
    """The decorators and the signature of a function, which run when it is defined."""

    digest: str
    references: set[Reference]
    # All but those that register a route. None stands for one that is not a name, or a call of a name.
    decorators: list[Reference | None]
    has_route: bool


class Definition(NamedTuple):
    """A class, without the bodies of its methods; or an assignment to one name."""

    digest: str
    references: set[Reference]
    # Its bases and decorators, or what its value calls. None stands for anything else that may register it.
    makers: list[Reference | None]
    is_class: bool
    # Whether it gives a name in capitals a value that is plain data, perhaps from a variable of the environment.
    may_be_setting: bool = False


@dataclass
class Outline:
    """The parts of one file."""

    # The digest of each statement of the skeleton, without the bodies of functions; and what these statements use.
    skeleton: list[str] = field(default_factory=list)
    skeleton_references: set[Reference] = field(default_factory=set)
    # What it imports from `__future__`.
    features: set[str] = field(default_factory=set)
    # The digest of its statements that act on other modules, such as an assignment to `app.dependency_overrides`.
    effects: str = ""
    # The digest of what each name outside of the skeleton is, and the headers of those that are functions.
    names: dict[str, str] = field(default_factory=dict)
    headers: dict[str, Header] = field(default_factory=dict)
    definitions: dict[str, Definition] = field(default_factory=dict)
    # By their names: the digest of the headers of the private methods that their own classes use.
    helpers: dict[str, str] = field(default_factory=dict)
    functions: dict[str, Function] = field(default_factory=dict)
    # What each function uses. A call of a method of `self` or `cls` has the one name "Class.method".
    references: dict[str, set[Reference]] = field(default_factory=dict)
    # The functions that are decorators, and only return a wrapper.
    wrappers: set[str] = field(default_factory=set)
    # What each imported name stands for. "*" has the modules of which all names are imported.
    imports: dict[str, set[Reference]] = field(default_factory=dict)
    # What the imports at its top load.
    loads: set[Reference] = field(default_factory=set)
    # All words of its imports.
    imported: set[str] = field(default_factory=set)


def outline_of(source: bytes, tree: ast.Module) -> Outline:
    """Read a file."""
    outline = Outline()
    outline.effects = _digest(*filter(_is_effect, tree.body))
    lines = source.splitlines()
    for name, node in _functions_in(tree.body, ""):
        first = min(part.lineno for part in (node, *node.decorator_list))
        last = node.end_lineno or first
        outline.functions[name] = Function(digest_of(b"\n".join(lines[first - 1 : last])), first, last)
        outline.references[name] = _references_of(node, name.rpartition(".")[0])
    outline.imports = _imports_in(_in_scope(tree.body))
    _Splitter(outline, tree).split()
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


class _Splitter:
    """Puts each statement of a file into the skeleton or among the names."""

    def __init__(self, outline: Outline, tree: ast.Module) -> None:
        self._outline = outline
        self._tree = tree
        self._binding_counts = Counter(_bound_names(tree.body))
        self._binding_counts.update({name: len(targets) for name, targets in outline.imports.items()})
        self._read_by_functions = {own.names[:1] for found in outline.references.values() for own in found}

    def split(self) -> None:
        body = list(itertools.filterfalse(_does_nothing, self._tree.body))
        # An import after another statement may depend on it.
        top = list(itertools.takewhile(lambda node: isinstance(node, ast.Import | ast.ImportFrom), body))
        for node in body:
            match node:
                case ast.Import() | ast.ImportFrom() if node in top:
                    self._add_import(node)
                # A library may look up a constant that the file itself does not use, such as a setting.
                case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value) if (
                    self._is_plain(name) and (name,) in self._read_by_functions and _is_literal(value)
                ):
                    self._outline.names[name] = _digest(node)
                case ast.FunctionDef() | ast.AsyncFunctionDef() if self._is_plain(node.name) and not _keeps_state(node):
                    self._add_function(node)
                case ast.Assign([ast.Name("urlpatterns")], value) | ast.AugAssign(
                    ast.Name("urlpatterns"), ast.Add(), value
                ):
                    for route in itertools.filterfalse(_only_names_view, _routes_in(value)):
                        self._add_to_skeleton(ast.Expr(route), "")
                case ast.Expr(value) if _only_names_view(value):
                    pass
                case ast.ClassDef(name) | ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                    self._add_definition(name, node)
                case _:
                    self._add_to_skeleton(node, "")

    def _add_definition(self, name: str, node: ast.stmt) -> None:
        outline = self._outline
        skeleton, references = outline.skeleton, outline.skeleton_references
        outline.skeleton, outline.skeleton_references = [], set()
        self._add_to_skeleton(node, "")
        digest, is_class = digest_of(repr(outline.skeleton)), isinstance(node, ast.ClassDef)
        may_be_setting = name.isupper() and self._is_plain(name) and _is_data(getattr(node, "value", None))
        definition = Definition(digest, outline.skeleton_references, _makers_of(node), is_class, may_be_setting)
        outline.definitions[name] = definition
        if not self._is_plain(name):
            skeleton, references = [*skeleton, digest], references | outline.skeleton_references
        outline.skeleton, outline.skeleton_references = skeleton, references

    def _is_plain(self, name: str) -> bool:
        return self._binding_counts[name] == 1 and not name.startswith("__")

    def _add_import(self, node: ast.Import | ast.ImportFrom) -> None:
        outline = self._outline
        for alias in node.names:
            name, target = _binding_of(node, alias)
            loaded = Reference(alias.name, ()) if isinstance(node, ast.Import) else target
            outline.loads.add(loaded)
            is_standard = loaded.module.partition(".")[0] in sys.stdlib_module_names
            is_for_effect = isinstance(node, ast.Import) and (name,) not in self._read_by_functions and not is_standard
            if name == "*" or is_for_effect or not self._is_plain(name):
                outline.skeleton.append(repr((name, loaded)))
            elif loaded.module == "__future__":
                outline.features.add(name)
            else:
                outline.names[name] = repr(target)

    def _add_function(self, node: _Definition) -> None:
        outline = self._outline
        routes = [decorator for decorator in node.decorator_list if _is_route(decorator)]
        decorators = [_reference_to(_callee_of(own)) for own in node.decorator_list if own not in routes]
        parts = _header_of(node)
        outline.names[node.name] = "a function"
        outline.headers[node.name] = Header(_digest(*parts), set(_references_in(parts)), decorators, bool(routes))
        if _only_wraps(node):
            outline.wrappers.add(node.name)

    def _add_to_skeleton(self, node: ast.stmt, owner: str) -> None:
        outline = self._outline
        if isinstance(node, ast.ClassDef):
            parts = [*node.decorator_list, *node.bases, *node.keywords, *getattr(node, "type_params", ())]
            outline.skeleton.append(f"class {node.name} {_digest(*parts)}")
            outline.skeleton_references.update(_references_in(parts))
            for member in node.body:
                self._add_to_skeleton(member, f"{owner}.{node.name}".lstrip("."))
            outline.skeleton.append("end")
        elif not isinstance(node, _DEFINITIONS):
            outline.skeleton.append(_digest(node))
            outline.skeleton_references.update(_references_in([node]))
        elif _keeps_state(node):
            outline.skeleton.append(_digest(node))
            outline.skeleton_references.update(_references_of(node, owner))
        else:
            text = f"{owner} {type(node).__name__} {node.name} {_digest(*_header_of(node))}"
            if self._is_helper(node, owner):
                outline.helpers[node.name] = digest_of(outline.helpers.get(node.name, "") + text)
            else:
                outline.skeleton.append(text)
                outline.skeleton_references.update(_references_in(_header_of(node)))

    def _is_helper(self, method: _Definition, owner: str) -> bool:
        """A library may look up any other method, as a form does with `clean_email`."""
        call = Reference("", (f"{owner}.{method.name}",), "call")
        is_plain = all(ast.unparse(own) in ("staticmethod", "classmethod") for own in method.decorator_list)
        is_private = bool(owner and _PRIVATE.fullmatch(method.name))
        return is_private and is_plain and any(call in found for found in self._outline.references.values())


def _functions_in(body: list[ast.stmt], prefix: str) -> Iterator[tuple[str, _Definition]]:
    """The setter of a property has the name of its getter, so a repeated name gets a number."""
    counts: Counter[str] = Counter()
    for node in body:
        if isinstance(node, (*_DEFINITIONS, ast.ClassDef)):
            name = f"{prefix}{node.name}#{counts[node.name]}" if counts[node.name] else prefix + node.name
            counts[node.name] += 1
            if isinstance(node, ast.ClassDef):
                yield from _functions_in(node.body, f"{name}.")
            else:
                yield name, node


def _digest(*nodes: ast.AST) -> str:
    return digest_of("\n".join(map(ast.dump, nodes)))


def _header_of(function: _Definition) -> list[ast.AST]:
    kind = ast.Constant(type(function).__name__)
    return [kind, *function.decorator_list, function.args, *filter(None, [function.returns])]


def _callee_of(decorator: ast.expr) -> ast.expr:
    return decorator.func if isinstance(decorator, ast.Call) else decorator


def _is_route(decorator: ast.expr) -> bool:
    match decorator:
        case ast.Call(ast.Attribute(_, method), [ast.Constant(str(path)), *_]):
            return method in _ROUTE_METHODS and path[:1] in ("", "/")
    return False


def _makers_of(node: ast.stmt) -> list[Reference | None]:
    """Return `Definition.makers`."""
    if not isinstance(node, ast.ClassDef):
        value = getattr(node, "value", None)
        return [_reference_to(_maker_of(value)) if isinstance(value, ast.Call | ast.Subscript) else None]
    methods = [part for part in ast.walk(node) if isinstance(part, _DEFINITIONS)]
    names = {ast.unparse(_callee_of(own)).rpartition(".")[2] for method in methods for own in method.decorator_list}
    names.update(method.name for method in methods)
    registers = not names.isdisjoint(_REGISTRATIONS) or any(keyword.arg == "metaclass" for keyword in node.keywords)
    makers = [*node.bases, *itertools.filterfalse(_is_route, node.decorator_list)]
    return [None] if registers else [_reference_to(_maker_of(own)) for own in makers]


def _maker_of(value: ast.expr) -> ast.expr:
    return value.value if isinstance(value, ast.Subscript) else _callee_of(value)


def _routes_in(value: ast.expr) -> list[ast.expr]:
    if isinstance(value, ast.BinOp):
        return [*_routes_in(value.left), *_routes_in(value.right)]
    return value.elts if isinstance(value, ast.List) else [value]


def _only_names_view(route: ast.expr) -> bool:
    """Return whether a route of Django has a plain view or class, whose own code a search notes."""
    match route:
        case ast.Call(ast.Name("path" | "re_path"), [ast.Constant(), ast.Call(ast.Attribute(view, "as_view"), [], [])]):
            return _reference_to(view) is not None and all(keyword.arg == "name" for keyword in route.keywords)
        case ast.Call(ast.Name("path" | "re_path"), [ast.Constant(), view]):
            return _reference_to(view) is not None and all(keyword.arg == "name" for keyword in route.keywords)
        case ast.Call(ast.Attribute(ast.Name(router), "register"), [ast.Constant(str()), view]) if "router" in router:
            return _reference_to(view) is not None and all(keyword.arg == "basename" for keyword in route.keywords)
    return False


def _is_literal(value: ast.expr) -> bool:
    return all(isinstance(node, _LITERALS) for node in ast.walk(value) if isinstance(node, ast.expr))


def _is_data(value: ast.expr | None) -> bool:
    if isinstance(value, ast.Call):
        parts = [*value.args, *(keyword.value for keyword in value.keywords)]
        return bool(_MAKER_OF_DATA.fullmatch(ast.unparse(value.func))) and all(map(_is_data, parts))
    if not isinstance(value, _LITERALS):
        return False
    return all(_is_data(part) for part in ast.iter_child_nodes(value) if isinstance(part, ast.expr))


def _keeps_state(function: _Definition) -> bool:
    is_cached = any(ast.unparse(_callee_of(own)).rpartition(".")[2] in _CACHES for own in function.decorator_list)
    return is_cached or any(isinstance(node, ast.Global) for node in ast.walk(function))


def _only_wraps(function: _Definition) -> bool:
    """Return whether a function only returns a function with `wraps`, or another such decorator."""
    match list(itertools.filterfalse(_does_nothing, function.body)):
        case [ast.FunctionDef() | ast.AsyncFunctionDef() as inner, ast.Return(ast.Name(name))] if name == inner.name:
            decorators = [ast.unparse(_callee_of(own)) for own in inner.decorator_list]
            return decorators in (["wraps"], ["functools.wraps"]) or (not decorators and _only_wraps(inner))
    return False


def _does_nothing(statement: ast.stmt) -> bool:
    match statement:
        case ast.Expr(ast.Constant()) | ast.If(ast.Name("TYPE_CHECKING"), _, []):
            return True
    return False


def _is_effect(statement: ast.stmt) -> bool:
    match statement:
        case ast.Assign(targets):
            return not all(isinstance(target, ast.Name) for target in targets)
        case ast.Expr(ast.Constant()) | ast.AnnAssign(ast.Name()):
            return False
    return not isinstance(statement, (*_DEFINITIONS, ast.ClassDef, ast.Import, ast.ImportFrom))


def _in_scope(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield some nodes and their parts, but not those of functions, classes and comprehensions."""
    waiting = list(nodes)
    for node in waiting:
        yield node
        if not isinstance(node, _SCOPES):
            waiting += ast.iter_child_nodes(node)


def _bound_names(body: list[ast.stmt]) -> Iterator[str]:
    for node in _in_scope(body):
        if isinstance(node, (*_DEFINITIONS, ast.ClassDef)):
            yield node.name
        elif isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load):
            yield node.id


def _binding_of(node: ast.Import | ast.ImportFrom, alias: ast.alias) -> tuple[str, Reference]:
    if isinstance(node, ast.Import):
        module = alias.name if alias.asname else alias.name.partition(".")[0]
        return alias.asname or module, Reference(module, ())
    names = () if alias.name == "*" else (alias.name,)
    return alias.asname or alias.name, Reference("." * node.level + (node.module or ""), names)


def _imports_in(nodes: Iterable[ast.AST]) -> dict[str, set[Reference]]:
    found = defaultdict(set)
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            for name, target in (_binding_of(node, alias) for alias in node.names):
                found[name].add(target)
    return dict(found)


def _reference_to(node: ast.expr, use: _Use = "read") -> Reference | None:
    names: list[str] = []
    while isinstance(node, ast.Attribute):
        names.insert(0, node.attr)
        node = node.value
    return Reference("", (node.id, *names), use) if isinstance(node, ast.Name) else None


def _references_of(function: _Definition, owner: str) -> set[Reference]:
    """Return what a function uses, without its own variables."""
    arguments = {node.arg for node in ast.walk(function.args) if isinstance(node, ast.arg)}
    shared = {name for node in ast.walk(function) if isinstance(node, ast.Global) for name in node.names}
    variables = {*arguments, *_bound_names(function.body)} - shared
    found = set(_references_in(_header_of(function)))
    for reference in _references_in(function.body):
        match reference:
            case Reference("", ("self" | "cls", method), "call"):
                found.add(Reference("", (f"{owner}.{method}",), "call"))
            case Reference("", (name, *_), "read" | "call") if name in variables:
                pass
            case _:
                found.add(reference)
    return found


def _references_in(nodes: Iterable[ast.AST]) -> Iterator[Reference]:
    """A name that the nodes themselves import is also yielded as that of its module."""
    parts = [part for node in nodes for part in ast.walk(node)]
    imports = _imports_in(parts)
    # The parts of a longer reference have None.
    uses: dict[ast.AST, _Use | None] = {}
    for node in parts:  # each comes before its own parts
        if isinstance(node, ast.Call):
            uses[node.func] = "call"
            if isinstance(node.func, ast.Name) and node.func.id in ("path", "re_path"):
                uses |= dict.fromkeys(node.args[1:2], "route")
        elif isinstance(node, ast.Attribute):
            uses[node.value] = None
            if _PRIVATE.fullmatch(node.attr):
                yield Reference("", (node.attr,), "attribute")
        elif isinstance(node, ast.Constant) and (path := _PATH_OF_CLASS.fullmatch(str(node.value))):
            yield Reference(path[1], (path[2],))
        yield from _quoted_names(getattr(node, "annotation", None))
        use = uses.get(node, "read")
        if use and isinstance(node, ast.Name | ast.Attribute) and (reference := _reference_to(node, use)):
            first, *rest = reference.names
            yield Reference("", ()) if first in ("globals", "eval", "exec") else reference
            yield from (Reference(own.module, (*own.names, *rest), use) for own in imports.get(first, ()))


def _quoted_names(annotation: ast.expr | None) -> Iterator[Reference]:
    """FastAPI and Pydantic evaluate the texts in annotations."""
    for node in ast.walk(annotation) if annotation else ():
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield from (Reference("", tuple(name.split("."))) for name in re.findall(r"\w+(?:\.\w+)*", node.value))
