"""The election of PostgreSQL's primary holds in scopes beyond the documented ones, and each planted bug is found."""

import random

import pytest

from quorate.check.explore import explore, walk, walk_by_priority
from quorate.lab.explore import ExploreOptions, filled, make_explorable
from quorate.lab.explore import postgresql as scopes
from quorate.lab.explore.lease_model import LeasingCluster
from quorate.postgresql.election import Election
from quorate.postgresql.record import Stage
from tests.searches import sized

pytestmark = pytest.mark.slow

LOST = "the primary has all that clients have seen"
STALE = "no node answers with less than clients have seen"
UNUSABLE = "a majority has a usable copy with all that clients have seen"
ALL_FAULTS = {"campaign_count": 3, "proposal_count": 4, "crash_count": 2, "lose_count": 1, "repeat_count": 2}
LOSSES = ("lose the copy", "be started by hand", "be promoted by hand")
STEPS_BACK = ("get an older copy back", "be reset to a snapshot")


def made(name, **options):
    return make_explorable(filled(ExploreOptions(name=name, **options)))


def restricted(explorable, is_allowed):
    """Leave only some choices, so that a deep scenario has few states."""
    choices = explorable.system.choices
    explorable.system.choices = lambda state: [choice for choice in choices(state) if is_allowed(state, choice)]
    return explorable


@pytest.mark.parametrize(
    ("name", "node_count"),
    [
        ("postgresql", 3),
        ("postgresql", 5),
        ("postgresql-growing", 3),
        ("postgresql-replacing", 4),
        ("postgresql-founding", 3),
    ],
)
@pytest.mark.promise("No acknowledged commit is lost")
def test_random_runs_with_all_faults_lose_nothing(name, node_count):
    explorable, count = made(name, node_count=node_count, **ALL_FAULTS), sized(quick=60, soak=20_000)

    result = walk_by_priority(
        explorable.system, explorable.properties, random.Random(1), walk_count=count, step_count_max=150
    )

    assert not result.counterexamples
    assert min(result.seen.values()) > count / 3


@pytest.mark.parametrize(
    ("bug", "options", "broken"),
    [
        ("no-fence", {}, LOST),
        ("no-lease", {}, STALE),
        ("second-promotion", {"crash_count": 1}, "an epoch has one promotion"),
    ],
)
def test_the_documented_scope_finds_a_bug(bug, options, broken):
    explorable = made("postgresql", bug=bug, **options)

    assert broken in explore(explorable.system, explorable.properties).counterexamples


@pytest.mark.parametrize(
    ("name", "node_count"),
    [("postgresql", 3), ("postgresql", 5), ("postgresql-growing", 3), ("postgresql-replacing", 4)],
)
def test_random_runs_with_all_faults_and_leases_by_message_read_nothing_stale(monkeypatch, name, node_count):
    monkeypatch.setitem(scopes._BUGS, "", (LeasingCluster, Election))
    monkeypatch.setattr(LeasingCluster, "question_count", 12)
    explorable, count = made(name, node_count=node_count, **ALL_FAULTS), sized(quick=40, soak=20_000)

    result = walk_by_priority(
        explorable.system, explorable.properties, random.Random(1), walk_count=count, step_count_max=200
    )

    assert not result.counterexamples


