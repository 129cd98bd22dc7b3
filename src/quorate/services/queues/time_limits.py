"""Runs the handler of a job within its time limit."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from quorate.kernel import SECOND
from quorate.services.executor_calls import ExecutorCalls
from quorate.services.queues.job import Job
from quorate.services.queues.lookup import StoredQueue
from quorate.services.tickets.duties import with_rows

log = logging.getLogger("quorate.queues")


async def call_in_time(
    queue: StoredQueue,
    handler: Callable[[Job[Any]], Awaitable[object]],
    job: Job[Any],
    calls: ExecutorCalls,
    timeout_s: float | None,
) -> object:
    """Return the result of a handler. The end is delayed until its threads have ended."""
    if timeout_s is None:
        async with calls:
            return await with_rows(handler(job))
    now = queue.db.executor.env.clock.now
    ends_at = now() / SECOND + timeout_s
    job._remaining = lambda: max(0.0, ends_at - now() / SECOND)
    notice = "job %d in %r has exceeded its timeout, but still runs; it is not repeated until it has ended"

    def on_overdue() -> None:
        log.warning(notice, job.id, queue.name)
        job.tx.leave()  # it will not be applied, so SQL writers must not wait for it

    warning = asyncio.get_running_loop().call_later(timeout_s + 1, on_overdue)
    too_late = f"the job took longer than its timeout of {timeout_s:g} s"
    try:
        async with asyncio.timeout(timeout_s) as limit, calls:
            result = await with_rows(calls.droppable(handler(job)))
    except TimeoutError as cause:
        if limit.expired():
            raise TimeoutError(too_late + calls.hang) from cause
        raise
    finally:
        warning.cancel()
    if limit.expired():  # the handler has caught the cancellation
        raise TimeoutError(too_late + calls.hang)
    return result
