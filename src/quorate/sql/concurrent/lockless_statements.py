"""Runs the statements that lock no rows: queries on the shown version, and pragmas that change the connection."""

from collections.abc import Sequence
from itertools import chain, islice
from typing import Any

from quorate.sql.concurrent.limits import StatementClock
from quorate.sql.concurrent.results import PART_COUNT, PendingRows
from quorate.sql.concurrent.spooled_rows import CollectedRows, collected
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.unlogged import run_as_is
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import not_serializable
from quorate.sql.dbapi.results import Outcome, SeenResult
from quorate.sql.dbapi.statements import Statement


def start_query(
    space: Workspace, clock: StatementClock, statement: Statement, parameters: Any, seen: SeenResult | None
) -> Outcome:
    """Read the first rows of a query. The others are read when the application fetches them."""
    cursor = space.engine.cursor()
    try:
        first = next(cursor.execute(statement.text, parameters), None)
        columns = None if first is None else cursor.get_description()
        rows: CollectedRows = [] if first is None else [first, *islice(cursor, PART_COUNT - 1)]
        if statement.has_effects:  # they happen now, whether or not the application fetches the rows
            rows = collected(chain(rows, cursor))
    except BaseException:
        cursor.close(force=True)
        if seen is not None:
            seen.has_failed = True
        raise
    is_complete = statement.has_effects or len(rows) < PART_COUNT
    if seen is not None:
        seen.add(rows, is_complete)
    if is_complete:
        return Outcome(rows, columns)
    space.pending.add(rest := PendingRows(cursor, space.file, clock, seen))
    return Outcome(rest.rows(rows), columns)


def run_nested_query(space: Workspace, statement: Statement, items: Sequence[Any]) -> Outcome:
    """Run a query from a function. The calling statement is in progress, so the version has to stay."""
    if space.missing and space.lacks(space.plans.reads_of(space.engine, statement.text, items[0]).needed_tables):
        raise not_serializable("another transaction has redefined a table that a function reads")
    if space.branch is not None and statement.verb not in ("pragma", "explain"):
        space.branch.lock_nested_reads(statement.text, items[0])
    return run_as_is(space.engine, statement.text, items)


def run_setting(space: Workspace, tx: RowTransaction | None, statement: Statement) -> Outcome:
    """Run a statement of the kind SETTING."""
    if tx is not None and not tx.writes_pages:
        if statement.pragma == "foreign_keys" and space.log:  # a log is checked as a whole, or not at all
            tx.take_turn()
        elif statement.pragma != "defer_foreign_keys":  # SQLite refuses some inside a transaction
            space.finish_queries()
            space.reset()
    elif tx is None:
        space.finish_queries()
    if tx is None or not tx.has_snapshot:
        space.forget_schema()
    if statement.pragma == "page_size":  # SQLite expects to have read it when it opened the file
        space.engine.pragma("schema_version")
    outcome = run_as_is(space.engine, statement.text, [()])
    if statement.pragma == "defer_foreign_keys":
        space.defers_all = bool(space.engine.pragma("defer_foreign_keys"))
    return outcome
