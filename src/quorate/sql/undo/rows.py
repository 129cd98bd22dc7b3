"""Brings back rows of some tables: compares them without a lock, and then writes the differences in one transaction.

A changed row is deleted and inserted again, and all deletes come first. So rows can exchange unique values. Foreign
keys are off meanwhile, because a cascade would change rows that the preview has not shown. They are checked at the end.
"""

import marshal
import math
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, Final

import apsw

from quorate.kernel.errors import Conflict, UsageError
from quorate.sql.concurrent.options import READ_COMMITTED, DriverOptions
from quorate.sql.concurrent.pinned_sessions import PinnedSession
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases import Database
from quorate.sql.dbapi.statements import Statement
from quorate.sql.files import snapshot
from quorate.sql.plain.schema import catalog_of
from quorate.sql.undo.plans import RowAction, TablePlan, UndoOptions, packed
from quorate.sql.undo.positions import Positions, advance_to, is_behind, read_positions
from quorate.sql.undo.tables import StoredRow, TableVersion, create_again
from quorate.sqlbase.core import ForeignKey, folded, pragma_rows, quoted
from quorate.sqlbase.syntax.schema_model import listed

# Django's backend for SQL format 1 has a row here for each violation of a deferrable unique constraint.
_DUPLICATES: Final = "quorate_duplicates"


@contextmanager
def planned(
    past: Database, present: Database, conditions: Mapping[str, str], options: UndoOptions
) -> Iterator[list[TablePlan]]:
    """Compare tables, each with its condition or the empty text. The plans can be applied inside the block."""
    with snapshot(past), past._using() as earlier, ExitStack() as stack:
        plans = []
        with snapshot(present), present._using() as engine:
            for name, condition in conditions.items():
                plan = stack.enter_context(closing(TablePlan(TableVersion(earlier, name), engine, options)))
                plan.compare(condition)
                if plan.counts[RowAction.CHANGE]:
                    plan.has_restarted_ids = is_behind(engine, _earlier_positions([plan]))
                plans.append(plan)
        if unknown := set(options.skipped_columns).difference(*(plan.past.places for plan in plans)):
            raise UsageError(f"none of these tables had the column {min(unknown)!r}")
        yield plans


def apply_plans(present: Database, plans: Sequence[TablePlan]) -> list[str]:
    """Write all differences or none. Return notes for the operator.

    Raises:
        Conflict: One of the rows or tables has changed since it was compared.
        UsageError: The result would violate a constraint.
    """
    if not present._file.keeps_turn and locks_only_rows(plans):
        # Old orphans, and rows that a check now refuses, need the rules below. These also explain each refusal.
        with suppress(_NeedsDatabaseError, UsageError, sqlite3.IntegrityError):
            _apply_with_row_locks(present, plans)
            return []
    present.execute("PRAGMA foreign_keys = OFF")
    present.execute("BEGIN IMMEDIATE")
    with present, present._using() as engine, ExitStack() as stack:
        used = read_positions(engine)
        _check_definitions(engine, plans)
        for plan in plans:
            if plan.is_dropped:
                create_again(plan.past, engine)
        writers = [stack.enter_context(closing(_TableWriter(plan, engine))) for plan in plans]
        for writer in writers:
            writer.write(may_ignore_checks=True)
        for writer in writers:
            writer.check_parents()
            writer.check_children()
        if engine.table_exists("main", _DUPLICATES) and pragma_rows(engine, "foreign_key_check", _DUPLICATES):
            raise UsageError("the rows would violate a deferrable unique constraint; nothing was changed")
        return advance_to(engine, used) + advance_to(engine, _earlier_positions(plans))


def _check_definitions(engine: apsw.Connection, plans: Sequence[TablePlan]) -> None:
    for plan in plans:
        expected = None if plan.is_dropped else plan.present.definition
        if catalog_of(engine).describe(plan.past.name) != expected:
            raise _changed_meanwhile(f"the definition of {plan.past.name}")


def locks_only_rows(plans: Sequence[TablePlan]) -> bool:
    """Return whether other writers can probably go on. Untyped tables may be in a cluster without row locks."""
    is_typed = all(column.is_typed for plan in plans for column in plan.past.definition.columns)
    return is_typed and not any(plan.is_dropped or _needs_definitions(plan.present) for plan in plans)


def _needs_definitions(table: TableVersion) -> bool:
    """Return whether triggers have to be removed, or something else keeps the changes out of a row log."""
    return table.facts.has_guards or bool(table.application_triggers()) or not table.facts.is_loggable


class _NeedsDatabaseError(Exception):
    """The undo cannot be an ordinary write."""