@pytest.mark.parametrize(
    ("bug", "node_count"), [("lease-from-the-answer", 3), ("grants-after-vote", 3), ("any-grant-suffices", 5)]
)
def test_a_primary_that_is_deposed_unawares_gets_no_lease_by_message_except_with_a_bug(bug, node_count):
    def is_allowed(state, choice):
        """Node 1 learns nothing of the election, and among five members neither does node 2."""
        unaware = range(1, node_count // 2 + 1)
        if choice.kind in ("step", "read the record") and choice.node in unaware:
            return False
        behind = [node for node, machine in state.machines.items() if machine.view and node not in unaware]
        return not behind or choice == ("read the record", behind[0])

    results = []
    for planted in ("", bug):
        explorable = restricted(made("postgresql-lease", bug=planted, node_count=node_count), is_allowed)
        results.append(explore(explorable.system, [claim for claim in explorable.properties if claim.kind == "always"]))

    assert results[0].holds
    assert STALE in results[1].counterexamples


@pytest.mark.parametrize("bug", ["no-marker", "no-ancestry"])
def test_random_runs_find_a_bug(bug):
    explorable = made("postgresql", bug=bug, campaign_count=3, proposal_count=4)
    options = {"walk_count": 300, "step_count_max": 150, "stop_at_first": True}

    assert LOST in walk(explorable.system, explorable.properties, random.Random(1), **options).counterexamples


def test_the_runs_with_all_faults_find_a_copy_that_wins_with_wal_written_by_hand():
    explorable = made("postgresql", bug="trusts-operators", **ALL_FAULTS)
    options = {"walk_count": 300, "step_count_max": 150}

    assert (
        LOST in walk_by_priority(explorable.system, explorable.properties, random.Random(1), **options).counterexamples
    )


def is_seen_at_once(state, choice):
    """Nodes read each change of the record before anything else happens."""
    if any(machine.view for machine in state.machines.values()):
        return choice == ("read the record", min(node for node, machine in state.machines.items() if machine.view))
    return True


@pytest.mark.parametrize("bug", ["", "serves-while-converting", "late-record"])
def test_an_upgrade_with_a_crash_at_any_point_loses_nothing_and_not_with_a_bug(bug):
    options = {"campaign_count": 0, "crash_count": 1, "proposal_count": 1}
    explorable = restricted(made("postgresql-upgrading", bug=bug, **options), is_seen_at_once)

    result = explore(explorable.system, explorable.properties)

    assert LOST in result.counterexamples if bug else result.holds


def is_within_the_stages(state, choice):
    """The writes come before them, and an ordinary election follows them."""
    record = state.record
    if record.stage is None:
        return choice.kind == "write" or choice.kind.startswith("be asked")
    if record.stage in (Stage.FAILED, Stage.DONE) or choice.kind in ("write", "be asked to convert"):
        return False
    return record.stage is not Stage.RETURNED and is_seen_at_once(state, choice)


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "broken"),
    [
        ("", None),
        ("late-step", UNUSABLE),
        ("missed-checkpoint", LOST),
        ("unsynced-links", UNUSABLE),
    ],
)
def test_an_upgrade_in_place_with_a_crash_or_a_power_cut_at_any_point_holds_and_not_with_a_bug(bug, broken):
    def is_allowed(state, choice):
        return choice.kind != "be asked to upgrade in place" and is_within_the_stages(state, choice)

    explorable = made("postgresql-in-place", bug=bug, node_count=3, crash_count=int(broken != LOST))
    claims = [claim for claim in explorable.properties if claim.name == broken] or [
        claim for claim in explorable.properties if claim.kind == "always" or claim.name == "the new version serves"
    ]

    result = explore(restricted(explorable, is_allowed).system, claims)

    assert broken in result.counterexamples if bug else result.holds


@pytest.mark.long
@pytest.mark.parametrize("bug", ["", "returns-at-once"])
def test_the_way_back_ends_a_primary_that_is_unaware_of_it_and_not_with_a_bug(bug):
    def is_allowed(state, choice):
        """Node 1 serves the new version, and learns nothing of the way back."""
        record = state.record
        if record.stage in (Stage.RETURNING, Stage.RETURNED):
            return choice.kind == "write" or (choice.node == 3 and not record.next_members)
        if record.stage is Stage.DONE:
            return choice.kind in ("read the record", "be asked to go back") and is_seen_at_once(state, choice)
        return choice.kind not in ("write", "be asked to go back") and is_within_the_stages(state, choice)

    explorable = restricted(made("postgresql-in-place", bug=bug, node_count=3), is_allowed)

    result = explore(explorable.system, [claim for claim in explorable.properties if claim.kind == "always"])

    assert bool(result.counterexamples) == bool(bug)


