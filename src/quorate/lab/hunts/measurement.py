"""Measures the effort to catch each bug: many hunts, run as jobs on any engine, with results in a file."""

from contextlib import nullcontext
from pathlib import Path

import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate.lab.hunts.guide import row_of, write_table
from quorate.lab.hunts.hunt import Hunt, Measured, follow, summed
from quorate.lab.jobs import (
    Drive,
    EngineFailed,
    Found,
    Job,
    Trouble,
    check_engine,
    make_job,
    open_engine,
    open_results,
)
from quorate.lab.museum import BUGS, Bug, bug_named

TASK = f"{follow.__module__}:{follow.__name__}"
# The distance between the first seeds of two hunts.
STRIDE = 10_000


class MeasureOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The bugs to measure, and how."""

    # None: all bugs.
    names: tuple[str, ...] = ()
    # Hunts for each bug, from seeds that are far apart; and the number of seeds after which a hunt is given up.
    hunt_count: int = 10
    seed_count_max: int = 300
    # The engine, and the file of results: see `quorate.lab.jobs`.
    on: str = "local"
    results: Path | None = None
    # The page whose table is updated.
    page: Path | None = None


def measure_exhibits(options: MeasureOptions, console: Console) -> int:
    """Hunt bugs, print a row for each bug whose hunts are complete, and write the table of the page.

    Returns:
        The exit status: 0; 1 if a bug was never caught, or a hunt has no result; 130 after Ctrl-C.

    Raises:
        UsageError: no such bug or engine; a page without a table, or not a file of results. Raised before any hunt.
        EngineFailed: the engine does not answer.
    """
    bugs = [bug_named(name) for name in dict.fromkeys(options.names)] or list(BUGS.values())
    check_engine(options.on)
    if options.page is not None:
        # Check this before hours of hunting.
        write_table(options.page, [])
    return _Measuring(bugs, options, console).run()


class _Measuring:
    """One measurement, while it runs."""

    def __init__(self, bugs: list[Bug], options: MeasureOptions, console: Console) -> None:
        self.bugs = bugs
        self.options = options
        self.console = console
        self.hunts: dict[str, list[Hunt]] = {bug.name: [] for bug in bugs}
        self.rows: list[Measured] = []
        self.bar = Progress(
            TextColumn("hunts"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), console=console, transient=True
        )
        self.task = self.bar.add_task("hunts", total=len(bugs) * options.hunt_count)

    def run(self) -> int:
        options, say = self.options, self._say
        broken = ""
        with open_results(options.results) as results, open_engine(options.on, preload=(__name__,)) as engine:
            for repair in results.repairs if results is not None else ():
                say(repair)
            drive = Drive(engine, results, self._take, on_trouble=self._on_trouble)
            with self.bar if self.console.is_terminal else nullcontext():
                try:
                    report = drive.run(self._jobs())
                except EngineFailed as cause:
                    report, broken = drive.report, str(cause)
        if options.page is not None:
            write_table(options.page, self.rows)
        missed = [one.bug for one in self.rows if one.caught_count < one.hunt_count]
        if missed:
            say(f"not caught in at least one hunt: {', '.join(missed)}")
        unfinished = [name for name, hunts in self.hunts.items() if len(hunts) < options.hunt_count]
        if unfinished:
            say(f"not measured: {', '.join(unfinished)}")
        if broken:
            say(f"the measurement stopped early: {broken}")
        if report.is_interrupted:
            say(
                "interrupted"
                + (f"; run the same command again to continue from {options.results}" if options.results else "")
            )
            return 130
        return 1 if any(one.caught_count == 0 for one in self.rows) else 3 if unfinished else 0

    def _jobs(self) -> list[Job]:
        return [
            make_job(TASK, bug.name, first_seed=1 + STRIDE * place, seed_count=self.options.seed_count_max)
            for bug in self.bugs
            for place in range(self.options.hunt_count)
        ]

    def _take(self, found: Found) -> None:
        one = msgspec.json.decode(found.result, type=Hunt)
        hunts = self.hunts[one.bug]
        hunts.append(one)
        self.bar.advance(self.task)
        if len(hunts) == self.options.hunt_count:
            # In the order of the seeds, because the sum of floats depends on the order.
            self.rows.append(summed(sorted(hunts, key=lambda one: one.first_seed)))
            self._say(row_of(self.rows[-1]))

    def _on_trouble(self, trouble: Trouble) -> None:
        self._say(f"NO RESULT  {msgspec.json.decode(trouble.job.configuration)}: {trouble}")

    def _say(self, text: str) -> None:
        self.console.print(text, highlight=False, markup=False, soft_wrap=True)
