"""The user's file, compiled so that it reports every await and every function that it enters."""

import ast
import contextlib
import inspect
import runpy
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeAlias

from quorate.kernel.errors import UsageError
from quorate.services import decode, encode

_Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef
# The global through which the compiled code reaches its `Process`.
_PROBE: Final = "__quorate_process__"
_KIND_BY_DECORATOR: Final = {"worker": "queue", "workflow": "workflow", "once": "once", "cached": "cache"}


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """What a proof needs besides the code.

    Attributes:
        inputs: One item for each call, job or run; a tuple for several arguments. For an actor, the name of a method
            comes first. JSON values are converted to the types of the parameters.
        outside: Global name in the file → class of its stand-in. Public attributes are the state of a stand-in.
        invariant: Called after each run; it raises or returns False to refute. Its parameters may be `db`, `results`
            and the names in `outside`.
        kind: lock, queue, workflow, once, cache, actor or policy; by default it is derived from the code.
        signals: For a workflow: name → value of the signals that each run gets.
        change: For a cached function: name and arguments of the function that changes its source.
        staleness: For a cached function: seconds after the change for which the old result is acceptable.
    """

    inputs: Sequence[Any] = ((),)
    outside: Mapping[str, Callable[[], object]] = field(default_factory=dict)
    invariant: Callable[..., object] | None = None
    kind: str = ""
    signals: Mapping[str, object] = field(default_factory=dict)
    change: tuple[Any, ...] = ()
    staleness: float = 1.0

    def __post_init__(self) -> None:
        if not isinstance(self.inputs, list | tuple) or not 1 <= len(self.inputs) <= 20:
            raise UsageError(f"inputs must be a list of 1 to 20 items, got {self.inputs!r}")
        known = ["db", "results", *self.outside]
        for name in inspect.signature(self.invariant).parameters if self.invariant else ():
            if name not in known:
                raise UsageError(f"the parameters of the invariant must be among {', '.join(known)}, got {name!r}")


class _Instrument(ast.NodeTransformer):
    def __init__(self) -> None:
        # Line of each await → line of its function.
        self.awaits: dict[int, int] = {}
        self._function_line = 0

    def visit_Await(self, node: ast.Await) -> ast.AST:
        self.generic_visit(node)
        self.awaits[node.lineno] = self._function_line
        node.value = _probe("before_await", ast.Constant(node.lineno), node.value)
        return node

    def visit_FunctionDef(self, node: _Function) -> list[ast.stmt]:
        outer, self._function_line = self._function_line, node.lineno
        self.generic_visit(node)
        self._function_line = outer
        last_line = node.end_lineno if isinstance(node, ast.AsyncFunctionDef) else 0
        inside = ast.withitem(_probe("inside", ast.Constant(node.lineno), ast.Constant(last_line)))
        node.body = [ast.With([inside], node.body)]
        if not outer:
            return [node]
        return [node, ast.Expr(_probe("define", ast.Constant(node.name), ast.Name(node.name, ast.Load())))]

    def visit_AsyncFunctionDef(self, node: _Function) -> list[ast.stmt]:
        return self.visit_FunctionDef(node)


def _probe(method: str, *args: ast.expr) -> ast.Call:
    return ast.Call(ast.Attribute(ast.Name(_PROBE, ast.Load()), method, ast.Load()), list(args), [])


