"""Makes an ORM open its connection on the transaction of a handler, with all of its own options and events."""

import contextlib
import contextvars
import itertools
import sqlite3
import time
import weakref
from collections.abc import Iterator
from typing import Any, Final

from quorate.base.common.sql_errors import Deadlock, LockTimeout, StatementTimeout
from quorate.client import Database
from quorate.kernel.errors import Denied, UsageError
from quorate.services import attempts
from quorate.sql.concurrent.commits import check_references
from quorate.sql.concurrent.limits import DEADLOCK_AFTER_S
from quorate.sql.concurrent.participant import RowParticipant
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.databases.joined_connection import JoinedDatabase
from quorate.sql.databases.sessions import Runner
from quorate.sqlbase.core import messages

joined_attempt: Final[contextvars.ContextVar[attempts.WorkAttempt | None]] = contextvars.ContextVar(
    "quorate_joined_attempt", default=None
)


class OtherClusterError(UsageError):
    """A database cannot commit with a handler."""


@contextlib.contextmanager
def joining(attempt: attempts.WorkAttempt | None) -> Iterator[None]:
    """Open databases on the transaction of an attempt during a block. Their sources give only keyspace and name."""
    token = joined_attempt.set(attempt)
    try:
        yield
    finally:
        joined_attempt.reset(token)


def check_cluster(attempt: attempts.WorkAttempt, own_runner: Runner, db: Database, runner: Runner) -> None:
    """Raise OtherClusterError unless a client has the cluster of an attempt, which would otherwise get its rows."""
    own, lock = attempt.tx.db, attempt.tx._handler_lock
    assert own is not None, "a worker has a client"
    assert lock is not None, "a worker has a lease"
    if own is db or getattr(own.executor, "_addresses", own) == getattr(db.executor, "_addresses", db):
        return
    is_same = own.extensions.setdefault("same cluster", weakref.WeakKeyDictionary())
    if db not in is_same:
        # Not all clusters have an id, but the holder of a lease has a random name.
        seen, request = None, [b"QUORATE.HOLDERS", lock]
        with contextlib.suppress(Denied):
            seen = runner.run(db.executor.read(request, "linearizable"))
        holders = own_runner.run(attempt.tx._executor.read(request, "linearizable"))
        if not holders:  # the lease has ended, so nothing will commit
            return
        is_same[db] = seen == holders
    if not is_same[db]:
        raise OtherClusterError(
            "the database cannot commit with this handler, because it is in another cluster; if it is not, give both "
            "the same addresses"
        )


def _kept(attempt: attempts.WorkAttempt, name: object) -> list[tuple[JoinedDatabase, Any, float | None]]:
    assert attempt.tx.db is not None, "a worker has a client"
    kept: list[Any] = attempt.tx.db.extensions.setdefault("kept connections", {}).setdefault(name, [])
    return kept


def keep(
    attempt: attempts.WorkAttempt, name: object, connection: JoinedDatabase, handle: object, until: float | None
) -> None:
    """Keep a connection after the commit, until a monotonic time. Opening one costs more than a short handler.

    `handle` is the object through which the ORM uses it.
    """
    kept, owner = _kept(attempt, name), connection._owner

    def pass_on() -> None:
        if next(owner.numbers) == 2:  # any other connection of this transaction must stay unusable
            owner.numbers = itertools.count(2)
            kept.append((connection, handle, until))

    participant = attempt.tx.participants.get(owner._file.session.store)
    if isinstance(participant, RowParticipant) and (until is None or time.monotonic() < until):
        participant.pass_on = pass_on


def reuse(attempt: attempts.WorkAttempt, name: object) -> tuple[Any, float | None] | None:
    """Move a connection that was kept to the transaction of an attempt, and return its handle with its time."""
    try:
        connection, handle, until = _kept(attempt, name).pop()
    except IndexError:
        return None
    owner, driver, store = connection._owner, connection._driver, connection._file.session.store
    assert driver is not None, "it has a level"
    if store in attempt.tx.participants or (until is not None and time.monotonic() >= until):
        return None
    with owner._using():
        driver.space.pending.clear()
        if driver.tx is not None:  # it has committed, so what SET has said stays
            driver.settings.update((name, value) for name, value, is_local in driver.tx.settings if not is_local)
        driver._end()
        driver._begin()
    if keyspace := store.pages.keys.name:
        attempt.tx.tx_in(keyspace)
    attempt.tx.enlist(store, RowParticipant(owner, driver, owner.finish_rows, attempt.tx))
    return handle, until


def may_violate_constraint(connection: JoinedDatabase) -> bool:
    """Return whether the rows violate a deferred constraint in their snapshot. Unlike the commit, it takes no locks."""

    def check(tx: RowTransaction) -> bool:
        if tx.space.log and not tx.writes_pages:
            tx.space.move(tx.space.head)
        try:
            check_references(tx)
        except sqlite3.IntegrityError:
            return True
        return False

    return connection._driver is not None and bool(connection._owner.finish_rows(check))


def _request_for(names: list[str], mode: int) -> messages.LockRequest:
    # Keys of rows, because there a transaction that waits does not delay further sharers.
    return messages.LockRequest(keys={messages.row_key("\2promises", name): mode for name in names})


def promise_commit(connection: JoinedDatabase, names: list[str]) -> None:
    """Make `await_commits` with one of these sorted names wait until the transaction has ended."""
    if names and connection._driver is not None:
        connection._owner.finish_rows(lambda tx: tx.has_turn or tx.locks.ask(_request_for(names, messages.SHARE)))


def await_commits(connection: JoinedDatabase, names: list[str]) -> None:
    """Wait for the promised commits. It gives up after a while, because their handlers may wait for this one."""
    if (driver := connection._driver) is None or driver.tx is None or driver.tx.has_turn:
        return

    def wait(tx: RowTransaction) -> None:
        trail_count = len(tx.locks.trail)
        own_s, driver.clock.timeout_s = driver.clock.timeout_s, DEADLOCK_AFTER_S
        driver.clock.start()
        try:
            with contextlib.suppress(Deadlock, LockTimeout, StatementTimeout):
                tx.locks.ask(_request_for(names, messages.LOCK))
        finally:
            driver.clock.timeout_s = own_s
            driver.clock.stop()
        tx.locks.release(trail_count)

    connection._owner.finish_rows(wait)
