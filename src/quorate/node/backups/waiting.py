"""Calls that wait for a repository or for PostgreSQL. None runs on the event loop, where it would delay the archive."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any, Final, TypeVar, TypeVarTuple

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

_ANSWER_S_MAX: Final = 300


class _NewThreads(Executor):
    """In a pool, a base backup, a prune and some stalled requests could leave no thread for the archive.

    The process does not wait for these threads at its end. A repository is safe against a kill at any time.
    """

    def submit(self, work: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()

        def run() -> None:
            try:
                result.set_result(work(*arguments, **options))
            except BaseException as error:  # noqa: BLE001  (the waiting task gets it)
                result.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return result


async def in_thread(work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Return the result of a call, however long it takes. The call goes on if this task is cancelled."""
    return await asyncio.get_running_loop().run_in_executor(_NewThreads(), work, *arguments)


async def answer_of(work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Like `in_thread`, for a few requests. Raise OSError if they hang, as in a network file system."""
    limit = asyncio.timeout(_ANSWER_S_MAX)
    try:
        async with limit:
            return await in_thread(work, *arguments)
    except TimeoutError:
        if limit.expired():
            raise OSError(f"the repository has not answered for {_ANSWER_S_MAX} s") from None
        raise
