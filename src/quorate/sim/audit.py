"""Check that a run depends only on its seed: compare runs in fresh processes and report the first difference."""

import ast
import os
import subprocess
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import zip_longest
from pathlib import Path
from typing import Final

import msgspec

from quorate.sim.failures import SimulationError

# (PYTHONHASHSEED, whether the process runs another seed first). A difference between the first two is not caused by
# hashing of text; a difference only in the third is caused by state that outlives a run.
PROCESSES: Final = (("0", False), ("0", False), ("0", True), ("1", False), ("2", False))
PROCESS_TIMEOUT_S: Final = 600
LINES_BEFORE: Final = 4

_CLOCKS: Final = ("time.", "datetime.", "uuid.", "os.urandom", "random.", "secrets.", "monotonic", "perf_counter")


class Diverged(SimulationError):
    """Two runs with the same seed differed."""

    code = "DIVERGED"


class Divergence(msgspec.Struct, frozen=True):
    """The first difference between two logs."""

    # The number of the step, counted from 1.
    step: int
    # The last steps before the difference, oldest first.
    common: tuple[str, ...]
    one: str
    other: str
    is_same_hash_seed: bool
    # Whether the other process ran another seed first.
    is_second_run: bool = False


def compare(one: Path, other: Path, *, is_same_hash_seed: bool, is_second_run: bool = False) -> Divergence | None:
    """Return the first difference between two logs; None if they are equal. Complexity: O(lines)."""
    common: list[str] = []
    with one.open(encoding="utf-8") as left, other.open(encoding="utf-8") as right:
        for number, (mine, theirs) in enumerate(zip_longest(left, right, fillvalue="the run ends\t\n"), 1):
            if mine != theirs:
                texts = mine.rstrip("\n"), theirs.rstrip("\n")
                return Divergence(number, tuple(common), *texts, is_same_hash_seed, is_second_run)
            common = [*common[1 - LINES_BEFORE :], mine.rstrip("\n")]
    return None


def audit(command: Sequence[str], *, seed: int) -> int:
    """Run a command in fresh processes under several hash seeds; return the number of equal steps.

    Args:
        command: runs the test once and writes a `StepLog` to the file named in `QUORATE_STEP_LOG`; if
            `QUORATE_SECOND_RUN` is set, it runs another seed first.
        seed: for the report.

    Raises:
        Diverged: two runs differed; the message names the first callback and the likely reason.
    """
    import tempfile

    with tempfile.TemporaryDirectory(prefix="quorate-audit-") as directory:
        logs = [Path(directory) / f"{place}.log" for place in range(len(PROCESSES))]
        begun = [_begin(command, log, *how) for log, how in zip(logs, PROCESSES, strict=True)]
        for process, log in zip(begun, logs, strict=True):
            output, _ = process.communicate(timeout=PROCESS_TIMEOUT_S)
            if not log.exists():
                raise Diverged(f"an audit process wrote no log: {' '.join(command)}\n{output[-2_000:]}")
        for log, (hash_seed, is_second_run) in zip(logs[1:], PROCESSES[1:], strict=True):
            is_same = hash_seed == PROCESSES[0][0]
            found = compare(logs[0], log, is_same_hash_seed=is_same, is_second_run=is_second_run)
            if found is not None:
                raise Diverged(explain(found, seed=seed))
        with logs[0].open(encoding="utf-8") as file:
            return sum(1 for _ in file)


def _begin(
    command: Sequence[str],
    log: Path,
    hash_seed: str,
    is_second_run: bool,  # noqa: FBT001  a column of PROCESSES
) -> "subprocess.Popen[str]":
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "QUORATE_STEP_LOG": str(log)}
    if is_second_run:
        environment["QUORATE_SECOND_RUN"] = "1"
    environment.pop("PYTEST_CURRENT_TEST", None)
    for name in [name for name in environment if name.startswith("PYTEST_XDIST")]:
        del environment[name]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def explain(found: Divergence, *, seed: int) -> str:
    """Return the report of a divergence."""
    lines = [f"seed {seed} is not deterministic: two processes differ from step {found.step}"]
    lines += [f"  both      {_readable(line)}" for line in found.common]
    lines += [f"  one       {_readable(found.one)}", f"  the other {_readable(found.other)}"]
    lines += ["likely reason:", *(f"  {reason}" for reason in reasons(found))]
    return "\n".join(lines)


def _readable(line: str) -> str:
    columns = line.split("\t")
    if len(columns) < 4:
        return line.strip()
    time, host, what, places = columns[:4]
    if not time:
        return what
    return f"{int(time) / 1e9:14.6f} s host {host}  {what}  {places.split(';')[-1]}"


def reasons(found: Divergence) -> list[str]:
    """Return the likely reasons, best first, from the source of the callbacks before the difference."""
    told: dict[str, None] = {}
    for line in [*reversed(found.common), found.one, found.other]:
        for place in line.split("\t")[-1].split(";"):
            path, _, number = place.rpartition(":")
            if path and number.isdigit():
                told.update(dict.fromkeys(_suspects(path, int(number), found.is_same_hash_seed)))
    told.update(dict.fromkeys(_general(found)))
    return list(told)[:6]


def _general(found: Divergence) -> Iterator[str]:
    if found.is_second_run:
        yield "only the other process had run another seed first: a global, a cache or a lazy import outlives a run"
    elif found.is_same_hash_seed:
        yield "the hash seed was equal: memory addresses (a set of objects, functions or methods, sorting by id),"
        yield "a generator without a seed, or a clock that was read at import"
    else:
        yield "only the hash seed differed: the order of a set of text, bytes or enum members"


def _suspects(path: str, line: int, is_same_hash_seed: bool) -> Iterator[str]:  # noqa: FBT001  positional is plain here
    """Yield what the function at a line does that depends on addresses or hashes, then the same for its module."""
    tree = _tree(path)
    if tree is None or "site-packages" in path or "/quorate/sim/" in path:
        return
    functions = [
        node
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and min([node.lineno, *(one.lineno for one in node.decorator_list)]) <= line <= (node.end_lineno or node.lineno)
    ]
    name = Path(path).name
    for node in ast.walk(max(functions, key=lambda node: node.lineno)) if functions else ():
        what = _unsteady(node)
        if what is not None:
            yield f"{name}:{getattr(node, 'lineno', line)} {what}"
    for statement in tree.body:
        if isinstance(statement, ast.Assign | ast.AnnAssign) and statement.value is not None:
            text = ast.unparse(statement.value)
            if (
                "(" in text
                and any(clock in text for clock in _CLOCKS)
                and "Random(" not in text.replace("Random()", "")
            ):
                yield f"{name}:{statement.lineno} was computed at import: {ast.unparse(statement)}"


def _unsteady(node: ast.AST) -> str | None:
    match node:
        case ast.Set() | ast.SetComp():
            return "makes a set, whose order depends on hashes: " + ast.unparse(node)
        case ast.Call(func=ast.Name(id="set" | "frozenset")):
            return "makes a set, whose order depends on hashes: " + ast.unparse(node)
        case ast.Call(func=ast.Name(id="id" | "hash")):
            return "uses an address or a hash: " + ast.unparse(node)
        case ast.keyword(arg="key", value=ast.Name(id="id" | "hash")):
            return "sorts by address or hash: key=" + ast.unparse(node.value)
        case ast.Attribute(attr="environ"):
            return "reads the environment: " + ast.unparse(node)
        case _:
            return None


@cache
def _tree(path: str) -> ast.Module | None:
    try:
        return ast.parse(Path(path).read_text(encoding="utf-8"))
    except OSError, SyntaxError:
        return None
