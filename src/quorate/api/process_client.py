"""Clients of a real process, which has threads and signals, and may fork."""

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeVar

from quorate.api.lease_keeper import LeaseKeeper
from quorate.client import LocalExecutor, RemoteExecutor, abandon
from quorate.client import binding as forks
from quorate.services import Client

T = TypeVar("T")

_clients: Final["weakref.WeakSet[ProcessClient]"] = weakref.WeakSet()


class ProcessClient(Client):
    """A client that refuses other event loops. After fork(), its connections, locks and workers stay in the parent."""

    def __init__(
        self,
        executor: LocalExecutor | RemoteExecutor,
        keeper: LeaseKeeper,
        on_close: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        super().__init__(executor, on_close)
        self._executor = executor
        self.keeper = self._keeper = keeper
        self.may_handle_sigterm = True
        _clients.add(self)

    def spawn(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Run background work of a service, on the event loop of this client."""
        try:
            self._executor.binding.check()
        except BaseException:
            work.close()
            raise
        return super().spawn(work, name)

    async def close(self) -> None:
        """Stop the workers and end background work. Close all connections, and the node if it is in this process."""
        binding = self._executor.binding
        if binding.loop is not None and binding.loop.is_running():
            binding.check()
        try:
            await super().close()
        finally:
            self._keeper.clear()

    def _blocking_view(self, loop: asyncio.AbstractEventLoop) -> Any:
        """Return the synchronous version of this client, for a function that runs in a thread."""
        from quorate.api.blocking.database import BorrowedDatabase

        return BorrowedDatabase(self, loop)

    def resume(self) -> None:
        """Continue in the running loop after fork(), without waiting for the first request."""
        if not self._executor.binding.refusal:
            self._executor.binding.check()

    def _leave_parent(self) -> None:
        abandon(dict(vars(self)), self._executor.binding.loop)
        self._tasks, self.workers, self.on_closed, self._turns = {}, {}, [], {}
        abandon(list(self.releases))
        self.releases.clear()  # locks share it
        self._keeper.forget()
        self._on_close = None
        self.may_handle_sigterm = True
        self._executor.leave_parent()
        self._executor.binding.on_bound = self._restart

    def _restart(self) -> None:
        if not self.is_closed:
            for restart in list(self.after_fork):
                restart()


def _leave_parent() -> None:
    for client in list(_clients):
        if not client.is_closed:
            client._leave_parent()
    for call in forks.after_fork:
        call()


forks.at_fork.append(_leave_parent)
