"""Runs a write that would see its own effects if SQLite ran it as one statement. `effects.py` finds these.

1. SQLite changes the rows of the statement's own table.
2. The referential actions run, if their time matters (`referential_actions.py`). All rows then pass `row_checks.py`.
3. A query computes RETURNING, if SQLite cannot. For its subqueries, the changes are taken back inside a savepoint.

To the driver, all steps are one statement. They have one snapshot, and run again together if that was stale.
"""

import copy
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import apsw

from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.spooled import RowLog
from quorate.sql.concurrent.spooled_rows import CollectedRows, SpooledRows, collected
from quorate.sql.dbapi.inlining import inlined
from quorate.sql.dbapi.statements import Statement
from quorate.sql.typed.changes import StepPlan
from quorate.sql.typed.connection_functions import ConnectionFunctions
from quorate.sql.typed.referential_actions import ActionQueue, SchemaLinks
from quorate.sql.typed.routines.row_checks import RowCheck
from quorate.sql.typed.row_notes import RESULT
from quorate.sql.typed.scopes import MARK
from quorate.sql.typed.trigger_runs import TriggerRuns
from quorate.sql.typed.trigger_stand_ins import StandIns
from quorate.sqlbase.core import TERMS_PREFIX, RowChange, folded, replay
from quorate.sqlbase.syntax.reader import unsupported

_FOREIGN_KEYS: Final = apsw.SQLITE_DBCONFIG_ENABLE_FKEY