class _RowSteps:
    """The whole undo as the `Steps` of one statement. The driver locks its rows, and checks their foreign keys."""

    postpones_keys = False

    def __init__(self, space: Workspace, plans: Sequence[TablePlan]) -> None:
        self._space = space
        self._plans = plans

    def __call__(self, _text: str, _parameters: Any) -> tuple[list[Any], int]:
        engine = self._space.engine
        _check_definitions(engine, self._plans)
        is_logged = self._space.recorder.changes is not None
        if not is_logged or any(_needs_definitions(TableVersion(engine, one.past.name)) for one in self._plans):
            raise _NeedsDatabaseError
        used = read_positions(engine)
        engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
        try:
            for plan in self._plans:
                with closing(_TableWriter(plan, engine)) as writer:
                    writer.write(may_ignore_checks=False)
        finally:
            engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1)
        if is_behind(engine, used) or is_behind(engine, _earlier_positions(self._plans)):
            raise _NeedsDatabaseError
        return [], 0


def _apply_with_row_locks(present: Database, plans: Sequence[TablePlan]) -> None:
    own = present._file.session
    session = PinnedSession(own.runner, own.store, own.timeout_s, DriverOptions(READ_COMMITTED, math.inf))
    with closing(Database(session, isolation_level=None)) as sql, sql._using() as engine:
        _check_definitions(engine, plans)  # the statement needs its table
        assert sql._driver is not None, "it has an isolation level"
        statement = Statement(engine, f"DELETE FROM {quoted(plans[0].past.name)} WHERE 0")
        statement.steps = _RowSteps(sql._driver.space, plans)
        statement.has_effects = True  # so that it begins on the current version
        try:
            sql._driver.execute(sql, statement, ())
        except sqlite3.Error as error:
            if isinstance(error.__cause__, Conflict | UsageError):  # the driver has wrapped an error of the steps
                raise error.__cause__ from None
            raise


def _earlier_positions(plans: Sequence[TablePlan]) -> Positions:
    """Return those of the tables. They are ahead of the present ones after DROP, or TRUNCATE ... RESTART IDENTITY."""
    earlier = read_positions(plans[0].past.engine)
    tables = {folded(plan.past.name) for plan in plans}
    names = {name for plan in plans for name in plan.past.sequence_names()}
    return Positions(
        {key: one for key, one in earlier.ids.items() if key in tables},
        {name: row for name, row in earlier.sequences.items() if name in names and not row.cycles},
    )


def _changed_meanwhile(what: str) -> Conflict:
    return Conflict(f"{what} has changed since the preview; nothing was changed. Repeat this, if need be with --lock")


