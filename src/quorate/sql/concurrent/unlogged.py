"""Runs a write of a transaction that has no log, with the checks of `orphans.py` in place of SQLite's count."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Any

import apsw

from quorate.sql.concurrent.kinds import StatementKind, kind_of
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.orphans import Orphans
from quorate.sql.concurrent.runs import find_foreign_key
from quorate.sql.concurrent.spooled_rows import CollectedRows, collected, joined
from quorate.sql.concurrent.temporary_tables import (
    BEGINNING,
    adds_trigger_to_stored,
    defines_temporary,
    writes_only_temporary,
)
from quorate.sql.concurrent.transaction import RowTransaction, current_head
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.dbapi.results import Outcome
from quorate.sql.dbapi.statements import Statement


def run_as_is(engine: apsw.Connection, text: str, items: Sequence[Any], *, counts: bool = False) -> Outcome:
    """Run a text for some items, and read all its rows."""
    rows: CollectedRows = []
    count = 0
    columns: list[Any] = [()]

    def learn(cursor: apsw.Cursor, *_: object) -> bool:
        columns[0] = cursor.get_description()
        return True

    cursor = engine.cursor()
    cursor.exec_trace = learn
    for parameters in items:
        if (first := next(cursor.execute(text, parameters), None)) is not None:
            learn(cursor)
            rows = joined(rows, collected(chain([first], cursor)))
        count += engine.changes()
    return Outcome(rows, columns[0], count if counts else -1)


def run_unlogged(engine: apsw.Connection, statement: Statement, text: str, items: Sequence[Any]) -> Outcome:
    """Like `run_as_is`, with the steps of a statement."""
    if statement.steps is None:
        return run_as_is(engine, text, items, counts=statement.changes_rows)
    done = (statement.steps(text, parameters) for parameters in items)
    return _together([Outcome(rows, (), count) for rows, count in done])


def _together(done: list[Outcome]) -> Outcome:
    if len(done) == 1:
        return done[0]
    return Outcome([row for one in done for row in one.rows], (), sum(one.changed_count for one in done))


def write_each_checked(space: Workspace, run: Callable[[Sequence[Any]], Outcome], items: Sequence[Any]) -> Outcome:
    """Run a statement for some items outside of a transaction, so that each item commits."""
    return _together([Orphans(space).checked(partial(run, [one]), bool) for one in items])


def write_checked(
    tx: RowTransaction, text: str, run: Callable[[Sequence[Any]], Outcome], items: Sequence[Any], *, is_plain: bool
) -> Outcome:
    """Run a statement for some items. If SQLite refuses it for a foreign key, find out whether that is right."""
    space = tx.space
    try:
        return tx.orphans.checked(partial(run, items), space.is_immediate)
    except apsw.ConstraintError as error:
        if not space.may_be_miscounted(error):
            if is_plain and space.file.has_library and len(items) == 1 and str(error).startswith("FOREIGN KEY"):
                find_foreign_key(space, error, text, items[0])  # for RESTRICT
            raise
        if len(items) == 1 and len(space.engine.db_names()) > 2:  # only SQLite checks the keys of attached tables
            raise
    if len(items) > 1:  # those before the one that fails stay
        return _together([write_checked(tx, text, run, [one], is_plain=is_plain) for one in items])
    with space.without_refusals():
        return tx.orphans.checked(partial(run, items), space.is_immediate)


def _says_temporary(statement: Statement) -> bool:
    return kind_of(statement) is StatementKind.OTHER and defines_temporary(statement.text)


def may_be_temporary(space: Workspace, statement: Statement) -> bool:
    """Return False if it is clear without a plan that a statement is not one for temporary tables."""
    if not (space.temporary.exist or _says_temporary(statement)):
        return False
    if statement.verb != "create":
        return not statement.pragma
    return not adds_trigger_to_stored(space.schema_of("temp"), statement.text)


def maybe_prepare_temporary_on_branch(space: Workspace, statement: Statement, parameters: Any) -> bool:
    """Prepare for a definition that changes only temporary tables. Return False for others."""
    if not may_be_temporary(space, statement):
        return False
    if not (_says_temporary(statement) or writes_only_temporary(space.engine, statement.text, parameters)):
        return False
    space.finish_queries()
    space.temporary.keep_image(BEGINNING)
    space.temporary.exist = True
    return True


def maybe_prepare_temporary(tx: RowTransaction, statement: Statement, parameters: Any) -> bool:
    """Show a version for a statement that writes only temporary tables, and needs no lock. Return False for others."""
    space = tx.space
    text = statement.text
    if tx.writes_pages or not may_be_temporary(space, statement):
        return False
    space.finish_queries()
    if tx.has_snapshot:
        space.move(space.head)
    else:
        tx.show_current()
    if not writes_only_temporary(space.engine, text, parameters):
        if not _says_temporary(statement):
            return False
        tx.show_current()
        if tx.level != READ_COMMITTED and current_head(space.session).schema != space.head.schema:
            return False  # it may be meant for that schema
    space.temporary.exist = True
    if tables := space.plans.reads_of(space.engine, text, parameters).tables:
        tx.show_current()
        if tx.level != READ_COMMITTED:
            tx.note_result(tables, None)
    space.need(space.plans.reads_of(space.engine, text, parameters).needed_tables)
    space.temporary.has_changes = True
    return True