class Source:
    """The file and the name in a target such as "shop.py:book"."""

    def __init__(self, target: str) -> None:
        file, _, self.name = target.rpartition(":")
        self.path = Path(file).resolve()
        if not self.path.is_file():
            raise UsageError(f"the target must be an existing file and a name, such as shop.py:book, got {target!r}")
        try:
            tree = ast.parse(self.path.read_bytes(), self.path)
        except (SyntaxError, ValueError) as cause:
            raise UsageError(f"{file} is not valid Python: {cause}") from cause
        found = [
            (top, node)
            for top in tree.body
            for node in (ast.walk(top) if isinstance(top, _Function) else [top])
            if isinstance(node, _Function | ast.ClassDef) and node.name == self.name
        ]
        if len(found) != 1 or isinstance(found[0][1], ast.FunctionDef):
            raise UsageError(f"{file} must define exactly one `async def` or actor class with the name {self.name!r}")
        top, node = found[0]
        # The function that defines the target, because its decorator needs a database; "" at the top level.
        self.setup = top.name if isinstance(top, _Function) and top is not node else ""
        self.line = node.lineno
        self.kind = _guess_kind(node)
        # The default scenario gives a handler one job, and any other function no arguments.
        self._needs_inputs = isinstance(node, _Function) and self.kind != "queue" and _has_required_input(node.args)
        instrument = _Instrument()
        self._code = compile(ast.fix_missing_locations(instrument.visit(tree)), self.path, "exec")
        self.awaits = instrument.awaits
        self._module_names: set[str] = set()

    def place(self, line: int) -> str:
        """Return file and line as the card shows them."""
        return f"{self.path.name}:{line}"

    @contextlib.contextmanager
    def importable(self) -> Iterator[None]:
        """Make the neighbours of the file importable during a block."""
        sys.path.insert(0, str(self.path.parent))
        try:
            yield
        finally:
            sys.path.remove(str(self.path.parent))
            for name in self._module_names:
                sys.modules.pop(name, None)

    def scenario(self) -> Scenario:
        """Return the scenario with the name of the target in prove_FILE.py; the default if that file is missing."""
        path = self.path.with_name(f"prove_{self.path.name}")
        if self._needs_inputs and not path.exists():
            raise UsageError(
                f"{self.name} needs arguments; write `{self.name} = Scenario(inputs=[…])` into {path.name}, "
                "next to its file (see docs/prove.md)"
            )
        try:
            found = runpy.run_path(str(path)).get(self.name) if path.exists() else Scenario()
        except Exception as cause:
            raise UsageError(f"{path.name} cannot be loaded: {type(cause).__name__}: {cause}") from cause
        if not isinstance(found, Scenario):
            raise UsageError(f"{path.name} must contain `{self.name} = Scenario(…)`, got {found!r}")
        return found

    def load(self, process: object, number: int) -> dict[str, Any]:
        """Run the file and return its globals. Each process has its own, so that a crash loses them."""
        module = types.ModuleType(f"{self.path.stem}__{number}")
        vars(module).update({"__file__": str(self.path), _PROBE: process})
        # Dataclasses and annotations look up their module there.
        sys.modules[module.__name__] = module
        self._module_names.add(module.__name__)
        exec(self._code, vars(module))
        return vars(module)


def _has_required_input(parameters: ast.arguments) -> bool:
    positional = [*parameters.posonlyargs, *parameters.args]
    return any(one.arg != "db" for one in positional[: len(positional) - len(parameters.defaults)])


def _guess_kind(node: _Function | ast.ClassDef) -> str:
    if isinstance(node, ast.ClassDef):
        return "actor"
    for decorator in node.decorator_list:
        name = ast.unparse(decorator.func if isinstance(decorator, ast.Call) else decorator).rpartition(".")[2]
        if name == "consumer":
            raise UsageError(f"{node.name} consumes a stream; there are no proofs for consumers")
        if name in _KIND_BY_DECORATOR:
            return _KIND_BY_DECORATOR[name]
    parameters = ast.unparse(node.args)
    if parameters == "job" or "Job" in parameters:
        return "queue"
    words = {getattr(inner, "attr", None) or getattr(inner, "id", None) for inner in ast.walk(node)}
    return "lock" if words & {"db", "lock", "leadership"} else "policy"


def call_with(function: Callable[..., Any], args: Sequence[Any], db: object) -> Any:
    """Call a function with sample input, converted to its annotations. A parameter named `db` gets the database."""
    names = list(inspect.signature(function).parameters)
    values = list(args)
    if "db" in names:
        values.insert(names.index("db"), db)
    for index, name in enumerate(names[: len(values)]):
        with contextlib.suppress(NameError, KeyError, TypeError, UsageError):  # no usable annotation, or not JSON
            kind = typing.get_type_hints(inspect.unwrap(function))[name]
            values[index] = decode(encode(values[index], name), kind, f"the input for {name}")
    return function(*values)
