"""How workers stop: they start nothing new, let running work end within a grace time, and then interrupt it.

A thread cannot be interrupted. Its work must not be handed on or undone while it runs, so the task that waits for it
defers its cancellation, and the worker keeps its lease until the thread has ended.

A stop that the cluster does not answer still uses no attempt if the cluster has had an election since, or if the client
reaches it again within the lease. The cluster cannot tell such a stop from a crash during an election, so it forgives
both, up to three times in a day for one job or run. The interrupted steps of a run resume together.
"""

import asyncio
import contextvars
import logging
import os
import signal
from abc import ABC, abstractmethod
from typing import Any, Final, TypeVar

from quorate.client import CLOSE_GRACE_S, Database
from quorate.services.attempts import OVERSEER, Overseer
from quorate.services.error_reports import program_scope
from quorate.services.sigterm import DelayedSigterm, repeat_sigterm
from quorate.services.values import Span, to_seconds

log = logging.getLogger("quorate.workers")

T = TypeVar("T")

INTERRUPT: Final = "the worker stops"
"""The message of the cancellation at the end of the grace time. Work in a thread ignores it, and its result counts."""
LEAVE_S_MAX: Final = 2.0
"""Time for interrupted work to clean up or make progress, and for a worker to report that it leaves."""


class Threads:
    """The threads in which one worker runs functions of the user."""

    def __init__(self, overseer: Overseer | None = None) -> None:
        self.overseer = overseer
        # That of the code which has started the worker. The worker's tasks begin with an empty context.
        self.error_scope: Any = None
        self._running: dict[asyncio.Future[Any], None] = {}

    def __len__(self) -> int:
        return len(self._running)

    def add(self, call: asyncio.Future[Any]) -> None:
        """Count a call until it has ended."""
        self._running[call] = None
        call.add_done_callback(self._running.pop)

    async def outlast(self, call: asyncio.Future[T]) -> T:
        """Return the result of a call in a thread. A cancellation takes effect only when the call has ended."""
        self.add(call)
        cancellation = None
        while not call.done():
            try:
                await asyncio.wait([call])
            except asyncio.CancelledError as cause:
                if cause.args != (INTERRUPT,):
                    cancellation = cause
                elif task := asyncio.current_task():
                    task.uncancel()
        if cancellation is not None:
            call.exception()  # so that asyncio does not log it
            raise cancellation
        return call.result()

    async def join(self) -> None:
        """Wait until no thread runs."""
        while self._running:
            await asyncio.wait(list(self._running))


worker_threads: Final[contextvars.ContextVar[Threads | None]] = contextvars.ContextVar("threads", default=None)
"""Set in the tasks of a worker."""


class Stoppable(ABC):
    """Background work that ends with `stop`, when its database is closed, and before SIGTERM ends the process."""

    def __init__(self, db: Database, title: str) -> None:
        self.title = title
        self.threads = Threads(db.extensions.get(OVERSEER))
        self.threads.error_scope = program_scope()
        self.db = db
        self._ending: asyncio.Task[None] | None = None
        self._has_progressed = False
        db.workers[self._finish] = None
        stop_on_sigterm(db, asyncio.get_running_loop())

    @abstractmethod
    def _start_nothing_new(self) -> list[asyncio.Task[None]]:
        """Return the tasks that end when the running work has ended."""

    @abstractmethod
    def _interrupt(self) -> None:
        """Cancel the running work."""

    def _note_progress(self) -> None:
        """Give interrupted work more time, because the cluster has answered one of its last requests."""
        self._has_progressed = True

    async def stop(self, grace: Span = 30) -> None:
        """Start nothing new, and wait for the running work. After `grace`, cancel it and leave it to other workers.

        Work in a thread continues in the background, and no other worker gets it meanwhile.
        """
        grace_s = to_seconds(grace, "grace")
        if self._finish not in self.db.workers:  # it has ended, or runs in the parent of this process
            return
        tasks = self._start_nothing_new()
        try:
            await asyncio.wait(tasks, timeout=grace_s)
        finally:
            if self._ending is None:
                self._interrupt()
                self._ending = asyncio.create_task(self._end(tasks), name=f"stop {self.title}")
        if self.threads:
            log.warning("%s stops when its %d threads have ended", self.title, len(self.threads))
        else:
            await asyncio.wait([self._ending])

    async def _end(self, tasks: list[asyncio.Task[None]]) -> None:
        try:
            while True:
                await self.threads.join()
                self._has_progressed = False
                await asyncio.wait(tasks, timeout=LEAVE_S_MAX)
                if not (self._has_progressed or self.threads):  # cancelled work may start a thread while it cleans up
                    break
        finally:
            for task in tasks:
                task.cancel()
        await asyncio.wait(tasks)
        self.db.workers.pop(self._finish, None)

    async def _finish(self, grace_s: float) -> None:
        await self.stop(grace_s)
        assert self._ending is not None, "`stop` has begun the end"
        await asyncio.wait([self._ending])


def stop_on_sigterm(db: Database, loop: asyncio.AbstractEventLoop) -> None:
    """Stop the workers of a database before SIGTERM ends the process. A second SIGTERM does not wait.

    It does nothing outside of the main thread, and in a program that handles the signal and so can close the database.
    """
    current = signal.getsignal(signal.SIGTERM)
    if not db.may_handle_sigterm or not (current is signal.SIG_DFL or isinstance(current, DelayedSigterm)):
        return
    process_id, stopping = os.getpid(), []

    def begin() -> None:
        task = loop.create_task(db.stop_workers(CLOSE_GRACE_S), name="stop workers")
        task.add_done_callback(lambda _: repeat_sigterm())
        stopping.append(task)

    def delay() -> bool:
        if stopping or not db.workers or loop.is_closed() or os.getpid() != process_id:
            return False
        loop.call_soon_threadsafe(begin)
        return True

    handler = DelayedSigterm(delay)
    is_installed = signal.getsignal(signal.SIGTERM) is handler
    if is_installed:
        db.may_handle_sigterm = False
        db.on_closed.append(handler.remove)
