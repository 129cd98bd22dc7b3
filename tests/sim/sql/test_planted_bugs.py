"""Bugs that the tests of databases must find. Each is one changed expression in a production function."""

import inspect
import sqlite3
import sys
import textwrap

import pytest

from quorate.kernel.errors import HistoryCollected
from quorate.sim.failures import ProgramFailed
from quorate.sql.databases import (
    collector,
    commits,
    connection,
    file,
    joined,
    reads,
    sessions,
    shared_transaction,
    writers,
)
from tests.sim.sql import test_activity as activity
from tests.sim.sql import test_databases as directed
from tests.sim.sql import test_waits as waits
from tests.sim.sql.campaign import REFUSING_SEED, run_campaign

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patched_once")]

# Name → the function, its right and its wrong text, and the first seed of the campaign or a test that finds it.
BUGS = {
    "a commit does not compare the head": (
        commits.Commit.send,
        "write(self.write,",
        "write(Write({}, self.write.puts),",
        directed.test_a_writer_that_was_paused_does_not_overwrite_a_later_commit,
    ),
    "a commit in doubt is reported as failed": (
        commits.Commit.send,
        "if await _has_happened(self._pages, self.head):",
        "if False:",
        1,
    ),
    "a commit in doubt is reported as done": (
        commits._has_happened,
        "return tag == version.tag",
        "return True",
        lambda: directed.test_a_commit_whose_reply_is_lost_reports_what_has_happened(outcome="overtaken"),
    ),
    "a commit does not expect its staged parts": (
        commits.Commit.send,
        "write(self.write,",
        "write(Write(dict([*self.write.expected.items()][:1]), self.write.puts),",
        directed.test_a_writer_whose_staged_pages_were_removed_does_not_commit,
    ),
    "the index misses the recent writes": (commits.Commit._rewrite_leaf, "== run:", "== -1:", 1),
    "pages that were cut off stay": (commits.Commit._rewrite_leaf, "max(changes.floor, run * FANOUT), end", "0", 1),
    "staged pages of a commit are removed": (
        collector.Collector._remove,
        "row.record.replaced",
        "row.record.added + row.record.replaced",
        1,
    ),
    "a removal ignores a restore": (
        collector.Collector._remove,
        "write.expected = {row.last_key: FORMAT}",
        "pass",
        directed.test_a_collector_removes_nothing_after_a_restore_to_an_earlier_time,
    ),
    "a collector ignores slow readers": (
        collector.Collector._is_due,
        "row.sequence <= needed or",
        "True or",
        directed.test_a_slow_reader_keeps_its_pages_until_it_ends,
    ),
    "a reader uses the last known head": (
        sessions.Session.latest_view,
        "View(run(",
        "View(pages._last if pages._last.sequence else run(",
        1,
    ),
    "SQLite keeps the pages of an old version": (file.DatabaseFile._show, "self._counter + 2", "self._counter or 2", 1),
    "changed reads are accepted": (reads.catch_up, "seen.is_repeated_by(engine)", "True", 1),
    "two repetitions are compared with each other": (
        reads._move,
        "log.is_replaying = True",
        (
            "file.forced = old; "
            "[(seen.__init__(seen._text, seen._parameters), seen.add(engine.execute(seen._text, seen._parameters), True))"
            " for seen in log.results]"
        ),
        1,
    ),
    "a repetition calls volatile functions again": (reads._move, "log.is_replaying = True", "pass", 1),
    "an error is about a commit in progress": (
        connection.Database._translated,
        "self._lost_base() or",
        "",
        REFUSING_SEED,
    ),
    "a query shows a commit in progress": (
        connection.Database._before_query,
        "self._confirm_base()",
        "pass",
        REFUSING_SEED,
    ),
    "RETURNING shows a commit in progress": (
        connection.Database._after_write,
        "self._confirm_base()",
        "pass",
        REFUSING_SEED,
    ),
    "a count shows a commit in progress": (
        connection.Database._confirm_counts,
        "raise _base_failure()",
        "pass",
        REFUSING_SEED,
    ),
    "a rollback takes the rows of another connection": (
        shared_transaction.SharedTransaction.undo,
        "ROLLBACK TO quorate_{index}",
        "ROLLBACK TO quorate_0",
        1,
    ),
    "a writer builds on a failed commit": (
        writers.Writers.has_failed_since,
        "ticket.failure_count != self._failure_count",
        "False",
        directed.test_transactions_that_were_built_on_a_failed_commit_fail_too,
    ),
    "a slow query is not checked with the turn": (
        reads.catch_up,
        "not changed.isdisjoint(blocks[seen])",
        "False",
        lambda: waits.test_a_change_during_the_repetition_of_a_slow_query_is_a_conflict(case="row"),
    ),
    "a slow query misses a commit in progress": (
        reads._changed,
        "in new.layers",
        "in ()",
        lambda: waits.test_a_change_during_the_repetition_of_a_slow_query_is_a_conflict(case="in progress"),
    ),
    "a repetition does not borrow the turn": (
        sessions.Session._view_with_loan,
        "if loan_s and",
        "if False and",
        lambda: waits.test_a_repeated_transaction_wins_against_a_busy_writer(pause_s=0.5, attempt_count_max=3),
    ),
    "an ended transaction still commits": (
        writers.Writers.revoke,
        "ticket.refusal = why",
        "pass",
        lambda: activity.test_an_operator_sees_waits_and_ends_both_sides_through_a_node_that_is_not_the_leader(
            first="turn"
        ),
    ),
    "a handler commits without its jobs": (
        joined.JoinedSession.commit,
        "self._steps += steps",
        "pass",
        directed.test_a_handler_is_not_repeated_because_other_rows_have_changed,
    ),
}


def plant(monkeypatch, function, right, wrong):
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(right) == 1
    planted = {}
    source = "class Planted:\n" + textwrap.indent(source.replace(right, wrong), " ")  # a class, for super()
    exec(source, vars(sys.modules[function.__module__]), planted)
    monkeypatch.setattr(function, "__code__", vars(planted["Planted"])[function.__name__].__code__)


@pytest.mark.parametrize("name", BUGS)
def test_the_bug_is_found(name, monkeypatch):
    *change, finder = BUGS[name]
    plant(monkeypatch, *change)
    with pytest.raises(
        (AssertionError, sqlite3.DatabaseError, HistoryCollected, ProgramFailed, pytest.fail.Exception)
    ) as found:
        if callable(finder):
            finder()
        else:
            for seed in range(finder, finder + 4):
                print("seed", seed)
                run_campaign(seed, monkeypatch, span_s=10)
    print(name, "→", repr(found.value)[:200])
