"""The archive stays recent, bounded and restorable for months, and the simulation finds the faults of 0.5.0."""

import math
from dataclasses import replace

import pytest

from quorate.node.backups import Repository, folders
from quorate.node.backups.postgresql import bases
from quorate.node.backups.pruning import Needs
from quorate.node.backups.upkeep import Pruner
from tests.searches import search
from tests.sim.archive import bucket
from tests.sim.archive.months import HOUR_S, Plan, simulate
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

# A week takes an hour here, at the real rates.
SHORT = Plan(
    week_count=4,
    keep_s=HOUR_S,
    every_s=240,
    base_bytes=4 * 10**9,
    block_bytes=64 << 20,
    peak_s=30,
    outage_s=240,
    stall_chance=1e-3,
)
# Each copy takes longer than its slot would last.
LONG_COPIES = replace(
    SHORT, week_count=1, keep_s=3 * HOUR_S, every_s=1_800, base_bytes=10**11, block_bytes=256 << 20, slot_bytes=3 << 30
)
FORMAT_4 = replace(LONG_COPIES, slot_bytes=64 << 30, finalized_s=math.inf)


def require_cheap(outcome, plan):
    """The bases cost about as much as the WAL, and no call lists more than the time from one base to the next."""
    assert outcome.uploaded_bytes < 2.2 * outcome.wal_bytes + plan.base_bytes, "too much was uploaded"
    # The count also has blocks, moments and the log, so all WAL is only about nine tenths of it.
    assert outcome.weeks[-1].listed_names < 0.7 * outcome.object_count, "a listing has the whole archive"


def require_steady(outcome, earlier, later, limit=1.1):
    growth = outcome.growth(earlier, later)
    assert max(growth.values()) <= limit, f"it has grown: {growth}"


@pytest.mark.parametrize("seed", search(range(1, 9), quick_count=1))
def test_four_short_weeks(seed):
    outcome = simulate(replace(SHORT, seed=seed))
    require_cheap(outcome, SHORT)
    assert outcome.growth(3, 4)["stored_bytes"] < 1.2
    assert min(outcome.stall_count, outcome.interrupted_count, outcome.checked_count, outcome.base_count) > 0


def test_a_copy_outlasts_its_slot_and_continues_after_a_failover():
    outcome = simulate(LONG_COPIES)
    assert min(outcome.interrupted_count, outcome.base_count - 1) > 0


def test_a_failed_restore_test_costs_one_full_base_although_no_later_test_passes():
    """On a disk without room for a copy, none can."""
    plan = replace(SHORT, week_count=0.6, peak_s=1, outage_s=1)
    usual, failed = simulate(plan), simulate(replace(plan, failed_test_s=300))
    assert usual.oldest_block_number == 1 < failed.oldest_block_number
    assert failed.base_count <= usual.base_count + 1 < failed.backup_count


@pytest.mark.long
def test_the_archive_of_a_cluster_that_is_not_finalized_has_no_gap():
    outcome = simulate(FORMAT_4)
    assert outcome.base_count == outcome.backup_count > 2


@pytest.mark.long
def test_an_upgrade_is_finalized_without_a_gap():
    outcome = simulate(replace(SHORT, week_count=2.5, finalized_s=0.7 * HOUR_S))
    assert outcome.base_count < outcome.backup_count


@pytest.mark.long
def test_ninety_days_of_the_reference_site():
    """With a round every ten minutes, and larger objects. `python -m tests.sim.archive.months` has the real ones."""
    plan = Plan(week_count=13, log_every_s=600, segment_bytes=8 << 30, block_bytes=4 << 30)
    outcome = simulate(plan)
    print(*outcome.weeks, replace(outcome, weeks=[]), outcome.growth(5, 13), sep="\n")
    require_cheap(outcome, plan)
    require_steady(outcome, 5, 13)


def prune_in_the_loop_and_singly(patch):
    plant(patch, Pruner.run, "await in_thread(remove_expired, ", "remove_expired(")
    patch.setattr(bucket, "PAGE_COUNT", 1)


def fetch_the_wal_after_the_copy(patch):
    plant(patch, bases.NewBase._maybe_store_stretch, "if not self._first_lsn:", "if True:")


def release_the_wal_after_the_moment_of_a_pending_backup(patch):
    fetch_the_wal_after_the_copy(patch)
    patch.setattr(bases.NewBase, "own_lsn", None)


def forget_what_has_arrived(patch):
    patch.setattr(bases, "arrived_blocks", lambda *_arguments: {})


def take_a_base_each_time(patch):
    patch.setattr(bases, "why_too_long", lambda **_sizes: "it always does")


def list_everything(patch):
    start = 'filed_name(max(first, 0), "")'
    plant(patch, folders.filed, f"objects.scan(folder, {start})", f'filter({start}.__lt__, objects.scan(folder, ""))')


def prune_wal_with_its_backup(patch):
    plant(patch, Needs.add, "min(self.base_number, backup.base_number)", "self.base_number")


def keep_all_wal(patch):
    patch.setattr(Needs, "has_expired_piece", lambda _needs, _piece: False)


def share_blocks_forever(patch):
    patch.setattr(Repository, "aged_blocks", lambda _repository, _backup: set())


BUGS = {
    share_blocks_forever: (SHORT, "times as old as `keep`"),
    prune_in_the_loop_and_singly: (SHORT, "the restorable time was .* old"),
    fetch_the_wal_after_the_copy: (LONG_COPIES, "the backups have stopped"),
    release_the_wal_after_the_moment_of_a_pending_backup: (FORMAT_4, "the archive has a gap"),
    forget_what_has_arrived: (LONG_COPIES, "a block was sent again"),
    take_a_base_each_time: (SHORT, "too much was uploaded"),
    list_everything: (SHORT, "a listing has the whole archive"),
    prune_wal_with_its_backup: (SHORT, "is lost|cannot be restored"),
    keep_all_wal: (SHORT, "it has grown"),
}


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.__name__)
def test_the_bug_is_found(bug, monkeypatch):
    plan, finding = BUGS[bug]
    bug(monkeypatch)
    with pytest.raises(AssertionError, match=finding):
        outcome = simulate(plan)
        if bug is keep_all_wal:
            require_steady(outcome, 2, 4, limit=1.2)
        require_cheap(outcome, plan)
