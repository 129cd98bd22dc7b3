"""Campaigns for leaderless keyspaces: their guarantees hold under all kinds of faults."""

import random

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.lab.campaigns import Outcome, SimOptions, run_one
from quorate.lab.campaigns.leaderless import run_leaderless
from tests.searches import search


def passed(seed: int, **fixed: object) -> Outcome:
    """Run one seed under fixed conditions, and check that it passes."""
    outcome = run_leaderless(SimOptions(seed=seed, level="leaderless"), fixed)
    assert not outcome.is_failed, f"seed {seed}: {outcome.kind}: {outcome.sentence}"
    assert outcome.operations["ok"] > 20
    return outcome


def drawn(seed: int, **choices: tuple[object, ...]) -> dict[str, object]:
    """Draw one value for each field."""
    dice = random.Random(seed)
    return {name: dice.choice(values) for name, values in choices.items()}


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(1, 41), quick_count=2))
def test_nothing_acknowledged_is_lost_and_replicas_converge(seed: int) -> None:
    """Each seed draws a configuration and its faults; a failure prints the command that replays it."""
    outcome = run_one(SimOptions(seed=seed, level="leaderless"))

    assert not outcome.is_failed, f"{outcome.options.command}: {outcome.kind}: {outcome.sentence}"
    assert outcome.operations["ok"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(6), quick_count=3))
def test_quorums_cross_whatever_the_delays_and_limits(seed: int) -> None:
    """Retries at once or late, hardly any room for hints, and values that a function merges."""
    fields = drawn(
        seed,
        speculative_delay=(0, milliseconds(5), milliseconds(20)),
        hint_delay=(milliseconds(50), milliseconds(500)),
        hint_count_max=(2, 1000),
    )
    conflicts = ("lww", "siblings", "merge:lines")[seed % 3]
    passed(seed, conflicts=conflicts, machine_fields=fields, has_movement=False, wipe_max=0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(6), quick_count=2))
def test_quorums_cross_while_nodes_come_and_go(seed: int) -> None:
    """Plans are replaced and cancelled while data moves. In half of the runs only the move itself preserves copies."""
    fields = drawn(seed, stream_rate=(20, 1000), stream_part_count=(1, 2, 100))
    if seed % 2:
        fields["hint_count_max"] = 0
    passed(
        seed,
        machine_fields=fields,
        has_movement=True,
        has_replans=True,
        has_outsider=False,
        datacenter_count=1,
        replica_count=3,
        node_count=6,
        wipe_max=0,
        read_level="QUORUM",
        write_level="QUORUM",
        read_repair="none" if seed % 2 else "blocking",
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(3), quick_count=1))
def test_replicas_converge_although_a_disk_was_lost(seed: int) -> None:
    """Dots from before the loss are not reused, although the node has forgotten them."""
    passed(seed, wipe_max=1, mix_fields={"wipe": 8}, write_level="QUORUM", has_anti_entropy=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(4), quick_count=2))
def test_nothing_that_was_deleted_comes_back(seed: int) -> None:
    """Tombstones are purged continuously, by age or by agreement, while hints and replicas are late."""
    outcome = passed(
        seed,
        purge=("grace", "repair")[seed % 2],
        grace=seconds(8),
        hint_window=seconds(1),
        delete_share=0.6,
        key_count=30,
        has_anti_entropy=True,
        has_movement=False,
        has_outsider=False,
    )
    assert outcome.marks.get("leaderless: a tombstone is purged", 0) > 10


@pytest.mark.slow
def test_an_outsider_that_comes_back_after_the_grace_brings_nothing_back() -> None:
    """Its hints are then older than the window."""
    missing = {"leaderless: a tombstone is purged", "leaderless: a hint that arrives beyond the window is not taken"}
    for seed in range(1, 9):
        outcome = passed(
            seed,
            has_outsider=True,
            has_movement=False,
            node_count=5,
            grace=seconds(3),
            hint_window=seconds(1.5),
            delete_share=0.3,
        )
        missing -= set(outcome.marks)
        if not missing:
            break

    assert not missing


def test_a_run_is_a_function_of_its_seed() -> None:
    """Equal options give identical runs."""
    options = SimOptions(seed=7, level="leaderless")

    assert run_one(options).trace_hash == run_one(options).trace_hash


def test_what_was_applied_replays_a_run() -> None:
    """The applied faults, given as a list, replay the run."""
    first = run_one(SimOptions(seed=5, level="leaderless"))
    again = run_one(SimOptions(seed=5, level="leaderless", faults=first.applied))

    assert again.applied == first.applied
    assert again.operations == first.operations
