"""Compare our linearizability checkers with Porcupine on the same generated histories.

The user supplies a program around Porcupine, whose arguments and output are described below. Its figure is the
CPU time of the check without reading and parsing, ours that of `check` on a parsed history. Both run on one core.

The times are medians of three rounds. Porcupine has 5 s per history, and Quorate a million steps.

The program is called as `BINARY MODEL SECONDS FILE...` with JSON lines. For each file it prints the verdict, and the
processor seconds without and with reading. Its models should hash their states, or Porcupine is several times slower.
`python -m benchmarks porcupine BINARY porcupine/test_data` uses Porcupine's published files.
"""

import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec
from rich.console import Console
from rich.table import Table

from benchmarks.checkers import interleaved, register_history
from quorate.check import MODELS, History, Operation, Recipe, check, generate
from quorate.kernel import Seeds, errors
from quorate.lab.histories import read_history

Draw = Callable[[random.Random], tuple[str, object, Sequence[object]]]
Make = Callable[[random.Random], list[Operation]]

# Limits per history: Porcupine's in seconds, ours in search steps. They are of similar duration.
_SECONDS_MAX: Final = 5.0
_STEPS_MAX: Final = 1_000_000


class Contest(msgspec.Struct, frozen=True):
    """A kind of history that both check."""

    name: str
    model: str
    # Histories at scale 1.
    count: int
    make: Make


class ContestRow(msgspec.Struct, frozen=True):
    """Result of a contest."""

    name: str
    history_count: int
    operation_count: int
    # Total seconds for all histories, per round.
    ours_s: Sequence[float]
    theirs_s: Sequence[float]
    # Histories that both decided, those with different verdicts, and those that one of the two did not decide.
    decided_count: int
    disagreement_count: int
    ours_unknown: int
    theirs_unknown: int
    invalid_count: int

    @property
    def ratios(self) -> tuple[float, ...]:
        """Our time divided by Porcupine's, per round. Below 1 we are faster."""
        return tuple(ours / max(theirs, 1e-9) for ours, theirs in zip(self.ours_s, self.theirs_s, strict=True))


def _draw_register(rng: random.Random) -> tuple[str, object, Sequence[object]]:
    return rng.choice([("read", None, (None, 0, 1, 2, 3, 4)), ("write", rng.randrange(5), ())])


def _draw_cas(rng: random.Random) -> tuple[str, object, Sequence[object]]:
    if rng.randrange(3):
        return _draw_register(rng)
    return "cas", [rng.randrange(5), rng.randrange(5)], (True, False)


def _draw_set(rng: random.Random) -> tuple[str, object, Sequence[object]]:
    value = rng.randrange(8)
    match rng.randrange(3):
        case 0:
            return "add", value, ()
        case 1:
            return "remove", value, ()
        case _:
            return "contains", value, (True, False)


def _draw_queue(rng: random.Random) -> tuple[str, object, Sequence[object]]:
    if rng.randrange(2):
        return "enqueue", rng.randrange(4), ()
    return "dequeue", None, (None, 0, 1, 2, 3)


def _single(model: str, draw: Draw, *, operations: int, processes: int, crash: float = 0.0, lie: float = 0.0) -> Make:
    """Return a generator of histories of one object. A third of them contain wrong results."""

    def make(rng: random.Random) -> list[Operation]:
        recipe = Recipe(
            operation_count=operations,
            process_count=processes,
            crash_chance=crash,
            fail_chance=0.0,
            lie_chance=lie if rng.random() < 0.33 else 0.0,
        )
        return generate(rng, MODELS[model](), draw, recipe)

    return make


def _keys(make: Make, key_count: int) -> Make:
    """Return a generator of histories with several concurrent keys. One invalid key makes the history invalid."""

    def make_all(rng: random.Random) -> list[Operation]:
        found: list[Operation] = []
        for key in range(key_count):
            for operation in make(rng):
                process = operation.process * key_count + key
                found.append(msgspec.structs.replace(operation, key=f"k{key}", process=process))
        return found

    return make_all


