"""Bugs in row locks that the comparison with PostgreSQL must find. Each is one changed expression."""

import pytest

from quorate.node.server.sql.coordinator import Coordinator
from quorate.node.server.sql.locks import LockTable
from quorate.node.server.sql.recent_commits import RecentCommits
from quorate.sql.concurrent.locking_clauses import LockingRewrite
from quorate.sql.concurrent.plans import Planner
from quorate.sql.concurrent.row_keys import RowKeys
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.upserts import rewrite_upsert
from quorate.sql.concurrent.visits import check_actions
from quorate.sql.concurrent.writes import LockingStatement
from tests.contract.interleavings import unchanged_rows
from tests.contract.interleavings.scenarios import TOPICS, generate
from tests.contract.interleavings.test_interleavings import SAME, kinds_of
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.usefixtures("patched_once")]

# Name → the function, its right and its wrong text, and the topic of the scenarios that find it.
BUGS = {
    "a deadlock is not found": (LockTable.maybe_wait, "self._cycle_of(locker)", "[]", "deadlocks"),
    "a changed table leaves a snapshot valid": (RecentCommits.changed_for, "request.tables", "()", "rows"),
    "unique values are not locked": (RowKeys.of_changes, "self.unique_indexes(engine, table)", "()", "unique keys"),
    "a child does not lock its parent": (RowKeys.of_changes, "with_references and", "False and", "foreign keys"),
    "a duplicate is reported without waiting": (StatementRun.obstacles, "one in found:", "one in ():", "unique keys"),
    "ROLLBACK TO keeps locks": (RowTransaction.roll_back_to, "self.holder.release", "bool", "deadlocks"),
    "inserters take the same id": (Planner._plan_write, 'tokens[verb] != "update" and', "False and", "generated ids"),
    "a changed result commits": (RowTransaction.move_checking, "not result.is_repeated()", "False", "rows"),
    "an upsert locks only what it changes": (rewrite_upsert, "WHEN {call} THEN", "WHEN 1 THEN", "upserts"),
    "skipped rows are not locked": (LockingRewrite._limit_with_offset, "return limit if", "return None if", "offsets"),
}
# The same for bugs that random scenarios find rarely, with the start of the name of an example.
RARE_BUGS = [
    (StatementRun.remaining_rows, "if read_row", "if True or read_row", "a row that was deleted"),
    (LockTable.release, "self._wake(*keys)", "[*map(self._wake, keys)]", "a waiter does not overtake"),
    (Coordinator._advance, "if is_doubtful", "if False", "a statement does not wait for"),
    (LockingStatement._maybe_lock_small, "self._misplaced_keys(wanted)", "set()", "a statement does not wait with"),
    (StatementRun.obstacles, "if one.old and one.new:", "if False:", "an update waits"),
    (Coordinator._maybe_take_row, "self.locks.release", "slice", "a waiter for a parent"),
    (Planner._new_plan, " and plan.targets[0].row_mode", "", "FOR KEY SHARE"),
    (check_actions, "if has_action", "if False", "a cascade"),
    (LockingStatement._try_run, "may_lose_locks or", "", "what was read"),
    (RowTransaction.roll_back_to, "check and", "None and", "a result from"),
]


@pytest.mark.parametrize("name", BUGS)
def test_random_interleavings_find_the_bug(postgres, monkeypatch, name):
    *change, topic = BUGS[name]
    plant(monkeypatch, *change)
    topics = TOPICS if topic in TOPICS else unchanged_rows.TOPICS
    scenarios = [one for one in (generate(seed, topics) for seed in range(2_000)) if one.name.endswith(topic)]
    with pytest.raises(AssertionError, match=r"differs|sessions wait|no serial order"):
        for start in range(0, len(scenarios), 15):
            kinds_of(scenarios[start : start + 15], postgres)


@pytest.mark.parametrize("bug", RARE_BUGS, ids=lambda bug: bug[-1])
def test_an_example_finds_the_bug(postgres, monkeypatch, bug):
    plant(monkeypatch, *bug[:-1])
    [example] = [one for name, one in SAME.items() if name.startswith(bug[-1])]
    with pytest.raises(AssertionError):
        assert kinds_of([example], postgres) == [[]]
