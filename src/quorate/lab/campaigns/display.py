"""Prints the progress and the results of a campaign."""

import sys
from typing import Final

from rich.console import Console, Group
from rich.live import Live
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn
from rich.table import Table
from rich.text import Text

from quorate.kernel import SECOND
from quorate.lab.campaigns.campaign import CampaignOptions, CampaignResult, Shard
from quorate.lab.campaigns.failures import Failures, grouped
from quorate.lab.campaigns.marks import marks_of
from quorate.lab.campaigns.options import LEVELS, Outcome
from quorate.lab.campaigns.shrink import schedule_lines, shrink_run

# Above this number of runs the progress bar has no total.
ENDLESS: Final = 1 << 40
# Maximum number of failures that are printed during the campaign, and at its end.
FAILURE_LINES_MAX: Final = 50
# Without a terminal, a line of progress is printed at this interval.
LINE_SECONDS: Final = 60.0
# Maximum number of seeds that are listed for one schedule.
SEEDS_MAX: Final = 12


class CampaignDisplay(Live):
    """Shows a progress bar, or a line of progress now and then if there is no terminal."""

    def __init__(self, console: Console, options: CampaignOptions) -> None:
        super().__init__(console=console, refresh_per_second=4, transient=True)
        self._bar = Progress(
            TextColumn("{task.description}", style="bold", markup=False),
            BarColumn(),
            MofNCompleteColumn(),
            TimeRemainingColumn(),
            console=console,
        )
        total = options.seed_count * len(options.levels)
        self._task = self._bar.add_task("runs", total=total if total < ENDLESS else None)
        self._told_s = 0.0
        self.update(self._bar)

    def on_shard(self, result: CampaignResult, shard: Shard) -> None:
        """Show the progress after more runs."""
        self._bar.advance(self._task, shard.run_count)
        shown = FAILURE_LINES_MAX - (len(result.failures) - len(shard.failures))
        for outcome in shard.failures[: max(0, shown)]:
            line = f"seed {outcome.options.seed}: {outcome.kind}: {first_line(outcome.sentence)}"
            self.console.print(line, highlight=False, markup=False)
        if self.console.is_terminal:
            self.update(Group(self._bar, Text(speed_line(result)), Text(faults_line(result))))
        elif result.wall_s - self._told_s > LINE_SECONDS:
            # In a log file that a user may be following.
            self._told_s = result.wall_s
            self.console.print(speed_line(result), highlight=False, soft_wrap=True)


def first_line(text: str) -> str:
    """Return the beginning of a text, short enough for one line of a terminal."""
    line = text.splitlines()[0] if text else ""
    return line if len(line) <= 200 else line[:197] + "..."


def speed_line(result: CampaignResult) -> str:
    """Return the speed of a campaign as text."""
    wall_s = max(result.wall_s, 1e-9)
    simulated_s = result.simulated_ns / SECOND
    return (
        f"{result.run_count} runs, {result.run_count / wall_s:.1f} seeds/s, {simulated_s:,.0f} simulated seconds, "
        f"{simulated_s / wall_s:,.0f} per second, {result.operations.get('ok', 0):,} operations served, "
        f"{len(result.failures)} failures"
    )


def faults_line(result: CampaignResult) -> str:
    """Return the numbers of applied faults as text."""
    plain = [f"{name} {count:,}" for name, count in sorted(result.fault_counts.items()) if not name.startswith("aim")]
    aimed = sum(count for name, count in result.fault_counts.items() if name.startswith("aim"))
    return f"faults: {', '.join(plain) or 'none'}; {aimed:,} of them aimed"


