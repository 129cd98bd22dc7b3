"""Two kinds of code have fixed places: calls that only Linux has, and inspection or patches of other people's code."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.contract.macos.sitecustomize import HIDDEN

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "quorate"
LABORATORY = ("lab/", "races/", "sim/", "pytest_plugin.py")

# Those of the second line exist on macOS, with another meaning.
OF_LINUX = {name for names in HIDDEN.values() for name in names.split()} - {"splice"}
OF_LINUX |= {"prctl", "fsync", "ru_maxrss", "RLIMIT_DATA", "RLIMIT_AS", "SO_REUSEPORT", "reuse_port"}
TEXT_OF_LINUX = re.compile(r"/?(proc|sys)/|/proc$|/dev/shm|127\.0\.0\.([2-9]|1\d)|LD_PRELOAD|.{0,40}libc\.so|linux$")

INSPECTION = re.compile(
    r"_getframe|_current_frames|currentframe|(walk|extract|format)_(stack|tb)|f_(back|code|globals|locals)"
    r"|(tb|cr|gi|gr|ag)_(frame|code)|__(code|closure|globals)__|co_(code|consts|names)|get_?source(lines)?|getclosurevars"
    r"|settrace|setprofile|pythonapi|get_refer(ents|rers)|meta_path|_set_running_loop"
)
INSPECTING_NAMES = ("inspect.stack", "ast.parse", "dis.", "linecache.", "sys.monitoring", "unittest.mock")
# Attributes that their libraries, or we, provide for being set.
SETTINGS = ("exec_trace", "row_trace", "authorizer", "excepthook", "dont_write_bytecode", "_type_hints")
KINDS = {ast.Import, ast.ImportFrom, ast.alias, ast.FunctionDef, ast.AsyncFunctionDef, ast.Assign, ast.AnnAssign}
KINDS |= {ast.Attribute, ast.Call, ast.keyword, ast.Constant}

# The number of lines that inspect or patch. It may only fall: use an argument, a decorator or a setting instead.
LINE_COUNTS = {
    "api/celery_scheme.py": 1,
    "api/lease_keeper.py": 2,
    "celery/health.py": 1,
    "celery/publishing.py": 1,
    "celery/tasks.py": 1,
    "celery/waits.py": 6,
    "celery/worker.py": 1,
    "cli/verdicts.py": 1,
    "client/binding.py": 2,
    "client/tracing.py": 1,
    "base/datatypes/untracked.py": 1,
    "base/datatypes/values.py": 1,
    "django/internals.py": 4,
    "django/migration_lock.py": 1,
    "django/postgresql/backup_connector.py": 1,
    "django/postgresql/validation.py": 4,
    "django/tasks/shared_loop.py": 3,
    "django/tickets/callbacks.py": 4,
    "django/tickets/chords.py": 1,
    "django/tickets/on_commit.py": 3,
    "kernel/exports.py": 3,
    "kernel/processes.py": 1,
    "base/payloads/reader.py": 1,
    "base/runtime/green_loop.py": 3,
    "base/runtime/outlets.py": 1,
    "services/executor_calls.py": 1,
    "services/handler_calls.py": 4,
    "services/held_functions.py": 1,
    "services/isolation.py": 8,
    "services/queues/schedules.py": 1,
    "services/argument_digests.py": 2,
    "services/workflows/code_digests.py": 6,
    "services/workflows/constants.py": 6,
    "services/workflows/pulse.py": 1,
    "services/workflows/replay_check.py": 4,
    "base/system/shutdown.py": 2,
    "sqlalchemy/handlers.py": 1,
    "sqlalchemy/ticket_handlers.py": 1,
    "sqlalchemy/ticket_outbox.py": 1,
    "sqlalchemy/users.py": 2,
    "node/store/lua/exact/runtime.py": 4,
    "node/store/lua/translated/runtime.py": 3,
    "workers/overseer.py": 4,
}
# These look like patches, but fill objects of our own.
LINE_COUNTS_OF_OWN_OBJECTS = {"django/handlers.py": 1, "services/methods.py": 1, "sql/pgapi/errors.py": 1}


def imports_of(nodes: list[ast.AST]) -> dict[str, str]:
    """Return the full names of what a file takes from other libraries, also through a second variable."""
    found = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            found |= {one.asname or one.name.partition(".")[0]: one.name for one in node.names}
        elif isinstance(node, ast.ImportFrom):
            found |= {one.asname or one.name: f"{node.module}.{one.name}" for one in node.names}
    found = {name: origin for name, origin in found.items() if not origin.startswith("quorate")}
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value):
                if origin := origin_of(value, found):
                    found[name] = origin
    return found


def origin_of(node: ast.AST | None, imports: dict[str, str]) -> str:
    match node:
        case ast.Name(name):
            return imports.get(name, "")
        case ast.Attribute(owner, name):
            return (origin := origin_of(owner, imports)) and f"{origin}.{name}"
        case ast.Subscript(owner) | ast.Call(ast.Name("vars"), [owner]) | ast.Call(ast.Name("cast"), [_, owner]):
            return origin_of(owner, imports)
        case ast.Call(function) if origin_of(function, imports) in ("importlib.import_module", "sys.modules.get"):
            return "a module"
    return ""


def word_of(node: ast.AST) -> str:
    match node:
        case ast.Attribute(attr=word) | ast.alias(name=word) | ast.keyword(arg=str(word)):
            return word
        case ast.Call(ast.Name("getattr"), [_, ast.Constant(str(word)), *_]):
            return word
    return ""


def assignments_of(node: ast.AST) -> Iterator[tuple[ast.expr, str, ast.AST]]:
    """Yield the owner, the attribute if it is known, and the value."""
    match node:
        case ast.Call(ast.Name("setattr"), [owner, _, value]):
            yield owner, "", value
        case ast.Call(ast.Attribute(owner, "update" | "setdefault")):
            yield owner, "", node
        case ast.Assign(targets, value):
            for target in (one for each in targets for one in getattr(each, "elts", [each])):
                if isinstance(target, ast.Attribute):
                    yield target.value, target.attr, value
                elif isinstance(target, ast.Subscript):
                    yield target.value, "", node


def is_namespace(node: ast.expr) -> bool:
    match node:
        case ast.Call(ast.Name("vars"), [owner]) | ast.Attribute(owner, "__dict__"):
            return ast.unparse(owner) not in ("self", "error")
    return False


class Findings(NamedTuple):
    linux_lines: set[int]
    inspecting_lines: set[int]
    # A function that is put into an attribute is a patch, unless one of our classes declares that attribute.
    replaced_methods: dict[int, str]
    own_attributes: set[str]


def examine(source: str) -> Findings:
    nodes = [node for node in ast.walk(ast.parse(source)) if type(node) in KINDS]
    imports, found = imports_of(nodes), Findings(set(), set(), {}, set())
    functions = {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    for node in nodes:
        word = word_of(node)
        if word in OF_LINUX or (isinstance(node, ast.Constant) and TEXT_OF_LINUX.match(str(node.value))):
            found.linux_lines.add(node.lineno)
        if INSPECTION.fullmatch(word) or (
            isinstance(node, ast.Call) and origin_of(node.func, imports).startswith(INSPECTING_NAMES)
        ):
            found.inspecting_lines.add(node.lineno)
        if isinstance(node, ast.AnnAssign):
            found.own_attributes.add(ast.unparse(node.target).removeprefix("self."))
        for owner, name, value in assignments_of(node):
            if getattr(owner, "id", "") == "self":
                found.own_attributes.add(name or "self")
            elif name in SETTINGS:
                continue
            elif is_namespace(owner) or origin_of(owner, imports) not in ("", "os.environ", "sys.path", "sys.argv"):
                found.inspecting_lines.add(node.lineno)
            elif is_function(value, functions):
                found.replaced_methods[node.lineno] = name
    return found


def is_function(value: ast.AST, functions: set[str]) -> bool:
    if isinstance(value, ast.Call):
        return ast.unparse(value.func).endswith(("partial", "MethodType", "method", "property"))
    return isinstance(value, ast.Lambda) or getattr(value, "id", "") in functions


@pytest.fixture(scope="module")
def files() -> dict[str, Findings]:
    return {str(path.relative_to(SOURCE)): examine(path.read_text("utf-8")) for path in sorted(SOURCE.rglob("*.py"))}


def inspections_in(files: dict[str, Findings]) -> dict[str, list[int]]:
    files = {name: found for name, found in files.items() if not name.startswith(LABORATORY)}
    own = set().union(*(found.own_attributes for found in files.values()))
    lines = {
        name: found.inspecting_lines | {line for line, method in found.replaced_methods.items() if method not in own}
        for name, found in files.items()
    }
    return {name: sorted(numbers) for name, numbers in lines.items() if numbers}


def test_calls_that_only_linux_has_stay_in_their_module(files):
    with_calls = {name for name, found in files.items() if found.linux_lines}

    # The last one turns the sync of macOS into the simulated `fsync`.
    own = {f"base/system/{name}.py" for name in ("allocator", "operating_system", "tcp_liveness")}
    assert with_calls == own | {"sim/foreign/pipe_calls.py"}


def test_production_code_has_no_new_inspection_or_patch(files):
    found = inspections_in(files)
    known = LINE_COUNTS | LINE_COUNTS_OF_OWN_OBJECTS

    assert {name: lines for name, lines in found.items() if len(lines) != known.get(name)} == {}
    assert found.keys() == known.keys()


def test_the_architecture_gives_the_reason_of_each():
    section = (
        (ROOT / "ARCHITECTURE.md").read_text("utf-8").partition("## Inspection and patches")[2].partition("\n## ")[0]
    )
    places = " ".join(row.split("|")[1] for row in section.splitlines() if row.startswith("|"))

    assert LINE_COUNTS.keys() - set(re.findall(r"`(\S+\.py)`", places)) == set()


@pytest.mark.parametrize(
    "source",
    [
        "from sys import _getframe as caller",
        "import inspect as i; i.stack()",
        "getattr(handler, '__closure__', ())",
        "from dis import Bytecode; Bytecode(handler)",
        "from django.db import models; kind = models.Model; kind.save = other",
        "import sys; setattr(sys.modules['celery'], name, other)",
        "connection.commit = lambda: None",
        "vars(pool).update(connect=other)",
    ],
)
def test_an_inspection_or_a_patch_is_found(source):
    assert inspections_in({"new.py": examine(source)}) == {"new.py": [1]}


@pytest.mark.parametrize("source", ["from os import fdatasync", "open(f'/proc/{pid}/stat')", "serve(reuse_port=True)"])
def test_a_call_of_linux_is_found(source):
    assert examine(source).linux_lines == {1}
