"""What linters cannot say. Each ban names its replacement."""

import ast
import gc
import os
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "quorate"
PURE = ("kernel", "clocks", "crdt", "sketches", "placement", "crypto", "protocols", "check")
IMPORTED_BY_MODULE = (
    *("api.", "backups.", "common.", "datatypes.", "process.", "sql.pgapi", "sql.typed", "workers."),
    *("postgresql.", "sqlalchemy.", "sqlbase.syntax", "system."),
    *(
        "client.identity",
        "client.lock_cycles",
        "client.long_work",
        "client.standby_check",
        "client.store_time",
        "client.transaction",
        "kernel.annotations",
        "kernel.errors",
        "kernel.exports",
        "kernel.missing_programs",
        "lab.demo.rows",
        "lab.demo.run",
        "kernel.processes",
        "kernel.stored_names",
        "races.cluster",
        "races.finder",
        "runtime.encryption",
        "server.problems",
        "services.methods",
        "services.objects.fetching",
        "services.objects.peers",
        "services.sql_activity",
        "sim.foreign.hosted",
        "sim.own_code",
        "sim.running",
        "sql.databases",
        "sql.files",
        "sqlbase.core.btrees",
    ),
)
"""The manual teaches none of their names, or the module itself. A front door would only load more."""
FILE_LINES_MAX = 600
FUNCTION_LINES_MAX = 70
METHOD_COUNT_MAX = 40
PUBLIC_NAMES_MAX = 80
SET_TYPE = re.compile(r"(Final\[)?(set|frozenset|Set|AbstractSet)\[")
IGNORE_ORDER = ("all", "any", "frozenset", "set", "sorted")


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"))


def teardown_module() -> None:
    tree_of.cache_clear()


def source_files() -> list[Path]:
    return sorted(SOURCE.rglob("*.py"))


def inner_parts(parts):
    """Return a path without `node` or `base`, which only group packages."""
    return parts[1:] if parts[0] in {"node", "base"} and len(parts) > 1 else parts


def named(path: Path) -> str:
    return str(path.relative_to(ROOT))


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield all nested statements; `ast.walk` would also visit every expression."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for inner in getattr(node, field, ()):
            yield inner
            yield from statements(inner)


@cache
def functions(path: Path) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    return [node for node in statements(tree_of(path)) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]


@pytest.fixture(scope="module", autouse=True)
def forget_trees() -> Iterator[None]:
    """The trees have millions of objects, which every later garbage collection and patched world would visit."""
    gc.disable()
    yield
    tree_of.cache_clear()
    functions.cache_clear()
    gc.enable()


def test_files_stay_small_enough_to_be_seen_as_one_thing() -> None:
    """No source file is longer than the limit: split it into rooms."""
    long = [
        f"{named(path)}: {len(path.read_text().splitlines())}"
        for path in source_files()
        if len(path.read_text().splitlines()) > FILE_LINES_MAX
    ]

    assert not long, "\n".join(long)


def test_functions_fit_a_screen() -> None:
    """No function is longer than the limit: decide in the parent, compute in leaves."""
    long = [
        f"{named(path)}:{node.lineno} {node.name}"
        for path in source_files()
        for node in functions(path)
        if (node.end_lineno or 0) - node.lineno + 1 > FUNCTION_LINES_MAX
    ]

    assert not long, "\n".join(long)


def test_classes_of_the_node_have_one_job() -> None:
    """No class has more methods than the limit: take out what is a job of its own."""
    large = [
        f"{named(path)}: {node.name}"
        for package in (
            "node/server",
            "node/replication",
            "node/doors",
            "node/storage",
            "protocols",
            "node/store/state",
        )
        for path in sorted((SOURCE / package).rglob("*.py"))
        for node in statements(tree_of(path))
        if isinstance(node, ast.ClassDef)
        and sum(isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef) for one in node.body) > METHOD_COUNT_MAX
    ]

    assert not large, "\n".join(large)


def is_set(node: ast.expr) -> bool:
    if isinstance(node, ast.Set | ast.SetComp):
        return True
    return isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in {"set", "frozenset"}


def set_names(scope: ast.AST) -> set[str]:
    """Return the variables, arguments and attributes that are annotated as sets, or to which a set is assigned."""
    found = set()
    for node in ast.walk(scope):
        if isinstance(node, ast.Assign) and is_set(node.value):
            found.update(map(ast.unparse, node.targets))
        elif getattr(node, "annotation", None) and SET_TYPE.match(ast.unparse(node.annotation)):
            found.add(node.arg if isinstance(node, ast.arg) else ast.unparse(node.target))
    return found


