"""What the workers of all services share: waiting through outages, and calling functions of the user."""

import asyncio
import concurrent.futures.thread
import contextvars
import functools
import inspect
import logging
import os
import threading
from collections.abc import Awaitable, Callable
from typing import Any, Final, ParamSpec, TypeVar, cast

from quorate.client import (
    ClosedError,
    Consistency,
    Database,
    Executor,
    Held,
    Transaction,
    enclosing_blocks,
    set_enclosing_blocks,
)
from quorate.kernel.errors import (
    FINAL_CODES,
    DiskFull,
    IndefiniteError,
    NotLeader,
    Overloaded,
    Refused,
    TooLarge,
    Unreachable,
    UsageError,
)
from quorate.services.attempts import latest
from quorate.services.django_connections import like_a_request
from quorate.services.shrinking_pool import ShrinkingPool
from quorate.services.stopping import worker_threads

P = ParamSpec("P")
T = TypeVar("T")

OUTAGES: Final = (IndefiniteError, Unreachable, NotLeader, Overloaded, DiskFull)
"""Errors that end when the cluster recovers. The request may have been applied, so it must be safe to repeat."""
RETRY_S: Final = 0.5

# Other refusals have a code of their own. These cannot: Redis fixes the replies, or scripts in old logs have seen them.
_FINAL_STARTS: Final = (
    *("unknown command", "unknown subcommand", "wrong number of arguments", "syntax error", "Error compiling script"),
    *("scripts are disabled", "transactions cannot be nested"),
)
_UPGRADE_TEXT: Final = "`quorate rollout finalize`"
_UPGRADE_RETRY_S: Final = 2.0

log = logging.getLogger("quorate.services")

_waiting_loop: Final[contextvars.ContextVar[asyncio.AbstractEventLoop | None]] = contextvars.ContextVar(
    "quorate_waiting_loop", default=None
)


def is_final(error: BaseException) -> bool:
    """Return whether an error refuses the request itself, so that running the same handler again cannot help."""
    if isinstance(error, Refused):
        return error.code in FINAL_CODES or str(error).startswith(_FINAL_STARTS)
    return isinstance(error, UsageError | TooLarge) and not isinstance(error, ClosedError)  # the next may be open


class _PatientExecutor:
    """Repeats reads during an outage, and all requests that need the end of an upgrade, until a tenure is lost."""

    def __init__(self, db: Database, held: Held) -> None:
        self._db = db
        self._held = held

    def __getattr__(self, name: str) -> Any:
        return getattr(self._db.executor, name)

    async def read(self, args: list[bytes], consistency: Consistency) -> Any:
        return await self.patiently(self._db.executor.read, args, consistency)

    async def write(self, args: list[bytes]) -> Any:
        return await self._after_upgrade(self._db.executor.write, args)

    async def _after_upgrade(self, request: Callable[..., Awaitable[Any]], *args: object) -> Any:
        is_logged = False
        while True:
            try:
                return await request(*args)
            except Refused as refusal:
                if _UPGRADE_TEXT not in str(refusal) or self._db.is_closed or not self._held.remaining:
                    raise
                if not is_logged:
                    log.warning("a transaction waits: %s", refusal)
                is_logged = True
            await asyncio.sleep(_UPGRADE_RETRY_S)

    async def patiently(self, read: Callable[..., Awaitable[Any]], *args: object) -> Any:
        """Make a read of any kind. The parts of the transaction in ranges call it too."""
        while True:
            try:
                return await self._after_upgrade(read, *args)
            except OUTAGES:
                if self._db.is_closed or not self._held.remaining:
                    raise
            await asyncio.sleep(RETRY_S)


def work_transaction(db: Database, held: Held) -> Transaction:
    """Return the transaction of a job, step or event. An outage is no failure of the work, so its reads wait."""
    tx = db.transaction(while_held=held)
    tx._executor = cast("Executor", _PatientExecutor(db, held))
    tx._handler_lock, tx._may_be_carried = held.name, True
    return tx


def raise_instead_of_exit(error: BaseException | None) -> None:
    """Raise RuntimeError for a SystemExit that would end only the thread of the event loop, and so block all calls."""
    if isinstance(error, SystemExit) and threading.current_thread() is not threading.main_thread():
        raise RuntimeError(f"the handler raised {error!r}") from error


def waiting_loop() -> asyncio.AbstractEventLoop | None:
    """Return the loop that waits for the calling code, if that is a plain function in a thread of `run_function`."""
    return _waiting_loop.get() if asyncio._get_running_loop() is None else None


async def run_function(function: Callable[..., Any], /, *args: object, **options: object) -> Any:
    """Call a function of the user, in a thread if it is not asynchronous. Await its result if that is possible."""
    call = functools.partial(function, *args, **options)
    if inspect.iscoroutinefunction(function):
        try:
            return await call()
        except SystemExit as error:
            raise_instead_of_exit(error)
            raise
    if attempt := latest.get():
        call = functools.partial(attempt.call, call)
    context = contextvars.copy_context()
    context.run(_waiting_loop.set, asyncio.get_running_loop())
    enter = functools.partial(set_enclosing_blocks, enclosing_blocks())
    # In an empty context, so that `ExecutorCalls` does not count the thread a second time.
    loop, pool = asyncio.get_running_loop(), _threads(os.getpid())
    running = contextvars.Context().run(lambda: loop.run_in_executor(pool, context.run, _call, enter, call))
    if attempt:
        attempt.note_wait(running)
    threads = worker_threads.get()
    result = await (running if threads is None else threads.outlast(running))
    return await result if inspect.isawaitable(result) else result


@functools.cache
def _threads(_process_id: int) -> ShrinkingPool:
    """Return the pool of a process. The threads of its parent do not exist after fork()."""
    return ShrinkingPool("handler")


class HandlerThreads(concurrent.futures.ThreadPoolExecutor):
    """A default executor that borrows the threads of handlers. It has this base class only because asyncio asks."""

    def submit(self, work: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> concurrent.futures.Future[T]:
        """Run a function in a thread, whose database connections are renewed around it."""
        return _threads(os.getpid()).submit(like_a_request, functools.partial(work, *args, **options))


def _call(enter: Callable[[], None], function: Callable[[], object]) -> object:
    enter()
    try:
        return like_a_request(function)
    except (StopIteration, SystemExit) as cause:  # the first cannot end a future, and the second would end the loop
        raise RuntimeError(f"the handler raised {cause!r}") from cause
