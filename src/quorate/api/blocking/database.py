"""The synchronous version of `Client`."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar

from quorate.api.blocking import signatures
from quorate.api.blocking.bridge import BorrowedLoop, Loop, Twin, blocking, direct, finished, wrapped
from quorate.api.blocking.ranges import SyncRangeKeyspace
from quorate.api.blocking.sockets import SocketPool
from quorate.api.blocking.store import SyncKeyspace, SyncLock, SyncTransaction, SyncWatch
from quorate.client import CLOSE_GRACE_S, CONFLICT_COUNT_MAX, Held, RemoteExecutor
from quorate.kernel.errors import Conflict, UsageError
from quorate.kernel.exports import deferred_methods
from quorate.services import (
    Client,
)

if TYPE_CHECKING:
    from quorate.api.blocking.services import SyncServices
else:
    SyncServices = deferred_methods(
        "quorate.api.blocking.services:SyncServices",
        Twin,
        "actor audit barrier cached cells config every expose flags host_actors invalidate leader leadership objects "
        "once once_transaction queue queue_names rate_limit read_lock release serve service signal_with_start start "
        "start_in stream unschedule wide_rows workflow_counts workflow_page workflow_run workflow_runs "
        "workflow_versions workflow_worker write_lock pause_schedule resume_schedule",
    )

T = TypeVar("T")

# Time for workers without threads to leave after the grace time.
_LEAVE_S = 3.0


class SyncDatabase(SyncServices):
    """See `Client`."""

    def __init__(self, context: AbstractAsyncContextManager[Client]) -> None:
        self._loop = Loop()
        self._context = context
        try:
            self._inner = self._loop.run(self._enter())
        except BaseException:
            self._loop.close()
            raise
        self._loop.after_fork = self._resume
        if isinstance(self._inner.executor, RemoteExecutor):
            self._loop.sockets = SocketPool(self._inner.executor)

    def _resume(self) -> None:
        """Keep settings, flags and services current in a child process, because reading them makes no request."""
        if self._inner.after_fork and hasattr(self._inner, "resume"):
            self._loop.call_soon(self._inner.resume)

    async def _enter(self) -> Client:
        return await self._context.__aenter__()

    get = signatures.get(Client.get, direct)
    get_versioned = signatures.get_versioned(Client.get_versioned, direct)
    get_many = signatures.get_many(Client.get_many, direct)
    put = direct(Client.put)
    delete = direct(Client.delete)
    increment = direct(Client.increment)
    execute = direct(Client.execute)
    watch = wrapped(Client.watch, SyncWatch)
    keyspace = wrapped(Client.keyspace, SyncKeyspace)
    ranges = wrapped(Client.ranges, SyncRangeKeyspace)
    lock = wrapped(Client.lock, SyncLock)
    semaphore = wrapped(Client.semaphore, SyncLock)
    transaction = wrapped(Client.transaction, SyncTransaction)

    scan = signatures.scan_items(Client.scan)
    follow = signatures.scan_items(Client.follow)
    stop_workers = blocking(Client.stop_workers)

    def run(
        self,
        body: Callable[[SyncTransaction], T],
        *,
        attempt_count_max: int = CONFLICT_COUNT_MAX,
        while_held: Held | None = None,
    ) -> T:
        """Run a transaction body until it commits without a conflict."""
        contender = self._inner._contender()
        try:
            while True:
                attempt = None
                try:
                    with self.transaction(while_held=while_held) as attempt:
                        return finished(body(attempt))
                except Exception as error:
                    if attempt is None or not (
                        isinstance(error, Conflict) or attempt._inner._maybe_note_conflict(error)
                    ):
                        raise
                    if not contender.may_repeat(attempt._inner, attempt_count_max):
                        raise
                self._loop.run(contender.wait(attempt._inner))
        finally:
            if contender.has_waited:
                self._loop.call_soon(contender.leave)

    def close(self) -> None:
        """Stop the workers. Close all connections, and the node if it is in this process. A second call does nothing.

        If a handler's thread outlasts the grace time, its calls fail, and the rest is done when it has ended.
        """
        if not self._loop.is_closed:
            self._loop.close_after(self._leave(), lambda: bool(self._inner.workers), CLOSE_GRACE_S + _LEAVE_S)

    async def _leave(self) -> None:
        await self._context.__aexit__(None, None, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def run_with_new_client(
    open_client: Callable[[], AbstractAsyncContextManager[Client]], work: Callable[[Client], Coroutine[Any, Any, None]]
) -> None:
    """Run a function with a client of its own. Unlike a call of any other client, this may block on any event loop."""
    with SyncDatabase(open_client()) as db:
        db._loop.run(work(db._inner))


class BorrowedDatabase(SyncDatabase):
    """The synchronous version of a client that is already open."""

    def __init__(self, client: Client, loop: asyncio.AbstractEventLoop) -> None:
        self._loop, self._inner = BorrowedLoop(loop), client

    def __getattr__(self, name: str) -> Any:
        return getattr(Client._blocking_view(self._inner, self._loop.event_loop), name)

    def close(self) -> None:
        """Raise UsageError."""
        raise UsageError("this database belongs to the host of the actor, which closes it")
