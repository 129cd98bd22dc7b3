"""The user's file, compiled so that it reports every await and every function that it enters."""

import ast
import contextlib
import inspect
import pkgutil
import runpy
import sys
import traceback
import types
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeAlias

from quorate.kernel.annotations import annotations_in, hint_of, signature_of
from quorate.kernel.errors import UsageError
from quorate.services import decode, encode

_Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef
# The global through which the compiled code reaches its `Process`.
PROBE: Final = "__quorate_process__"
_KIND_BY_DECORATOR: Final = {
    "worker": "queue",
    "workflow": "workflow",
    "step": "workflow",
    "once": "once",
    "cached": "cache",
}
RUN_COUNT: Final = 500


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """What a proof needs besides the code.

    Attributes:
        inputs: One item for each call, job or run; a tuple for several arguments. For an actor, the name of a method
            comes first. JSON values are converted to the types of the parameters.
        outside: Global of the file, or dotted name → class of its stand-in, whose public attributes are its state.
        invariant: Called after each run; it raises or returns False to refute. Its parameters may be `db`, `results`
            and the last words of the names in `outside`.
        kind: race, crash, lock, queue, workflow, once, cache, actor or policy; by default it is derived from the code.
        signals: For a workflow: name → value of the signals that each run gets.
        change: For a cached function: name and arguments of the function that changes its source.
        staleness: For a cached function: seconds after the change for which the old result is acceptable.
        setup: A plain function that creates tables and rows in the simulated cluster. It may have the parameter `db`.
        ignore: For race and crash: patterns of what is not compared, such as "orders.number", "mail" or "result".
        retry: For crash: whether a request that has failed is made again.
        runs: For race and crash: the verdict is "unknown" if the search needs more runs.
        redis: For race and crash: the URL of each real Redis database that the runs may change.
        allow_database: For race and crash: the name of a real PostgreSQL database to use although it lacks "test".
        switches: For race: try only the orders that interrupt a request or task at most this many times.
        retry_conflicts: For race: whether a request that raises a serialization failure is made again.
    """

    inputs: Sequence[Any] = ((),)
    outside: Mapping[str, Callable[[], object]] = field(default_factory=dict)
    invariant: Callable[..., object] | None = None
    kind: str = ""
    signals: Mapping[str, object] = field(default_factory=dict)
    change: tuple[Any, ...] = ()
    staleness: float = 1.0
    setup: Callable[..., object] | None = None
    ignore: Sequence[str] = ()
    retry: bool = False
    runs: int = RUN_COUNT
    redis: str | Sequence[str] = ()
    allow_database: str | Sequence[str] = ()
    switches: int | None = None
    retry_conflicts: bool = True

    def __post_init__(self) -> None:
        if not isinstance(self.inputs, list | tuple) or not 1 <= len(self.inputs) <= 20:
            raise UsageError(f"inputs must be a list of 1 to 20 items, got {self.inputs!r}")
        if not isinstance(self.ignore, list | tuple) or not all(isinstance(one, str) for one in self.ignore):
            raise UsageError(f"ignore must be a list of patterns, got {self.ignore!r}")
        if not isinstance(self.runs, int) or self.runs < 1:
            raise UsageError(f"runs must be at least 1, got {self.runs!r}")
        if self.switches is not None and (type(self.switches) is not int or self.switches < 1):
            raise UsageError(f"switches must be at least 1, got {self.switches!r}")
        if self.setup is not None and (not callable(self.setup) or inspect.iscoroutinefunction(self.setup)):
            raise UsageError(f"setup must be a plain function, got {self.setup!r}")
        if self.invariant is not None and not callable(self.invariant):
            raise UsageError(f"invariant must be a function, got {self.invariant!r}")
        names = [path.rpartition(".")[2] for path in self.outside]
        if len(set(names)) < len(names):
            raise UsageError(f"the names in outside must end in different words, got {list(self.outside)}")
        known = ["db", "results", *names]
        for name in signature_of(self.invariant).parameters if self.invariant else ():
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
        facts = node.lineno, node.end_lineno, isinstance(node, ast.AsyncFunctionDef)
        inside = ast.withitem(_probe("inside", *map(ast.Constant, facts)))
        node.body = [ast.With([inside], node.body)]
        if not outer:
            return [node]
        return [node, ast.Expr(_probe("define", ast.Constant(node.name), ast.Name(node.name, ast.Load())))]

    def visit_AsyncFunctionDef(self, node: _Function) -> list[ast.stmt]:
        return self.visit_FunctionDef(node)


