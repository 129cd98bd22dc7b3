"""The running attempt of a job, step or event, as an ORM and the process of `quorate worker` see it."""

import asyncio
import contextlib
import contextvars
import inspect
import math
import os
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeVar

from quorate.client import Held, Transaction, fork_count

T = TypeVar("T")

OVERSEER: Final = "overseer"
"""The key of an `Overseer` in `Database.extensions`."""


class Overseer(Protocol):
    """Ends its process when an attempt hangs, or after some number of them."""

    @property
    def left_count(self) -> int:
        """How many more may begin."""

    def on_begin(self, attempt: "WorkAttempt") -> None:
        """Follow an attempt."""

    def on_end(self, attempt: "WorkAttempt") -> None:
        """Forget an attempt."""

    def on_run(self, attempt: "WorkAttempt | None") -> None:
        """Note the attempt whose code the calling thread runs from now on."""


class WorkAttempt:
    """One call of a function of the user. Times are those of the event loop."""

    ends_at = cancelled_at = math.inf
    # Where it hung, to be appended to its error. An overseer sets it before it cancels `waits`.
    hang = ""
    # Of a job or a step: the key for its error in case it freezes the process, and the lease of its work.
    hang_key = b""
    held: Held | None = None
    is_open = False
    overseer: Overseer | None = None
    coroutine: "DroppableCoroutine | None" = None

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Any) -> None:
        self.loop = loop
        # Has the transaction as `tx`. None after the commit.
        self.work = work
        self.thread_ids: dict[int, None] = {}
        # The futures with which it waits for its threads.
        self.waits: dict[asyncio.Future[Any], None] = {}
        self.fork_count = fork_count()

    def call(self, function: Callable[..., T], *args: object) -> T:
        """Call a function, and count the calling thread as one of the attempt meanwhile."""
        self.thread_ids[own := threading.get_ident()] = None
        try:
            with ForkBoundary():
                return self.run_overseen(function, *args)
        finally:
            self.thread_ids.pop(own, None)

    def run_overseen(self, function: Callable[..., T], *args: object) -> T:
        """Call a function, and take the blame if it freezes the process."""
        if self.overseer is None or not (self.hang_key and self.is_open):
            return function(*args)
        self.overseer.on_run(self)
        try:
            return function(*args)
        finally:
            self.overseer.on_run(None)

    def droppable(self, call: Awaitable[T]) -> Awaitable[T]:
        """Return the call of its function in a form that an overseer can give up."""
        if self.overseer is None or not asyncio.iscoroutine(call):
            return call
        self.coroutine = DroppableCoroutine(call, self.run_overseen)
        return self.coroutine

    def note_wait(self, future: asyncio.Future[Any]) -> None:
        """Keep a future in `waits` until it is done."""
        self.waits[future] = None
        future.add_done_callback(self.waits.pop)

    def note_cancellation(self) -> None:
        """Begin the time within which it has to end."""
        self.cancelled_at = min(self.cancelled_at, self.loop.time())

    @property
    def tx(self) -> Transaction:
        """The transaction that commits with the acknowledgement."""
        tx: Transaction = getattr(self.work.tx, "_inner", self.work.tx)
        return tx


class DroppableCoroutine:
    """Behaves like a coroutine, but can leave one that catches every cancellation."""

    def __init__(self, inner: Any, run: Callable[..., Any]) -> None:
        self._run = run
        self._inner, self._task, self._is_dropped = inner, asyncio.current_task(), False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def __await__(self) -> Any:
        return self

    def __next__(self) -> Any:
        return self._run(self._inner.send, None)

    def throw(self, *error: Any) -> Any:
        """Raise an error in the coroutine; after `drop`, in its caller."""
        if not (self._is_dropped and self._task):
            return self._run(self._inner.throw, *error)
        self._task.uncancel()  # so that it counts as the cancellation that was ignored
        raise asyncio.CancelledError

    def drop(self) -> None:
        """Never continue the coroutine, and cancel its caller."""
        if self._task and inspect.getcoroutinestate(self._inner) != inspect.CORO_CLOSED:
            _dropped.append(self._inner)
            self._is_dropped = self._task.cancel()


_dropped: Final[list[object]] = []  # the garbage collector would continue them, with GeneratorExit


class ForkBoundary:
    """A block whose end ends a child of fork(), as the end of a program would. It must not continue as the worker."""

    def __enter__(self) -> None:
        self._fork_count = fork_count()

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if self._fork_count == fork_count():
            return
        status = error.code if isinstance(error, SystemExit) else error
        with contextlib.suppress(Exception):
            if not isinstance(status, int | None):
                traceback.print_exception(error)
            sys.stdout.flush()
        os._exit(status if isinstance(status, int) else int(status is not None))


latest: Final[contextvars.ContextVar[WorkAttempt | None]] = contextvars.ContextVar("attempt", default=None)
"""Set in a handler and in all that it starts, also after its end."""


def uncommitted() -> WorkAttempt | None:
    """Return the attempt of the calling code, if rows can join its transaction."""
    attempt = latest.get()
    if attempt is None or attempt.work is None or attempt.fork_count != fork_count():
        return None
    return attempt if attempt.is_open or threading.get_ident() in attempt.thread_ids else None