def print_result(console: Console, options: CampaignOptions, result: CampaignResult) -> None:
    """Print the results of a campaign: speed, faults, marks, and its failures without duplicates."""

    def say(text: str) -> None:
        console.print(text, highlight=False, markup=False, soft_wrap=True)

    for repair in result.repairs:
        say(repair)
    say(speed_line(result))
    if result.reused_run_count:
        say(f"{result.reused_run_count:,} of these results were already in {options.results}")
    say(faults_line(result))
    console.print(_marks_table(result))
    missing = result.missing_marks()
    if missing:
        say(f"never reached: {'; '.join(missing)}")
        if not result.has_enough_seeds:
            say("(not a failure: the campaign had too few seeds)")
    groups = grouped(result.failures, result.shrunk)
    for group in groups[:FAILURE_LINES_MAX]:
        _print_group(console, group, result)
    if len(groups) > FAILURE_LINES_MAX:
        say(f"... and {len(groups) - FAILURE_LINES_MAX} more kinds of failure")
    if result.rerun_count:
        say(f"{result.rerun_count} jobs were run again: the process that ran them had died")
    for trouble in result.troubles:
        say(f"NO RESULT  {trouble}")
    if result.broken:
        say(f"the campaign stopped early: {result.broken}")
    elif result.is_interrupted:
        say(
            "interrupted"
            + (f"; run the same command again to continue from {options.results}" if options.results else "")
        )
    elif not result.run_count:
        say("no run has a result, so nothing was tested")
    elif not result.failures and not result.troubles:
        say(f"no run failed ({options.bug or 'no bug planted'})")
    sys.stdout.flush()


def _print_group(console: Console, group: Failures, result: CampaignResult) -> None:
    smallest = group.smallest
    others = [seed for seed in group.seeds if seed != smallest.options.seed]
    seeds = ", ".join(map(str, others[:SEEDS_MAX])) + (", ..." if len(others) > SEEDS_MAX else "")
    # The first outcome as it failed originally; the shrunk one has other options.
    first = next(one for one in result.failures if one.options.seed == smallest.options.seed
                 and one.options.level == smallest.options.level)  # fmt: skip
    lines = smaller_lines(first, smallest) if group.is_shrunk else [f"{first.kind}: {first_line(first.sentence)}"]
    if others:
        same = "shrunk to the same schedule" if group.is_shrunk else "with the same message"
        lines.append(f"{len(others)} more {same}: seeds {seeds}")
    text = "\n".join([f"\nFAILED  {first.options.command}", *(f"        {line}" for line in lines)])
    console.print(text, highlight=False, markup=False, soft_wrap=True)


def print_failure(console: Console, outcome: Outcome, *, run_count_max: int = 100) -> Outcome:
    """Shrink a failing run and print it; return the shrunk run."""
    smaller = shrink_run(outcome, run_count_max=run_count_max)
    text = "\n".join(f"        {line}" for line in smaller_lines(outcome, smaller))
    console.print(text, highlight=False, markup=False, soft_wrap=True)
    return smaller


def smaller_lines(outcome: Outcome, smaller: Outcome) -> list[str]:
    """Return the description of a failure and its shrunk schedule, as lines."""
    if not outcome.simulated_ns:  # an exploration or a script, which has no schedule
        return f"{outcome.kind}: {outcome.sentence}".splitlines()
    text = [
        f"{smaller.kind}: {smaller.sentence}",
        (
            f"{smaller.node_count} nodes, {smaller.options.time / SECOND:.3f} s of faults; "
            f"{len(outcome.applied)} faults shrunk to {len(smaller.applied)}:"
        ),
        *schedule_lines(smaller),
    ]
    return [line for part in text for line in part.splitlines()]


def _marks_table(result: CampaignResult) -> Table:
    levels = [level for level in LEVELS if level in result.run_counts]
    table = Table("sometimes", *levels, box=None, pad_edge=False)
    for mark in dict.fromkeys(mark for level in levels for mark in marks_of(level, result.design)):
        cells: list[str | Text] = []
        for level in levels:
            count = result.marks[level].get(mark, 0)
            wanted = mark in marks_of(level, result.design)
            cells.append(f"{count:,}" if count else (Text("never", "red") if wanted else "-"))
        table.add_row(mark, *cells)
    return table