def _queue_of_distinct(rng: random.Random) -> list[Operation]:
    """Return a history of a queue with distinct values. Some enqueue operations have an unknown outcome."""
    held: list[int] = []
    found: list[Operation] = []
    for number, (process, call, done) in enumerate(interleaved(rng, 500, 10)):
        if held and rng.random() < 0.5:
            found.append(Operation(process=process, f="dequeue", result=held.pop(0), call=call, done=done))
            continue
        held.append(number)
        if rng.random() < 0.02:
            # A process with an unknown outcome is not used again.
            found.append(Operation(process=100 + number, f="enqueue", value=number, outcome="info", call=call))
        else:
            found.append(Operation(process=process, f="enqueue", value=number, call=call, done=done))
    return sorted(found, key=lambda operation: operation.call)


CONTESTS: Final = (
    Contest("register, 10 % crashed", "register", 60,
            _single("register", _draw_register, operations=170, processes=5, crash=0.1, lie=0.01)),
    Contest("register, 20 % crashed, 10 processes", "register", 30,
            _single("register", _draw_register, operations=170, processes=10, crash=0.2, lie=0.01)),
    Contest("cas-register, 10 % crashed", "cas-register", 60,
            _single("cas-register", _draw_cas, operations=170, processes=5, crash=0.1, lie=0.01)),
    Contest("cas-register, no crash, 10 processes", "cas-register", 20,
            _single("cas-register", _draw_cas, operations=500, processes=10, lie=0.003)),
    Contest("kv, 10 keys, 5 processes each", "kv", 20,
            _keys(_single("cas-register", _draw_cas, operations=170, processes=5, crash=0.01, lie=0.001), 10)),
    Contest("kv, 10 keys, 20 processes each", "kv", 5,
            _keys(_single("cas-register", _draw_cas, operations=170, processes=20, lie=0.001), 10)),
    Contest("set, 5 % crashed", "set", 40,
            _single("set", _draw_set, operations=170, processes=5, crash=0.05, lie=0.01)),
    Contest("register, values differ, 10 processes", "register", 3,
            lambda rng: [msgspec.structs.replace(o, key=None) for o in register_history(5_000, rng)]),
    Contest("fifo-queue, values differ, 2 % of puts lost", "fifo-queue", 20, _queue_of_distinct),
    Contest("fifo-queue, values repeat, 2 % crashed", "fifo-queue", 20,
            _single("fifo-queue", _draw_queue, operations=100, processes=5, crash=0.02, lie=0.01)),
)  # fmt: skip
"""All contests, in the order of execution."""


def run(binary: Path, *, scale: float = 1.0, only: str = "", seed: int = 1, rounds: int = 3) -> Iterator[ContestRow]:
    """Run the contests in `CONTESTS`.

    Args:
        binary: path of the program around Porcupine.
        scale: factor for the number of histories per contest.
        only: run only the contests whose name contains this text.
        seed: seed of the generated histories.
        rounds: number of measurements per contest.

    Raises:
        UsageError: the binary does not exist or does not print verdicts, or no contest matches.
    """
    if not binary.is_file():
        raise errors.UsageError(
            f"{binary} does not exist; docs/lab/checking-histories.md describes the program that is needed"
        )
    chosen = [contest for contest in CONTESTS if only in contest.name]
    if not chosen:
        names = ", ".join(contest.name for contest in CONTESTS)
        raise errors.UsageError(f"no contest matches {only!r} (contests: {names})")
    for contest in chosen:
        rng = Seeds(seed).stream("bench porcupine", contest.name)
        histories = [contest.make(rng) for _ in range(max(2, round(contest.count * scale)))]
        with tempfile.TemporaryDirectory() as folder:
            yield _hold(contest, histories, binary, Path(folder), rounds)


def _hold(contest: Contest, histories: list[list[Operation]], binary: Path, folder: Path, rounds: int) -> ContestRow:
    paths = []
    for number, operations in enumerate(histories):
        paths.append(folder / f"{number}.jsonl")
        lines = History.from_operations(operations).to_lines()
        paths[-1].write_text("\n".join(lines) + "\n", "utf-8")
    ours_s, theirs_s = [], []
    mine: list[str] = []
    theirs: list[str] = []
    for _ in range(rounds):
        rows = _ask(binary, contest.model, paths)
        theirs = [row[0] for row in rows]
        theirs_s.append(sum(float(row[1]) for row in rows))
        parsed = [History.from_lines(path.read_text("utf-8").splitlines()) for path in paths]
        begin = time.process_time()
        mine = [check(history, contest.model, budget=_STEPS_MAX, explain=False).verdict for history in parsed]
        ours_s.append(time.process_time() - begin)
    pairs = [(a, b) for a, b in zip(mine, theirs, strict=True) if "unknown" not in {a, b}]
    return ContestRow(
        name=contest.name,
        history_count=len(histories),
        operation_count=sum(map(len, histories)),
        ours_s=ours_s,
        theirs_s=theirs_s,
        decided_count=len(pairs),
        disagreement_count=sum(a != b for a, b in pairs),
        ours_unknown=mine.count("unknown"),
        theirs_unknown=theirs.count("unknown"),
        invalid_count=mine.count("invalid"),
    )