class _TableWriter:
    """Applies one plan. Create all writers before the first one writes."""

    def __init__(self, plan: TablePlan, engine: apsw.Connection) -> None:
        self._plan = plan
        self._engine = engine
        self._table = TableVersion(engine, plan.past.name)
        facts = self._table.facts
        # A key that is NOT VALID, or was never enforced, may have orphans already.
        self._old_orphans = {key: _orphans(engine, key) for key in facts.referrers if self._may_remove_parent(key)}
        # The values that written rows refer to, each with the place of its key in `references`.
        self._file = apsw.Connection("")
        self._file.execute("BEGIN; CREATE TABLE parents (number, value, PRIMARY KEY (number, value)) WITHOUT ROWID")

    def close(self) -> None:
        self._file.close()

    def _may_remove_parent(self, key: ForeignKey) -> bool:
        if self._plan.counts[RowAction.REMOVE]:
            return True
        is_to_primary_key = sorted(folded(one.name) for one in key.parent_columns) == self._table.key
        return self._plan.counts[RowAction.CHANGE] > 0 and not is_to_primary_key

    def write(self, *, may_ignore_checks: bool) -> None:
        plan = self._plan
        table = self._table
        facts = table.facts
        kept = [
            name for name, at in table.places.items() if not (name in plan.columns or facts.columns[at].is_generated)
        ]
        hidden_rowid = () if facts.alias or facts.primary_key else facts.identity
        # The rows have existed under these checks. One that is NOT VALID, or reads the clock, might refuse them now.
        are_ignored = may_ignore_checks and not kept and _rules(plan.past) == _rules(table)
        with _checks(self._engine, are_ignored=are_ignored), table.without_application_triggers():
            self._delete(RowAction.REMOVE)
            self._delete(RowAction.CHANGE)
            statement = self._insertion([*plan.columns, *kept, *hidden_rowid])
            for old, new in plan.rows(RowAction.CHANGE):
                rest = table.values(new, kept)
                if hidden_rowid:
                    rest += table.identity(new)
                self._insert(statement, old, rest)
            statement = self._insertion(plan.columns)
            for old, _ in plan.rows(RowAction.ADD):
                self._insert(statement, old, ())

    def _delete(self, action: RowAction) -> None:
        table = self._table
        statement = f"DELETE FROM {quoted(table.name)} WHERE {table.has_identity}"
        for _, shown in self._plan.rows(action):
            if packed(table.with_identity(table.identity(shown))) != packed(shown):
                raise _changed_meanwhile(_title(table, shown))
            self._engine.execute(statement, table.identity(shown))

    def _insertion(self, columns: Sequence[str]) -> str:
        """OR ABORT overrides an ON CONFLICT REPLACE of the table, which would delete a later row."""
        marks = ", ".join("?" * len(columns))
        return f"INSERT OR ABORT INTO {quoted(self._table.name)} {listed(columns)} VALUES ({marks})"

    def _insert(self, statement: str, old: StoredRow, rest: tuple[Any, ...]) -> None:
        past = self._plan.past
        table = self._table
        values = past.values(old, self._plan.columns)
        try:
            self._engine.execute(statement, values + rest)
        except apsw.ConstraintError as cause:
            raise UsageError(
                f"{_title(past, old)} cannot come back: {cause}; nothing was changed. "
                "Remove the cause, or leave the row out with --where"
            ) from cause
        if table.facts.primary_key:
            stored = table.with_key(past.values(old, table.key))
        else:
            stored = table.with_identity((self._engine.last_insert_rowid(),))
        if stored is None or packed(table.values(stored, self._plan.columns)) != packed(values):
            raise UsageError(f"the present definition would alter {_title(past, old)}; nothing was changed")
        for number, key in enumerate(table.facts.references):
            parent = tuple([stored[one.place] for one in key.child_columns])
            if None not in parent:
                self._file.execute("INSERT OR IGNORE INTO parents VALUES (?, ?)", (number, packed(parent)))

    def check_parents(self) -> None:
        """Refuse a written row that lacks its parent, unless it has lacked it under the same key at that time."""
        past = self._plan.past
        for row in pragma_rows(self._engine, "foreign_key_list", self._table.name):
            if self._plan.is_dropped and not self._engine.table_exists("main", row[2]):
                raise UsageError(f"{past.name} refers to a missing table; nothing was changed. Add --table {row[2]}")
        for number, stored in self._file.execute("SELECT * FROM parents"):
            key = self._table.facts.references[number]
            values = marshal.loads(stored)
            if _has_parent(self._engine, key, values):
                continue
            if key not in past.facts.references or _has_parent(past.engine, key, values):
                raise UsageError(
                    f"a row of {key.child} refers to {list(values)} in {key.parent}, which is missing; "
                    f"nothing was changed. Bring that back too, with --table {key.parent}"
                )

    def check_children(self) -> None:
        """Refuse to leave a row without its parent."""
        for key, before in self._old_orphans.items():
            if orphans := _orphans(self._engine, key) - before:
                raise UsageError(
                    f"a row of {key.child} refers to {list(orphans.pop())} in {key.parent}, which would go; "
                    f"nothing was changed. Add --table {key.child}, or leave that row out with --where"
                )


def _rules(table: TableVersion) -> object:
    return table.definition.columns, table.definition.constraints


@contextmanager
def _checks(engine: apsw.Connection, *, are_ignored: bool) -> Iterator[None]:
    engine.pragma("ignore_check_constraints", are_ignored)
    try:
        yield
    finally:
        engine.pragma("ignore_check_constraints", "off")


def _title(table: TableVersion, row: StoredRow) -> str:
    if not table.key:
        return f"a row of {table.name}"
    return f"the row {list(table.values(row, table.key))} of {table.name}"


def _has_parent(engine: apsw.Connection, key: ForeignKey, values: tuple[Any, ...]) -> bool:
    matches = " AND ".join(f"{quoted(one.name)} = ?" for one in key.parent_columns)
    return bool(engine.execute(f"SELECT 1 FROM {quoted(key.parent)} WHERE {matches}", values).fetchall())


def _orphans(engine: apsw.Connection, key: ForeignKey) -> set[tuple[Any, ...]]:
    """Return the values of a foreign key that no parent has."""
    values = [f"child.{quoted(one.name)}" for one in key.child_columns]
    is_set = " AND ".join(f"{one} IS NOT NULL" for one in values)
    pairs = zip(key.parent_columns, values, strict=True)
    matches = " AND ".join(f"parent.{quoted(column.name)} = +{value}" for column, value in pairs)
    parent = f"SELECT 1 FROM {quoted(key.parent)} AS parent WHERE {matches}"
    query = f"SELECT {', '.join(values)} FROM {quoted(key.child)} AS child WHERE {is_set} AND NOT EXISTS ({parent})"
    return set(engine.execute(query))
