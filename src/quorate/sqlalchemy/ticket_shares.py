"""Several sessions of a handler in one transaction of PostgreSQL.

Each session runs its statements below a savepoint of its own, which its commit releases and its rollback undoes.
Savepoints nest, but sessions need not. So when another session continues, the savepoint of the last one is released if
it has only read. If it has written, the others may only read until it has ended.

PostgreSQL says who has written, also through a function: it gives such a savepoint an id, and holds a lock on that.
"""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, cast

from sqlalchemy import Connection
from sqlalchemy.util import await_only

from quorate.kernel.errors import UsageError
from quorate.sqlalchemy.ticket_outbox import run_on

_COUNT_IDS: Final = "SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid' AND pid = pg_backend_pid()"
_TWO_WRITERS: Final = "another session of this handler has changes; commit or roll back those first"


@dataclass
class _Savepoint:
    # None after its commit or rollback. Only the next statement releases it, because usually none follows.
    owner: "SharedConnection | None"
    # The number of ids while it has not written, including that of the transaction.
    id_count: int


class SharedTransaction:
    """The savepoints of the sessions."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._savepoints: list[_Savepoint] = []
        self._has_ended = False
        self._lock: Any = asyncio.Lock() if connection.dialect.is_async else threading.RLock()

    @contextlib.contextmanager
    def turn_of(self, share: "SharedConnection") -> Iterator[None]:
        """Keep the savepoint of a session innermost during a block, also against other tasks and threads."""
        if self._has_ended:
            raise UsageError("this session or connection belongs to a handler that has returned; open another one")
        acquired = self._lock.acquire()
        if self.connection.dialect.is_async:
            await_only(acquired)
        try:
            self._switch_to(share)
            yield
        finally:
            self._lock.release()

    def _switch_to(self, share: "SharedConnection") -> None:
        id_count = 1
        while self._savepoints:
            last = self._savepoints[-1]
            if last.owner is share:
                return
            if last.owner is not None and (count := self._count_ids()) > last.id_count:
                if len(self._savepoints) > 1:
                    raise UsageError(_TWO_WRITERS)
                id_count = count
                break
            run_on(self.connection, "RELEASE SAVEPOINT quorate")
            self._savepoints.pop()
        run_on(self.connection, "SAVEPOINT quorate")
        self._savepoints.append(_Savepoint(share, id_count))

    def _count_ids(self) -> int:
        return int(run_on(self.connection, _COUNT_IDS)[0][0])

    def is_open_for(self, share: "SharedConnection") -> bool:
        """Return whether a session has a savepoint."""
        return any(one.owner is share for one in self._savepoints)

    def finish(self, share: "SharedConnection", *, keeps: bool) -> None:
        """Commit or undo what a session has done."""
        if not self.is_open_for(share) or self.connection.invalidated:
            return
        with self.turn_of(share):
            own = self._savepoints[-1]
            is_refused = keeps and len(self._savepoints) > 1 and self._count_ids() > own.id_count
            if is_refused or not keeps:
                run_on(self.connection, "ROLLBACK TO SAVEPOINT quorate")
            own.owner = None
        if is_refused:
            raise UsageError(_TWO_WRITERS)

    def has_open_changes(self) -> bool:
        """Return whether a session has written without a commit or rollback."""
        return any(one.owner is not None and self._count_ids() > one.id_count for one in self._savepoints)

    def end(self) -> None:
        """Refuse all further statements of the sessions."""
        self._has_ended = True
        self._savepoints.clear()


class SharedConnection:
    """The driver's connection, as one session sees it. Attributes that are set do not reach the driver."""

    def __init__(self, shared: SharedTransaction) -> None:
        self._shared = shared
        self._inner: Any = shared.connection.connection.dbapi_connection

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def cursor(self, *args: object, **options: object) -> Any:
        """Return a cursor."""
        with self._shared.turn_of(self):
            return _SharedCursor(self, self._inner.cursor(*args, **options))

    def commit(self) -> None:
        """Keep the changes for the commit of the handler."""
        self._shared.finish(self, keeps=True)

    def rollback(self) -> None:
        """Undo the changes."""
        self._shared.finish(self, keeps=False)

    def close(self) -> None:
        """Handle a session that SQLAlchemy gives up in a transaction: it was cancelled, or has lost the server."""
        try:
            self.rollback()  # the handler may catch the cancellation, and go on with another session
        except Exception:  # noqa: BLE001  (of any driver)
            self._shared.connection.invalidate()

    terminate = close

    def set_isolation_level(self, _level: object) -> None:
        """Do nothing: a listener refuses any other level than that of the transaction."""


class _SharedCursor(contextlib.AbstractContextManager[Any]):
    def __init__(self, share: SharedConnection, inner: Any) -> None:
        self._share = share
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def __iter__(self) -> Iterator[Any]:
        return cast("Iterator[Any]", iter(self._inner))

    def __exit__(self, *_error: object) -> None:
        self._inner.close()

    def execute(self, *args: object, **options: object) -> Any:
        with self._share._shared.turn_of(self._share):
            return self._inner.execute(*args, **options)

    def executemany(self, *args: object, **options: object) -> Any:
        with self._share._shared.turn_of(self._share):
            return self._inner.executemany(*args, **options)
