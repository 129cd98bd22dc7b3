"""Makes an ORM open its connection on the transaction of a handler, with all of its own options and events."""

import contextlib
import contextvars
import weakref
from collections.abc import Iterator
from typing import Final

from quorate.client import Database
from quorate.kernel.errors import Denied, UsageError
from quorate.services import attempts
from quorate.sql.databases.sessions import Runner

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