def loops_over_sets(tree: ast.Module) -> list[int]:
    """Return the lines of loops whose result can depend on the order of a set, as far as one file shows its type."""
    everywhere = set_names(tree)
    attributes = {name for name in everywhere if name.startswith("self.")}
    without_order = {
        node.args[0]
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in IGNORE_ORDER and node.args
    }
    lines = set()
    for scope in [tree, *(node for node in statements(tree) if everywhere and isinstance(node, ast.FunctionDef))]:
        names = attributes | (set() if scope is tree else set_names(scope))
        for node in ast.walk(scope):
            loops = [node.iter] if isinstance(node, ast.For) else []
            if isinstance(node, ast.ListComp | ast.GeneratorExp | ast.DictComp) and node not in without_order:
                loops = [generator.iter for generator in node.generators]
            lines.update(loop.lineno for loop in loops if is_set(loop) or (names and ast.unparse(loop) in names))
    return sorted(lines)


def test_a_loop_over_a_set_is_found_also_through_a_name() -> None:
    program = """def visit(self, peers: frozenset[int], log: list[int]):
        self.seen = late = set(log)
        for one in peers: pass
        for one in self.seen: pass
        first = [one for one in late]
        for one in log: pass
        return sorted(one for one in late)"""

    assert loops_over_sets(ast.parse(program)) == [3, 4, 5]


def test_the_pure_zone_never_iterates_over_a_set() -> None:
    """The order of a set is the interpreter's, not ours: sort it, or keep a dict."""
    found = []
    for path in source_files():
        if inner_parts(path.relative_to(SOURCE).parts)[0] not in PURE:
            continue
        found += [f"{named(path)}:{line}" for line in loops_over_sets(tree_of(path))]

    assert not found, "\n".join(found)


def test_the_pure_zone_touches_no_world() -> None:
    """No asyncio, threads, sockets, files or clocks: the host brings them as events."""
    banned = {"asyncio", "threading", "socket", "time", "os", "subprocess", "concurrent", "pathlib", "io", "tempfile"}
    found = []
    for path in source_files():
        if inner_parts(path.relative_to(SOURCE).parts)[0] not in PURE:
            continue
        for node in statements(tree_of(path)):
            names = [alias.name for alias in node.names] if isinstance(node, ast.Import) else []
            if isinstance(node, ast.ImportFrom) and node.module and node.level == 0:
                names = [node.module]
            found += [f"{named(path)}: {name}" for name in names if name.split(".")[0] in banned]

    assert not found, "\n".join(found)


def test_packages_are_imported_by_their_front_door() -> None:
    """From another package only `quorate.x` (or a package of the packages of packages), never a submodule of it."""
    found = []
    for path in source_files():
        own = inner_parts(path.relative_to(SOURCE).parts)[0]
        if path.relative_to(SOURCE).parts[:2] == ("lab", "museum"):
            continue  # they plant bugs in private parts of other packages
        for node in statements(tree_of(path)):
            if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("quorate."):
                parts = inner_parts(node.module.split(".")[1:])
                depth = 2 if parts[0] in {"protocols", "doors", "lab", "sqlbase"} else 1
                if parts[0] != own and len(parts) > depth and not ".".join(parts).startswith(IMPORTED_BY_MODULE):
                    found.append(f"{named(path)}:{node.lineno} {node.module}")

    assert not found, "\n".join(found)


def exports(path: Path) -> list[str] | None:
    for node in tree_of(path).body:
        targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
        if any(isinstance(target, ast.Name) and target.id == "__all__" for target in targets):
            return [ast.literal_eval(item) for item in node.value.elts]  # type: ignore[attr-defined]
    return None


PACKAGES = sorted(p.parent for group in ("", "node/", "base/") for p in SOURCE.glob(f"{group}*/__init__.py"))


@pytest.mark.parametrize("package", PACKAGES, ids=lambda p: str(p.relative_to(SOURCE)))
def test_each_package_says_what_is_public(package: Path) -> None:
    """A supported package has an `__all__`; an internal one offers what it imports. Neither list is endless."""
    names = exports(package / "__init__.py")
    if names is None:
        assert f"`quorate.{package.name}`" not in (ROOT / "docs" / "reference/api.md").read_text(encoding="utf-8")
        imports = [node for node in tree_of(package / "__init__.py").body if isinstance(node, ast.ImportFrom)]
        names = [alias.asname or alias.name for node in imports for alias in node.names]

    assert len(names) == len(set(names))
    assert len(names) <= PUBLIC_NAMES_MAX