class SteppedWrite:
    """The `Steps` of one statement on one connection. The values are the parameters for the query of step 3."""

    postpones_keys = False

    def __init__(
        self, driver: Driver, plan: StepPlan, links: SchemaLinks, values: Sequence[Any], checks: Sequence[RowCheck]
    ) -> None:
        assert isinstance(driver.companion, ConnectionFunctions), "the library is installed"
        self._space = driver.space
        self._engine = driver.space.engine
        self._notes = driver.companion.row_notes
        self._plan = plan
        self._links = links
        self._values = values
        self._checks = checks

    def added_to(self, shared: Statement) -> Statement:
        """Return a copy of a statement that has these steps."""
        statement = copy.copy(shared)
        statement.steps = self
        return statement

    def __call__(self, text: str, parameters: Any, /) -> tuple[CollectedRows, int]:
        """See `Steps`. After an error, nothing has changed."""
        try:
            return self._run(text, parameters)
        except apsw.ConstraintError as error:
            if any(
                one.depends_on_zone and str(error) == f"CHECK constraint failed: {one.name}" for one in self._checks
            ):
                self._raise_for_own_zone(text, parameters)
            raise

    def _run(self, text: str, parameters: Any) -> tuple[CollectedRows, int]:
        inverse = RowLog()
        self._notes.clear()  # the driver may have tried the text alone, to find the rows that are in its way
        stand_ins = StandIns(self._engine, self._notes, self._plan.effects)
        self._space.run("SAVEPOINT steps")
        try:
            with stand_ins.installed(), self._collecting(inverse), self._checking(), self._acting_late(stand_ins):
                rows = collected(self._engine.execute(text, parameters))
                count = self._engine.changes()
            if rows and self._plan.returning:
                with self._taken_back(inverse):
                    rows = self._returned(rows)
            self._space.run("RELEASE steps")
        except BaseException:
            self._roll_back_to("steps")
            raise
        finally:
            self._notes.clear()
        return rows, count

    def _roll_back_to(self, savepoint: str) -> None:
        if self._engine.in_transaction:  # some errors end it
            self._space.run(f"ROLLBACK TO {savepoint}; RELEASE {savepoint}")

    @contextmanager
    def _watching(self, note: Callable[[apsw.PreUpdate], None]) -> Iterator[None]:
        self._engine.preupdate_hook(note, id=note)
        try:
            yield
        finally:
            self._engine.preupdate_hook(None, id=note)

    # -- checks --------

    @contextmanager
    def _checking(self) -> Iterator[None]:
        if not self._checks:
            yield
            return
        rows = SpooledRows()

        def note(update: apsw.PreUpdate) -> None:
            for place, check in enumerate(self._checks):
                if update.table_name == check.table and update.new:
                    rows.add_all([(place, *update.new)])

        with self._watching(note):
            yield
        for row in rows:
            self._checks[row[0]].require(self._engine, row[1:])

    def _raise_for_own_zone(self, text: str, parameters: Any) -> None:
        """SQLite does not show the row that has failed a check. Find it, since it may pass in the session's zone."""
        self._space.run("SAVEPOINT unchecked; PRAGMA ignore_check_constraints = ON")
        try:
            with suppress(apsw.ConstraintError):
                self._run(text, parameters)
        finally:
            self._space.run("PRAGMA ignore_check_constraints = OFF")
            self._roll_back_to("unchecked")

    # -- referential actions --------

    @contextmanager
    def _acting_late(self, stand_ins: StandIns) -> Iterator[None]:
        if not (self._plan.effects.acts_late and self._space.has_foreign_keys):
            with self._following(stand_ins, None):
                yield
            return
        queue = ActionQueue(self._engine, self._links)
        self._engine.config(_FOREIGN_KEYS, 0)
        try:
            with self._following(stand_ins, queue):
                yield
        finally:
            self._engine.config(_FOREIGN_KEYS, 1)
        # A transaction finds the orphans of deferred keys by itself.
        for key in queue.broken_keys():
            if not self._space.deferrals.is_open or self._space.is_immediate(key):
                raise self._links.violation(key)

    @contextmanager
    def _following(self, stand_ins: StandIns, queue: ActionQueue | None) -> Iterator[None]:
        """Note the rows that the statement and its triggers write, and run their actions."""
        effects = self._plan.effects
        runs = TriggerRuns(stand_ins, effects.upserted_by_triggers, queue)
        self._notes.on_report = runs.on_report

        def note(update: apsw.PreUpdate) -> None:
            if not runs.is_acting:
                self._notes.note_written(update)
            runs.on_change(update)

        if effects.triggers:
            self._engine.trace_v2(apsw.SQLITE_TRACE_STMT, runs.on_trace, id=TriggerRuns)
        try:
            with self._watching(note):
                yield
                runs.finish()
        finally:
            self._engine.trace_v2(0, None, id=TriggerRuns)
            runs.check()  # a later error may only be the result of this one

    # -- RETURNING --------

    @contextmanager
    def _collecting(self, inverse: RowLog) -> Iterator[None]:
        """Add the opposite of each change that RETURNING must not see to a list."""

        def note(update: apsw.PreUpdate) -> None:
            name = update.table_name
            if folded(name) in self._plan.effects.stale_in_returning or name.startswith(TERMS_PREFIX):
                if update.database_name != "main":
                    what = "a subquery in RETURNING that reads a changed temporary table"
                    raise unsupported(what, "run it as a statement of its own")
                inverse.add(RowChange(name, update.rowid_new, update.new, update.rowid, update.old))

        if self._plan.effects.stale_in_returning:
            with self._watching(note):
                yield
        else:
            yield

    @contextmanager
    def _taken_back(self, inverse: RowLog) -> Iterator[None]:
        """Show the rows as they were before the statement. The log of the transaction does not notice."""
        if not inverse:
            yield
            return
        # RETURNING may move a sequence that the transaction has defined. That has to outlast the rollback.
        steps = RowLog()

        def note(update: apsw.PreUpdate) -> None:
            if update.database_name == "main":
                steps.add(RowChange(update.table_name, update.rowid, update.old, update.rowid_new, update.new))

        self._space.run("SAVEPOINT taken_back")
        try:
            self._replay_unrecorded(reversed(inverse))
            with self._watching(note):
                yield
        finally:
            self._roll_back_to("taken_back")
        if steps:
            self._replay_unrecorded(steps)

    def _replay_unrecorded(self, changes: Iterable[RowChange]) -> None:
        recorder = self._space.recorder
        recorded = recorder.changes
        recorder.changes = None
        with self._space.without_effects():
            replay(self._engine, self._space.schema, changes)
        recorder.changes = recorded

    def _returned(self, rows: CollectedRows) -> CollectedRows:
        notes = self._notes
        if self._plan.has_matches:
            rows = collected(row + notes.matches[notes.written[row[0]][0]] for row in rows)
        notes.lists[RESULT] = rows
        pieces = self._plan.returning.split(MARK)
        parameters = [self._values[int(number)] for number in pieces[1::2]]
        query = "?".join(pieces[::2])
        return collected(self._engine.execute(*inlined(query, parameters)))