@pytest.mark.long
@pytest.mark.parametrize("node_count", [1, 2, 3, 5])
def test_random_upgrades_in_place_with_many_crashes_keep_a_majority_of_usable_copies(node_count):
    explorable = made("postgresql-in-place", node_count=node_count, **ALL_FAULTS | {"lose_count": 0})
    options = {"walk_count": sized(quick=150, soak=20_000), "step_count_max": 300}

    result = walk_by_priority(explorable.system, explorable.properties, random.Random(1), **options)

    assert not result.counterexamples
    assert result.seen["the new version serves"]


@pytest.mark.parametrize("name", ["postgresql-upgrading", pytest.param("postgresql-in-place", marks=pytest.mark.long)])
@pytest.mark.parametrize("node_count", [3, 5])
def test_random_upgrades_with_all_faults_lose_nothing(name, node_count):
    explorable, count = made(name, node_count=node_count, **ALL_FAULTS), sized(quick=100, soak=20_000)
    safety = [claim for claim in explorable.properties if claim.kind == "always"]

    result = walk_by_priority(explorable.system, safety, random.Random(1), walk_count=count, step_count_max=200)

    assert not result.counterexamples


def is_part_of_a_stale_return(state, choice):
    """Node 1 writes alone, and is away during the next epoch. Its successor is away during the one after that."""
    if state.budget.writes:
        return choice.kind == "write"
    if choice.kind == "be suspected":
        return state.record.is_serving
    return choice.node in {2: (), 3: (2, 3), 4: (1, 3)}.get(state.record.epoch, ())


def is_part_of_a_return_by_hand(state, choice):
    """The same, and an operator runs the copy of node 1 before it returns."""
    if choice.kind in LOSSES + STEPS_BACK:
        return choice.node == 1 and state.record.epoch == 4 and not state.record.votes
    return is_part_of_a_stale_return(state, choice)


def is_part_of_a_return_with_less(state, choice):
    """Node 2 gets an older copy back or is reset, and the primary is away during the next epoch."""
    if choice.kind in LOSSES:
        return False
    if choice.kind in STEPS_BACK:
        return choice.node == 2
    return is_seen_at_once(state, choice) and (choice.node != 1 or choice.kind != "step")


def is_without_replication(state, choice):
    """The new nodes have only their clones, and the primary fails when it has added them."""
    if any(machine.view for machine in state.machines.values()):
        return choice.kind == "read the record"
    is_early_failure = choice.kind == "be suspected" and len(state.record.members) < 3
    return choice.kind != "receive a record" and not is_early_failure


@pytest.mark.parametrize(
    ("bug", "name", "options", "is_allowed"),
    [
        ("rank-by-length", "postgresql", {"campaign_count": 2, "proposal_count": 2}, is_part_of_a_stale_return),
        (
            "trusts-former-primaries",
            "postgresql",
            {"campaign_count": 2, "proposal_count": 1, "lose_count": 1},
            is_part_of_a_return_by_hand,
        ),
        ("trusts-older-copies", "postgresql", {"proposal_count": 1, "lose_count": 1}, is_part_of_a_return_with_less),
        ("trusts-snapshots", "postgresql", {"proposal_count": 1, "lose_count": 1}, is_part_of_a_return_with_less),
        ("no-marker", "postgresql-growing", {"node_count": 3}, is_without_replication),
    ],
)
def test_all_orders_of_a_scenario_hold_without_a_bug_and_not_with_it(bug, name, options, is_allowed):
    results = []
    for planted in ("", bug):
        explorable = restricted(made(name, bug=planted, **options), is_allowed)
        results.append(explore(explorable.system, [claim for claim in explorable.properties if claim.kind == "always"]))

    assert results[0].holds
    assert LOST in results[1].counterexamples