def test_nothing_is_left_open() -> None:
    """No note to self, no skipped or excused test: mend it or say it in the closing note."""
    pattern = re.compile(r"\b(TO" r"DO|FIX" r"ME|X" r"XX)\b|pragma: no" r" cover|mark\.(skip|xfail)")
    found = [
        f"{named(path)}:{number}"
        for path in [*source_files(), *sorted((ROOT / "tests").rglob("*.py"))]
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if pattern.search(line)
    ]

    assert not found, "\n".join(found)


def asserts(node: ast.AST, judges: set[str]) -> bool:
    if any(isinstance(inner, ast.Assert) for inner in statements(node)):  # the usual case, and quick to find
        return True
    for inner in ast.walk(node):
        if isinstance(inner, ast.Name) and inner.id in judges:
            return True
        if isinstance(inner, ast.Call):
            name = ast.unparse(inner.func).split(".")[-1]
            if name in judges or re.search("assert|check|expect|raises|warns", name):
                return True
    return False


def test_every_test_can_fail() -> None:
    """A test asserts something, itself or through a function of its file that does."""
    found = []
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        judges: set[str] = set()
        for _ in range(3):  # judges may call judges
            judges |= {node.name for node in functions(path) if node.name not in judges and asserts(node, judges)}
        found += [
            f"{named(path)}:{node.lineno} {node.name}"
            for node in functions(path)
            if node.name.startswith("test_") and node.name not in judges
        ]

    assert not found, "\n".join(found)


def test_every_mark_is_expected_by_a_test() -> None:
    """A coverage mark without a test that reaches it is a claim without proof."""
    marks = {
        match.group(1)
        for path in source_files()
        for match in re.finditer(r"marks\.hit\(\s*\"([^\"]+)\"", path.read_text(encoding="utf-8"))
    }
    tests = "\n".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("*.py"))
    tests += "\n".join(
        path.read_text(encoding="utf-8") for path in [*SOURCE.glob("lab/**/*.py"), *SOURCE.glob("races/**/*.py")]
    )

    def is_expected(mark: str) -> bool:
        # Expected by name, or by a scenario that is a function of that name.
        claim = re.sub(r"[',]", "", mark.partition(": ")[2]).replace("-", "_").replace(" ", "_").lower()
        return f'"{mark}"' in tests or f"def {claim}(" in tests

    missing = sorted(mark for mark in marks if not is_expected(mark))
    assert not missing, "\n".join(missing)


def test_each_error_has_one_parent() -> None:
    """The tree of errors is a tree, so that `except` says one thing."""
    from quorate.kernel import errors

    classes = [value for value in vars(errors).values() if isinstance(value, type)]
    several = [kind.__name__ for kind in classes if issubclass(kind, Exception) and len(kind.__bases__) > 1]

    assert several == []


def test_each_protocol_names_its_source() -> None:
    """A protocol's package says which paper it follows."""
    silent = [
        named(path)
        for path in sorted((SOURCE / "protocols").glob("*/__init__.py"))
        if "Source"
        not in (ast.get_docstring(tree_of(path)) or "")
        + "".join(ast.get_docstring(tree_of(other)) or "" for other in path.parent.glob("*.py"))
    ]

    assert not silent, "\n".join(silent)


def own_files() -> Iterator[Path]:
    for directory, below, names in os.walk(ROOT):
        below[:] = sorted(set(below) - {".venv", ".cache", ".git", "out", "trial", "data", "node_modules"})
        yield from (Path(directory, name) for name in sorted(names))


def test_no_commit_carries_this_machine() -> None:
    """No absolute path of a developer's machine, no registry host in what is tracked."""
    pattern = re.compile(r"/work/|/home/[a-z]+/|/root/|https?://[^ )\"']*(pypi|registry)[^ )\"']*/simple")
    found = [
        f"{named(path)}:{number}"
        for path in own_files()
        if path.name.endswith((".py", ".md", ".toml", ".lock", "Makefile"))
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if pattern.search(line)
        and path.name not in {Path(__file__).name, "test_pages.py"}  # they name what they forbid
    ]

    assert not found, "\n".join(found)
