"""Runs a query with NOWAIT or SKIP LOCKED on a branch, where a locking query usually waits for its whole tables.

It still takes the tables if they are free. A later write needs them, and would be in a deadlock with a transaction that
has begun to wait for one of the rows.
"""

from collections.abc import Sequence
from typing import Any

from quorate.sql.concurrent.branches import Branch, table_keys
from quorate.sql.concurrent.holder import LockHolder, describe_wait
from quorate.sql.concurrent.locking_clauses import without_clauses
from quorate.sql.concurrent.packs import in_parts
from quorate.sql.concurrent.plans import Planner
from quorate.sql.concurrent.runs import StatementRun, UnloggableError
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.databases.errors import lock_timeout
from quorate.sql.dbapi.results import Outcome
from quorate.sqlcore import messages


def maybe_lock_rows(tx: RowTransaction, branch: Branch, text: str, items: Sequence[Any]) -> Outcome | None:
    """Return the result of a locking query; None if it is to lock its tables."""
    space = tx.space
    locks = tx.locks
    space.finish_queries()
    space.check_schema()
    tables = table_keys(space.engine, branch.schema, without_clauses(text), items[0], with_reads=True)
    if not branch.would_wait_for(tables):
        return None
    plan = Planner(space.schema).plan(space.engine, text, items[0], has_foreign_keys=space.has_foreign_keys)
    if not plan.is_loggable or all(one.patience is messages.Patience.WAIT for one in plan.targets):
        return None
    run = StatementRun(space, plan, items)
    trail_count = len(locks.trail)
    kept: messages.Keys = {}
    try:
        while not _has_run_with_locks(run, branch, locks):
            pass
        kept = {key: mode for parts in run.guards.values() for part in parts for key, mode in part.items()}
    except UnloggableError:
        return None
    finally:
        locks.release(trail_count, kept)
    locks.has_guards = True
    return Outcome(run.rows, plan.columns)


def _has_run_with_locks(run: StatementRun, branch: Branch, locks: LockHolder) -> bool:
    """Run it on the current version. Ask for the locks that it lacks, and return whether there were none."""
    branch.lock({})
    try:
        run.start(text=run.plan.text)
    finally:
        run.undo()
    if run.error is not None:
        raise run.error
    if len(run.changes) > messages.HELD_COUNT_MAX:
        raise UnloggableError
    is_complete = True
    for patience, parts in run.guards.items():
        missing = {key: mode for part in parts for key, mode in part.items() if locks.held.get(key, 0) < mode}
        for keys in filter(None, in_parts(missing)):
            is_complete = False
            answer = locks.ask(messages.LockRequest(keys=keys, patience=patience))
            if answer.busy and patience is messages.Patience.NOWAIT:
                raise lock_timeout(f"NOWAIT did not get {describe_wait(answer)}")
            if answer.busy:
                run.skip(answer.busy, locks)
    return is_complete
