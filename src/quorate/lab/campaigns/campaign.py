"""A campaign: runs with many seeds, and their summed results. `runner` runs one on an engine."""

import pkgutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, assert_never

import msgspec

from quorate.kernel import Duration
from quorate.kernel.errors import UsageError
from quorate.lab.campaigns.marks import ENOUGH_SEEDS, MARKS, marks_of
from quorate.lab.campaigns.options import Level, Outcome, SimOptions
from quorate.lab.clusters import choose_liars
from quorate.lab.museum import bug_named, planted
from quorate.protocols.ordering import Design

UNORDERED_DESIGNS: Final = {
    **dict.fromkeys(("2pc", "2pc-replicated", "3pc"), "commit_run:run_commit"),
    "multi-leader": "leaderless.multi_leader:run_multi_leader",
}
"""Designs without an ordered log → the function of this package that runs them. They run at core level."""


class CampaignOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The runs of a campaign, and how to make them."""

    first_seed: int = 1
    seed_count: int = 500
    levels: tuple[Level, ...] = ("loop",)
    design: str = "raft"
    node_count: int = 0
    liar_count: int = 0
    span: Duration = Duration(0)
    bug: str | None = None
    has_turns: bool = False
    # The engine, and the file of results: see `quorate.lab.jobs`.
    on: str = "local:1"
    results: Path | None = None
    # Seeds per job, each at all levels; 0: chosen by the number of seeds. An existing file keeps its own value.
    seeds_per_job: int = 0
    # Start no more runs after this much real time, in seconds; 0: no limit.
    time_max_s: float = 0.0
    # Stop after this many failures; 0: never.
    failure_count_max: int = 0
    # The maximum number of failures to shrink, as jobs on the same engine.
    shrunk_count_max: int = 0

    def run_at(self, level: Level, *, seed: int) -> SimOptions:
        """Return the options of one run."""
        shared = {name: getattr(self, name) for name in SimOptions.__struct_fields__ if name in self.__struct_fields__}
        return SimOptions(seed=seed, level=level, **shared)


class Shard(msgspec.Struct, kw_only=True):
    """The results of a range of seeds. Shards can be added up in any order."""

    run_counts: dict[Level, int] = {}
    simulated_ns: int = 0
    processor_s: float = 0.0
    fault_counts: dict[str, int] = {}
    operations: dict[str, int] = {}
    marks: dict[Level, dict[str, int]] = {}
    failures: list[Outcome] = []

    @property
    def run_count(self) -> int:
        """Runs done."""
        return sum(self.run_counts.values())

    def add(self, more: "Shard") -> None:
        """Add the results of other seeds."""
        _sum(self.run_counts, more.run_counts)
        self.simulated_ns += more.simulated_ns
        self.processor_s += more.processor_s
        _sum(self.fault_counts, more.fault_counts)
        _sum(self.operations, more.operations)
        for level, counts in more.marks.items():
            _sum(self.marks.setdefault(level, {}), counts)
        self.failures += more.failures


def shard_of(outcome: Outcome) -> Shard:
    """Return the results of one run."""
    level = outcome.options.level
    return Shard(
        run_counts={level: 1},
        simulated_ns=outcome.simulated_ns,
        processor_s=outcome.wall_s,
        fault_counts=outcome.fault_counts,
        operations=outcome.operations,
        marks={level: outcome.marks},
        failures=[outcome] if outcome.is_failed else [],
    )


class CampaignResult(Shard, kw_only=True):
    """The results of a campaign so far."""

    design: str = "raft"
    wall_s: float = 0.0
    # Shrunk failures: (level, seed) → the shrunk run.
    shrunk: dict[tuple[Level, int], Outcome] = msgspec.field(default_factory=dict)
    # Repairs of the file of results, and the number of runs whose results it already held.
    repairs: list[str] = msgspec.field(default_factory=list)
    reused_run_count: int = 0
    # Jobs that were run again because their process died; and jobs without a result, one message each.
    rerun_count: int = 0
    troubles: list[str] = msgspec.field(default_factory=list)
    # Why the engine stopped; "" if it did not.
    broken: str = ""
    is_interrupted: bool = False

    def missing_marks(self) -> list[str]:
        """Return the marks that no run reached, for the levels that had any run."""
        return [
            f"{mark} ({level} level)"
            for level in MARKS
            if level in self.run_counts
            for mark in marks_of(level, self.design)
            if not self.marks[level].get(mark)
        ]

    @property
    def has_enough_seeds(self) -> bool:
        """Whether a mark that was not reached is a failure."""
        return bool(self.run_counts) and all(count >= ENOUGH_SEEDS for count in self.run_counts.values())

    @property
    def exit_status(self) -> int:
        """0: passed; 1: a run failed; 3: marks were not reached; 4: a result is missing; 130: interrupted."""
        if self.failures:
            return 1
        if self.troubles or self.broken:
            return 4
        if self.is_interrupted:
            return 130
        if not self.run_count:
            return 4
        return 3 if self.has_enough_seeds and self.missing_marks() else 0


def _sum(totals: dict[Any, int], more: Mapping[Any, int]) -> None:
    for name, count in more.items():
        totals[name] = totals.get(name, 0) + count


def check_design(text: str, levels: tuple[Level, ...], node_count: int, bug: str | None, liar_count: int = 0) -> None:
    """Raise UsageError or ConfigError unless a design can run at these levels, on this many nodes, with this bug."""
    if bug is not None and bug_named(bug).design.partition(":")[0] != text.partition(":")[0]:
        raise UsageError(f"{bug} needs --design {bug_named(bug).design}, got {text}")
    if text in UNORDERED_DESIGNS:
        if levels != ("core",):
            raise UsageError(f"--design {text} needs --level core, got {', '.join(levels)}")
        if liar_count:
            raise UsageError(f"--liars needs a protocol that orders commands, got {text}")
        if node_count == 1:
            raise UsageError(f"--design {text} needs at least 2 nodes, got 1")
        return
    if liar_count and levels != ("core",):
        raise UsageError(f"--liars needs --level core, got {', '.join(levels)}")
    design = Design.parse(text)
    if design.name != "raft" and not set(levels) <= {"loop", "core"}:
        raise UsageError(f"--design {text} needs --level loop, core or both, got {', '.join(levels)}")
    node_count = node_count or (bug_named(bug).conditions.get("node_count", 0) if bug else 0)
    for count in (node_count,) if node_count else design.machine.NODE_COUNTS:
        design.promises(range(1, count + 1))
        choose_liars(count, liar_count)


def run_one(options: SimOptions, *, trace: bool = False, is_planted: bool = True) -> Outcome:
    """Make one run, with its planted bug if it has one; without `is_planted`, only under the conditions of that bug."""
    bug = bug_named(options.bug) if options.bug else None
    # Before planting, which replaces names only in modules that are loaded.
    run = _runner_of(options.level, options.design)
    with planted(bug if is_planted else None):
        return run(options, dict(bug.conditions) if bug is not None else None, trace=trace)


def _runner_of(level: Level, design: str) -> Callable[..., Outcome]:
    # Imported here, so that a process loads only the levels it runs.
    if design in UNORDERED_DESIGNS:
        run: Callable[..., Outcome] = pkgutil.resolve_name(f"{__package__}.{UNORDERED_DESIGNS[design]}")
        return run
    match level:
        case "loop":
            from quorate.lab.campaigns.server_run import run_loop

            return run_loop
        case "core":
            from quorate.lab.campaigns.core_run import run_core

            return run_core
        case "ranges":
            from quorate.lab.campaigns.ranges import run_ranges

            return run_ranges
        case "workers":
            from quorate.lab.campaigns.workers_run import run_workers

            return run_workers
        case "resets":
            from quorate.lab.campaigns.reset_run import run_resets

            return run_resets
        case "leaderless":
            from quorate.lab.campaigns.leaderless import run_leaderless

            return run_leaderless
        case _:
            assert_never(level)
