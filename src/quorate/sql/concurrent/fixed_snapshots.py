"""Checks a write above read committed against the commits that its snapshot does not show."""

from collections.abc import Iterable
from functools import partial
from itertools import chain

import apsw

from quorate.sql.concurrent.defaults import defaults_of
from quorate.sql.concurrent.foreign_definitions import SchemaDifference
from quorate.sql.concurrent.options import SERIALIZABLE
from quorate.sql.concurrent.row_keys import key_of_row
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.visits import RunConstraints, Visit, check_shared_keys
from quorate.sql.databases.errors import not_serializable
from quorate.sqlbase.core import Head, messages


class UnseenCommits:
    """Those of one statement, which keeps adding the keys that it has only waited for to `passed`."""

    def __init__(self, tx: RowTransaction, passed: messages.Keys) -> None:
        # The answers which say that the snapshot is stale.
        self.doubts: list[messages.LockAnswer] = []
        # The rows that the latest run has failed for.
        self.refusals: Iterable[messages.Keys] = ()
        self._tx = tx
        self._space = tx.space
        self._passed = passed

    def add_doubt(self, run: StatementRun, answer: messages.LockAnswer) -> None:
        """Note such an answer. Raise SerializationFailure if it already shows a conflict."""
        self._check_rows(run, answer.changed or {})
        self.doubts.append(answer)

    def _check_rows(self, run: StatementRun, changed: messages.Keys) -> None:
        """Fail if another transaction has written a row that this run has found, even with the same values."""
        engine, schema = self._space.engine, self._space.planner.schema
        rows = (key_of_row(schema.table(engine, one.table), one.old_rowid, one.old) for one in run.changes if one.old)
        refused = (key for keys in self.refusals for key, mode in keys.items() if mode > messages.PASS)
        found = {key for key in chain(rows, refused) if key in changed}
        for key, mode in changed.items():
            is_found = key in found or messages.REFERENCES + "\0" in key or (key in self._passed and run.error is None)
            if mode == messages.WRITE and is_found:
                table = messages.group_of(key).removesuffix(messages.REFERENCES)
                raise not_serializable(f"another transaction has changed a row of {table}")

    def check_on_current(self, run: StatementRun) -> None:
        """Find out whether the run conflicts with later commits, which it cannot see. It stays in effect if not."""
        space, snapshot, head = self._space, self._space.head, self._tx.head_in(self.doubts[-1])
        for answer in self.doubts:
            self._check_rows(run, answer.changed or {})
        self._tx.functions.compare_with(space, head)
        self._tx.functions.require_current()
        if space.check_dependencies is not None:
            space.check_dependencies()
        last = self._tx.last_visit
        has_changed_keys = any("\0" in key for answer in self.doubts for key in answer.changed or ())
        if last is not None and not has_changed_keys and last.covers(space, run, head):
            return
        defaults = defaults_of(space.engine, run.changes) if head.schema != snapshot.schema else {}
        constraints = RunConstraints(space, run)
        length, reached = len(space.log), list[int]()
        try:
            if run.error is None:
                space.log.extend(run.changes)
            space.show(
                head, [(length, partial(check_shared_keys, space, run)), (length, partial(reached.append, length))]
            )
            if run.error is not None and not run.is_repeated(run.outcome):
                raise not_serializable("another transaction has changed the rows for which the statement failed")
            if run.error is None and defaults:
                current = defaults_of(space.engine, run.changes)
                self._tx.old_defaults |= {column: old for column, old in defaults.items() if old != current[column]}
            if run.error is None:
                constraints.check()
            listing = space.planner.schema.listing
            space.show(snapshot, run.stops_at(length))
        except BaseException as cause:
            space.reset()
            run.undo()
            space.head = snapshot
            space.forget_schema()
            space.log.cut(length)
            # A duplicate in the rows of earlier statements, whose locks were lost, is not an error of this one.
            duplicate = cause.__cause__
            if reached and isinstance(duplicate, apsw.ConstraintError) and not self._has_looked_first(run, head):
                raise duplicate from None
            raise
        finally:
            space.log.cut(length)
        if run.error is None:
            tables = frozenset(run.changes.tables)
            if last is not None:
                difference = SchemaDifference(last.listing, listing)
                tables |= {one for one in last.tables if not difference.concerns([one])}
            self._tx.last_visit = Visit(length + len(run.changes), head.schema, listing, tables)

    def _has_looked_first(self, run: StatementRun, head: Head) -> bool:
        """Return whether the transaction may have avoided a duplicate if it had seen a later version."""
        if run.plan.is_lenient or not set(self._tx.read_tables).isdisjoint(run.plan.tables):
            return True
        if self._tx.level != SERIALIZABLE or run.plan.is_blind:
            return False
        space = self._space
        snapshot = space.head
        try:  # the statement itself may look, as INSERT with WHERE NOT EXISTS does
            space.show(head)
            return run.maybe_repeat() and run.error is None
        finally:
            space.reset()
            space.head = snapshot
            space.forget_schema()