def _probe(method: str, *args: ast.expr) -> ast.Call:
    return ast.Call(ast.Attribute(ast.Name(PROBE, ast.Load()), method, ast.Load()), list(args), [])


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
        if len(found) != 1:
            raise UsageError(f"{file} must define exactly one function or actor class with the name {self.name!r}")
        top, node = found[0]
        # The function that defines the target, because its decorator needs a database; "" at the top level.
        self.setup = top.name if isinstance(top, _Function) and top is not node else ""
        self.line = node.lineno
        self.is_plain = isinstance(node, ast.FunctionDef)
        # "" for a request, whose kind follows from the number of inputs.
        self.kind = _guess_kind(node)
        # The default scenario gives a handler one job, and any other function no arguments.
        self._needs_inputs = isinstance(node, _Function) and self.kind != "queue" and _has_required_input(node.args)
        instrument = _Instrument()
        self._code = compile(ast.fix_missing_locations(instrument.visit(tree)), self.path, "exec")
        self.awaits = instrument.awaits
        self._module_names: set[str] = set()
        self._root = next(one for one in self.path.parents if not (one / "__init__.py").exists())
        self.module = ".".join(self.path.relative_to(self._root).with_suffix("").parts)

    def place(self, line: int) -> str:
        """Return file and line as the card shows them."""
        return f"{self.path.name}:{line}"

    @contextlib.contextmanager
    def importable(self) -> Iterator[None]:
        """Make the neighbours of the file importable during a block."""
        added = dict.fromkeys([str(self._root), *([str(self.path.parent)] if self.kind else [])])
        sys.path[:0] = added
        try:
            yield
        finally:
            for path in added:
                sys.path.remove(path)
            for name in self._module_names:
                sys.modules.pop(name, None)

    def scenario(self) -> Scenario:
        """Return the scenario with the name of the target in prove_FILE.py; the default if that file is missing."""
        path = self.path.with_name(f"prove_{self.path.name}")
        if self._needs_inputs and not path.exists():
            raise UsageError(
                f"{self.name} needs arguments; write `{self.name} = Scenario(inputs=[…])` into {path.name}, "
                "next to its file (see docs/testing/prove.md)"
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
        vars(module).update({"__file__": str(self.path), "__package__": self.module.rpartition(".")[0], PROBE: process})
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
    if isinstance(node, ast.FunctionDef):
        return ""
    words = {getattr(inner, "attr", None) or getattr(inner, "id", None) for inner in ast.walk(node)}
    return "lock" if words & {"db", "lock", "write_lock", "leadership"} else "policy"


def call_with(function: Callable[..., Any], args: Sequence[Any], db: object) -> Any:
    """Call a function with sample input, converted to its annotations. A parameter named `db` gets the database."""
    names = list(signature_of(function).parameters)
    values = list(args)
    if "db" in names:
        values.insert(names.index("db"), db)
    for index, name in enumerate(names[: len(values)]):
        with contextlib.suppress(NameError, KeyError, TypeError, UsageError):  # no usable annotation, or not JSON
            if (kind := hint_of(function, name, default=None, include_extras=False)) is not None:
                values[index] = decode(encode(values[index], name), kind, f"the input for {name}")
    return function(*values)


def call_plain(function: Callable[..., object], db: Callable[[], object]) -> object:
    """Call a function without arguments, except for the database if it needs a parameter `db`."""
    wanted = signature_of(function).parameters.get("db")
    return function(db=db()) if wanted and wanted.default is wanted.empty else function()


def run_setup(scenario: Scenario, db: Callable[[], object]) -> None:
    """Call the setup of a scenario, if it has one. Raise UsageError."""
    try:
        if scenario.setup:
            call_plain(scenario.setup, db)
    except Exception as cause:
        raise UsageError(f"the setup of the proof fails: {describe(cause)}") from cause


def owner_of(path: str) -> tuple[object, str]:
    """Return the module or class that has the global with a dotted name, and the last word of that name."""
    module, _, name = path.rpartition(".")
    with contextlib.suppress(ImportError, AttributeError, ValueError):
        if hasattr(owner := pkgutil.resolve_name(module), name) or name in annotations_in(vars(owner)):
            return owner, name
    raise UsageError(f"outside must name globals with their modules, such as shop.views.bank, got {path!r}")


def describe(error: BaseException) -> str:
    """Return an exception as one line; for a bare `assert`, with its code."""
    frames = traceback.extract_tb(error.__traceback__)
    text = str(error) or (frames[-1].line if frames else "")
    return f"{type(error).__name__}: {text}".splitlines()[0]
