"""Runs LOCK TABLE.

A key can only be shared or held alone, so each of PostgreSQL's modes takes the weakest keys that exclude all it must.
Writers share the name of their table, and the writers of its children share that name with REFERENCES.
For its readers, see `concurrent/read_locks.py`.
"""

from collections.abc import Callable
from typing import Final

from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.holder import describe_wait
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.databases.errors import lock_timeout
from quorate.sql.typed.dependencies import note_later_definitions
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.volatility import relations_below
from quorate.sqlbase.core import folded, messages
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.values import sql_error

_WRITERS: Final = ""
# It looks like the key of a row, but no row has it.
_MAINTENANCE: Final = "\0maintenance"
# For each mode, what follows the name of the table in its keys.
_MODES: Final = {
    "access share": {messages.REFERENCES: messages.SHARE},
    "row share": {messages.REFERENCES: messages.SHARE},
    "row exclusive": {_WRITERS: messages.SHARE},
    "share update exclusive": {_WRITERS: messages.SHARE, _MAINTENANCE: messages.LOCK},
    "share row exclusive": {_WRITERS: messages.LOCK},
    "share": {_WRITERS: messages.LOCK},
    "exclusive": {_WRITERS: messages.LOCK, messages.REFERENCES: messages.LOCK},
    "access exclusive": {messages.READERS: messages.LOCK, _WRITERS: messages.LOCK, messages.REFERENCES: messages.LOCK},
}


def parse_lock(text: str) -> tuple[list[str], str, messages.Patience]:
    """Return the names of the tables, the mode, and whether the statement waits."""
    reader = Reader(text)
    reader.expect("lock table", "lock")
    names = reader.listed(lambda: _table_name(reader))
    mode = "access exclusive"
    if reader.take("in"):
        mode = reader.expect(*_MODES)
        reader.expect("mode")
    patience = messages.Patience.NOWAIT if reader.take("nowait") else messages.Patience.WAIT
    reader.expect_end()
    return names, mode, patience


def run_lock(driver: Driver, text: str, current_catalog: Callable[[], Catalog]) -> None:
    """Run the statement in the open transaction."""
    names, mode, patience = parse_lock(text)
    if (tx := driver.tx) is None:
        raise sql_error("25P01", "LOCK TABLE can only be used in transaction blocks")
    # As in PostgreSQL, the snapshot begins with the first query, so that it has all that the lock has waited for.
    had_snapshot = tx.has_snapshot
    catalog = current_catalog()
    tx.has_snapshot = had_snapshot
    tables = [table for name in names for table in _tables_of(name, catalog)]
    keys = {table + ending: strength for table in tables for ending, strength in _MODES[mode].items()}
    driver.clock.start(is_schema_change=False)
    request = messages.LockRequest(keys=keys, patience=patience)
    if messages.READERS in _MODES[mode] and not all(tx.locks.held.get(key, 0) >= messages.LOCK for key in keys):
        driver.guarded(text, lambda: _take_from_readers(tx, request, tables))
    else:
        driver.guarded(text, lambda: _take(tx, request))
    note_later_definitions(driver)


def lock_out_writers(tx: RowTransaction, table: str) -> None:
    """Lock a table in the mode SHARE ROW EXCLUSIVE."""
    _take(tx, messages.LockRequest(keys={table: messages.LOCK}))


def _table_name(reader: Reader) -> str:
    reader.take("only")
    name = reader.table_name()
    reader.take("*")
    return name


def _tables_of(name: str, catalog: Catalog) -> list[str]:
    """Return a table, or a view and all that it reads. No other connection can use temporary ones."""
    if (relation := catalog.relation(folded(name))) is None:
        raise sql_error("42P01", f'relation "{name}" does not exist')
    is_view = catalog.by_name[folded(name)].kind == "view"
    if relation.is_materialized or (is_view and not relation.query):
        raise sql_error("42809", f'cannot lock relation "{name}"; lock the tables that it reads')
    return [one.name for one in relations_below(relation, catalog) if folded(one.name) not in catalog.temporary_names]


def _take_from_readers(tx: RowTransaction, request: messages.LockRequest, tables: list[str]) -> None:
    if request.patience is messages.Patience.WAIT:
        tx.unlocked.warn_readers(tables)
    trail_count = len(tx.locks.trail)
    _take(tx, request)
    try:
        if not tx.has_turn:
            tx.unlocked.confirm(tx.locks)
        tx.unlocked.announce_lock(tables)
    except BaseException:
        tx.locks.release(trail_count)
        raise


def _take(tx: RowTransaction, request: messages.LockRequest) -> None:
    if tx.has_turn:  # it has the whole database
        return
    locks = tx.locks
    keys = dict(request.keys)
    answer = locks.ask_or_release(request)
    if answer.busy:
        raise lock_timeout(f"NOWAIT did not get {describe_wait(answer)}")
    locks.has_guards = True
    # The commit reports these keys, so that a write which has waited for them runs again on the new version.
    tx.uses.add(keys, {})
