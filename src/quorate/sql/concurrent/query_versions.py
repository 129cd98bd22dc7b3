"""Shows the version that a query has to read, after any wait for LOCK TABLE (`read_locks.py`).

An empty text stands for a query whose tables cannot be found out.
"""

from collections.abc import Callable, Iterable
from typing import Any

import apsw

from quorate.kernel.errors import Denied, DiskFull
from quorate.sql.concurrent.branches import Branch
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.read_locks import is_recently_locked, may_be_locked, reader_keys
from quorate.sql.concurrent.transaction import RowTransaction, current_head
from quorate.sql.concurrent.workspace import Workspace
from quorate.sqlbase.core import messages


def show_alone(space: Workspace, new_holder: Callable[[], LockHolder], text: str, parameters: Any) -> None:
    """Show it outside of a transaction."""
    session = space.session
    space.pin(current_head(session))
    locked = [table for table in session.lock_times if may_be_locked(session, table)]
    if locked and (due := [table for table in _tables_of(space, text, parameters) if table in locked]):
        locks = new_holder()
        try:
            _wait_for(space, locks, due)
        finally:
            locks.end()
        space.pin(current_head(session))


def show_in(tx: RowTransaction, text: str, parameters: Any) -> None:
    """Show it in a transaction that has a log, or may still get one."""
    if tx.level == READ_COMMITTED and tx.space.log and text:
        _show_with_log(tx, text, parameters)
        return
    tx.show_current()
    if tx.space.session.heeds_locks and _maybe_lock_reads(tx, _tables_of(tx.space, text, parameters)):
        tx.show_current()
    tx.space.need()


def wait_on_branch(tx: RowTransaction, branch: Branch, text: str, parameters: Any) -> None:
    """Do the same on a branch, which shows the current version already."""
    if tx.space.session.lock_times and _maybe_lock_reads(tx, branch.tables_read_by(text, parameters)):
        branch.lock({})


def _maybe_lock_reads(tx: RowTransaction, tables: Iterable[str]) -> bool:
    """Lock those of some tables for which the lock note asks, and note the others. Return whether it has locked any."""
    session = tx.space.session
    due = []
    for table in map(messages.table_of, reader_keys(tables, tx.locks.held)):
        if is_recently_locked(session, table) or may_be_locked(session, table) or tx.unlocked.is_doubtful(table):
            due.append(table)
        else:
            tx.unlocked.add(table, tx.space.head.tag)
    if not due:
        return False
    _wait_for(tx.space, tx.locks, due)
    if any(map(tx.unlocked.is_doubtful, due)) and not reader_keys(due, tx.locks.held):
        tx.unlocked.confirm(tx.locks)
    return True


def _show_with_log(tx: RowTransaction, text: str, parameters: Any) -> None:
    """A move replays rows, so the transaction stays where it is while the tables of the query are unchanged."""
    space = tx.space
    space.move(space.head)
    try:
        tables = space.plans.reads_of(space.engine, text, parameters).tables
    except apsw.SQLError:  # it may be meant for a later schema
        tables = (messages.DATABASE,)
    request = messages.LockRequest(snapshot=space.head.tag, tables=tables)
    if space.session.heeds_locks:
        request.keys = reader_keys(tables, tx.locks.held)
    answer = tx.locks.ask_or_release(request)
    if answer.head is not None:
        space.move(tx.head_in(answer))
    if space.missing:
        space.check_schema()
        space.need(space.plans.reads_of(space.engine, text, parameters).needed_tables)


def _tables_of(space: Workspace, text: str, parameters: Any) -> Iterable[str]:
    if not text:
        return space.session.lock_times
    space.check_schema()
    return space.plans.reads_of(space.engine, text, parameters).tables


def _wait_for(space: Workspace, locks: LockHolder, tables: list[str]) -> None:
    """Lock some tables. A client that cannot write gets no lock, so that it stops no writer, and only waits."""
    session = space.session
    try:
        locks.ask_or_release(messages.LockRequest(keys=reader_keys(tables)))
    except Denied, DiskFull:
        for table in tables:
            locks.outwait_holder(table)
    # A holder writes the note while it has the lock, so the one that has written these times has ended.
    session.store.ended_locks |= {table: session.lock_times.get(table, 0) for table in tables}
