"""The locks with which migrations are safe beside other writers on a connection that is not a strict session.

Programs for SQLite rely on being the only writer, and release 0.3.0 gave their migrations wider locks than PostgreSQL
does. With `Workspace.has_wide_locks`, a transaction still gets them:

- After a definition, it locks each table that it writes (`write_scopes.py`). With row locks, a request could write one
  row of that table and then wait for another, and a later ALTER TABLE would be a deadlock with that request.
- Above read committed, a definition locks the database (`transaction.py`).
- A copy into a new table locks its sources (`branches.py`), and one into a temporary table locks the database. Either
  may begin a rebuild, which drops the source and would lose the rows that others have written since the copy.
"""

from typing import Any, Final

import apsw

from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.plans import Plan
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sqlbase.core import messages

FILLING_VERBS: Final = ("create", "insert", "replace", "update", "with")
"""Those of the statements that may copy rows into a table."""


def copies_into_temporary(tx: RowTransaction, text: str, parameters: Any) -> bool:
    """Return whether a statement writes a temporary table, and uses a stored one."""
    space = tx.space
    space.finish_queries()
    plan = None
    if tx.has_snapshot:
        space.move(space.head)
        plan = _maybe_plan(tx, text, parameters)
    if plan is None:  # it may be meant for a later schema
        tx.show_current()
        plan = _maybe_plan(tx, text, parameters)
    if plan is None or not plan.writes_temporary:
        return False
    # A plan does not say which virtual tables it reads, and functions such as json_each count too.
    return bool(plan.tables) or (plan.has_virtual_tables and space.schema.listing.has_virtual_table)


def _maybe_plan(tx: RowTransaction, text: str, parameters: Any) -> Plan | None:
    try:
        return tx.space.plans.reads_of(tx.space.engine, text, parameters)
    except apsw.SQLError:  # the statement itself reports that
        return None


def has_outdated_results(tx: RowTransaction) -> bool:
    """Return whether others have changed tables that it has read, so that a lock of the database could fail it.

    Its copy then needs no lock. A removal of the source would take one and fail, and a DELETE sees only the snapshot.
    """
    if tx.level == READ_COMMITTED or not tx.results:
        return False
    answer = tx.locks.ask(messages.LockRequest(snapshot=tx.space.head.tag, tables=tx.tables_of_results))
    return bool(tx.results_in_doubt(answer.changed))
