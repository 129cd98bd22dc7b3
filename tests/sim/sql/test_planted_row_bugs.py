"""Bugs in row locks that simulations must find. Those that need no fault are in tests/contract/interleavings."""

import sqlite3
from functools import partial

import pytest

from quorate.node.server.sql.batches import Batches
from quorate.node.server.sql.coordinator import Coordinator
from quorate.node.server.sql.replayer import Replayer
from quorate.node.server.sql.shared_turn import SharedTurn
from quorate.sim.failures import ProgramFailed
from quorate.sql.concurrent import commits
from quorate.sql.concurrent.branches import Branch
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.presence import Presence
from quorate.sql.concurrent.staging import MergedCommit
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.writes import LockingStatement
from quorate.sqlbase.core import row_log
from tests.sim.sql import test_row_locks as directed
from tests.sim.sql.row_campaign import run_row_campaign
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patched_once")]

LOSS = directed.test_a_client_that_sleeps_through_an_election_fails_only_if_its_rows_were_used
LATE = partial(directed.test_a_client_that_comes_after_an_election_finds_the_rows_still_locked, how="crash")
DOUBT = partial(directed.test_a_commit_happens_once_whenever_its_leader_fails, how="crash")
DEATH = partial(directed.test_the_locks_of_a_dead_client_end, how="pause", limit_s=3.5)
# Name → the function, its right and its wrong text, and the first seed of the campaign or a test that finds it.
BUGS = {
    "a replay does not compare the old row": (row_log.replay, "!= old:", "is None:", partial(LOSS, case="written row")),
    "the node checks no foreign key": (
        Replayer.maybe_add,
        "not written.checks_references",
        "True",
        partial(LOSS, case="parent"),
    ),
    "a lost FOR UPDATE goes unnoticed": (
        LockHolder._reclaim,
        "self.has_guards",
        "False",
        partial(LOSS, case="same lock"),
    ),
    "a commit in doubt is sent again": (
        LockHolder.ask,
        "if self._is_in_doubt and self._s",
        "if False and self._s",
        DOUBT,
    ),
    "a commit in doubt is reported as done": (
        LockHolder.ask,
        "and self._session.runner",
        "or self._session.runner",
        partial(DOUBT, how="cut"),
    ),
    "a new coordinator does not wait for earlier holders": (SharedTurn.look, "now < self._grace_until", "False", LATE),
    "a waiter takes the row of a slower holder": (
        Coordinator._advance,
        "self.locks.awaits_reclaims",
        "False",
        partial(directed.test_a_waiter_keeps_its_other_rows_through_an_election, keyspace="shop", how="crash"),
    ),
    "a request repeats that of a heartbeat": (
        Coordinator._on_request,
        "not pending.is_from_heartbeat",
        "True",
        directed.test_a_request_does_not_get_the_answer_to_a_heartbeat_that_takes_locks_again,
    ),
    "heartbeats do not take locks again": (Presence._beat, "answer.unlocked", "()", LATE),
    "a silent client keeps its locks": (Coordinator.look, "one.silent_count += 1", "pass", DEATH),
    "ids are asked for with a forgotten snapshot": (
        LockingStatement._ids_on,
        "snapshot=head.tag",
        "snapshot=request.snapshot",
        directed.test_an_old_snapshot_gets_ids_after_a_change_of_the_schema,
    ),
    "the node ignores what was read": (Batches._has_valid_reads, "not request.tables", "True", 24),
    "a snapshot moves": (RowTransaction.show_current, "if is_fixed", "if False", 14),
    "rows commit without their jobs": (commits.commit_on_node, "tx.locks.attached = attached", "pass", 4),
    "ROLLBACK TO keeps jobs": (RowTransaction.roll_back_to, "self.steps[savepoint.step_count :],", "", 4),
    "a branch drops other commits": (Branch._catch_up, "self._replay(logs)", "pass", 4),
    "a branch leaves its pages to the collector": (
        MergedCommit.prepare,
        "self.write.deletes += staged.keys + staged.log_keys",
        "pass",
        4,
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_the_bug_is_found(name, monkeypatch):
    *change, finder = BUGS[name]
    plant(monkeypatch, *change)

    def search():
        for seed in range(finder, 200, 30):  # the same kind of cluster, and the same levels
            print("seed", seed)
            run_row_campaign(seed, monkeypatch)

    with pytest.raises((AssertionError, sqlite3.DatabaseError, ProgramFailed)) as found:
        (finder if callable(finder) else search)()
    print(name, "→", repr(found.value)[:200])
