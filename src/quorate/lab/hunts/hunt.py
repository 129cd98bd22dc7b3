"""Searches for one planted bug, seed by seed, and sums up how many seeds and how much time several searches took."""

import time
from collections.abc import Sequence

import msgspec

from quorate.lab.campaigns import Outcome, SimOptions, run_one
from quorate.lab.museum import Bug, bug_named


class Hunt(msgspec.Struct, frozen=True, kw_only=True):
    """One hunt."""

    bug: str
    first_seed: int
    # Runs made, including the one that caught the bug.
    seed_count: int
    # Processor time of all of them, seconds.
    processor_s: float
    # The kind of failure; "" when the hunt was given up.
    kind: str = ""
    # The run that caught the bug. It is not part of a stored result.
    caught: Outcome | None = None


class Measured(msgspec.Struct, frozen=True, kw_only=True):
    """What several hunts for one bug took."""

    bug: str
    hunt_count: int
    caught_count: int
    # Over all hunts. A hunt that was given up counts with all its seeds, so this is then a lower bound.
    mean_seeds: float
    mean_s: float
    most_seeds: int
    kinds: tuple[str, ...]


def hunt(bug: Bug, *, first_seed: int = 1, seed_count_max: int = 500) -> Hunt:
    """Run seeds until one fails by a checker that may catch the bug."""
    began = time.process_time()
    kind, caught = "", None
    for count in range(1, seed_count_max + 1):
        outcome = run_one(SimOptions(seed=first_seed + count - 1, level=bug.level, design=bug.design, bug=bug.name))
        if outcome.kind in bug.caught_by:
            kind, caught = outcome.kind, outcome
            break
    spent_s = time.process_time() - began
    return Hunt(bug=bug.name, first_seed=first_seed, seed_count=count, processor_s=spent_s, kind=kind, caught=caught)


def follow(name: str, first_seed: int, seed_count_max: int) -> Hunt:
    """Hunt the bug with a name; a job of `quorate.lab.jobs`."""
    found = hunt(bug_named(name), first_seed=first_seed, seed_count_max=seed_count_max)
    return msgspec.structs.replace(found, caught=None)


def summed(hunts: Sequence[Hunt]) -> Measured:
    """Summarize one or more hunts for one bug."""
    caught_count = sum(one.kind != "" for one in hunts)
    return Measured(
        bug=hunts[0].bug,
        hunt_count=len(hunts),
        caught_count=caught_count,
        mean_seeds=sum(one.seed_count for one in hunts) / max(1, caught_count),
        mean_s=sum(one.processor_s for one in hunts) / max(1, caught_count),
        most_seeds=max(one.seed_count for one in hunts),
        kinds=tuple(sorted({one.kind for one in hunts if one.kind})),
    )