def _ask(binary: Path, model: str, paths: Sequence[Path]) -> list[list[str]]:
    """Return for each file Porcupine's verdict, and its seconds without and with reading."""
    command = [str(binary), model, str(_SECONDS_MAX), *map(str, paths)]
    environment = {**os.environ, "GOMAXPROCS": "1"}
    answer = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    rows = [line.split() for line in answer.stdout.splitlines()]
    if answer.returncode or len(rows) != len(paths) or any(len(row) != 3 for row in rows):
        raise errors.UsageError(f"{binary} gave no verdicts: {answer.stderr.strip() or answer.stdout[:200]}")
    return rows


def compare_published(binary: Path, data: Path, rounds: int = 3) -> Iterator[str]:
    """Compare on the files in Porcupine's `test_data`, converted to JSON lines; yield the results as text."""
    for pattern, model in (("jepsen/*.log", "cas-register"), ("kv/*.txt", "put-get-append")):
        histories = {file.stem: read_history(file) for file in sorted(data.glob(pattern))}
        with tempfile.TemporaryDirectory() as folder:
            paths = [Path(folder, name) for name, history in histories.items() if history.operations]
            for path in paths:
                path.write_text("\n".join(histories[path.name].to_lines()), "utf-8")
            runs = [(_ask(binary, model, paths), [_timed(path, model) for path in paths]) for _ in range(rounds)]
        assert [row[0] for row in runs[0][0]] == [row[0] for row in runs[0][1]], "the verdicts agree"
        for column, what in ((1, "check alone"), (2, "read and check")):
            theirs, ours = (
                [1e3 * statistics.median(float(run[side][at][column]) for run in runs) for at in range(len(paths))]
                for side in (0, 1)
            )
            ratios = sorted((a / b, a, path.name) for a, b, path in zip(ours, theirs, paths, strict=True))
            worst, worst_ms, name = ratios[-1]
            yield (
                f"{pattern}, {what}: ours {sum(ours):.0f} ms, Porcupine {sum(theirs):.0f} ms; at most twice on "
                f"{sum(row[0] <= 2 for row in ratios)} of {len(paths)}; worst {worst:.1f} ({name}, {worst_ms:.1f} ms)"
            )


def _timed(path: Path, model: str) -> list[str]:
    """Return what `_ask` returns for one file, from our checker."""
    opened = time.process_time()
    history = read_history(path, "jsonl")
    begin = time.process_time()
    verdict = check(history, model, explain=False).verdict
    end = time.process_time()
    return [verdict, str(end - begin), str(end - opened)]


def print_contests(binary: Path, *, scale: float = 1.0, only: str = "", seed: int = 1, console: Console) -> None:
    """Run the contests and print a table."""
    table = Table(
        "histories", "operations", "ours ms", "Porcupine ms", "ours / Porcupine", "verdicts", box=None, pad_edge=False
    )
    for row in run(binary, scale=scale, only=only, seed=seed):
        ratios = sorted(row.ratios)
        shown = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        words = f"{row.decided_count} agree" if not row.disagreement_count else f"{row.disagreement_count} DIFFER"
        words += f", {row.invalid_count} invalid"
        if row.ours_unknown or row.theirs_unknown:
            words += f", undecided {row.ours_unknown} / {row.theirs_unknown}"
        table.add_row(
            f"{row.name} ({row.history_count})", f"{row.operation_count:,}", f"{min(row.ours_s) * 1e3:,.1f}",
            f"{min(row.theirs_s) * 1e3:,.1f}", shown, words,
        )  # fmt: skip
    console.print(table)
