"""Finds and retries the jobs of one state by a word.

A queue has no index of words, so these functions read its jobs in order. Each does a part of the work, and
returns where to continue.
"""

import asyncio
import contextlib
from typing import Final, NamedTuple

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import decode_celery_message
from quorate.services.queues.lookup import stored_jobs
from quorate.services.queues.queue import Queue
from quorate.services.task_records import Call

# Jobs in one log entry. More would delay other clients.
_RETRY_COUNT: Final = 200


_decode_call: Final = msgspec.json.Decoder(Call).decode


class RetryPosition(NamedTuple):
    """How far a retry of all dead letters has come."""

    cursor: str | None
    # How many of those at its beginning it has not read. Those that fail again come after them.
    left_count: int


def _searched_text(data: bytes) -> str:
    """Return the name, the id and the arguments of a task, or else the whole payload."""
    with contextlib.suppress(ValueError, RecursionError):
        call = _decode_call(data)
        return f"{call.path} {call.id} {msgspec.json.encode([call.args, call.kwargs]).decode()}"
    with contextlib.suppress(ValueError, RecursionError):
        message = decode_celery_message(data)
        return f"{message.task} {message.id} {message.arguments}"
    return data.decode(errors="replace")


async def _matching(queue: Queue, jobs: list[messages.Found], word: str) -> list[messages.Found]:
    """Return the jobs that have a word in their payload or in their last error, in any case."""
    if not word:
        return jobs
    found = []
    for job in jobs:
        data = await queue.payloads.load(job.payload, f"the payload of job {job.id}")
        if word.casefold() in f"{_searched_text(data)}\0{job.error.decode(errors='replace')}".casefold():
            found.append(job)
    return found


async def find_jobs(
    queue: Queue, state: str, *, word: str, cursor: str | None, count: int, limit_s: float
) -> tuple[list[messages.Found], str | None]:
    """Return up to `count` jobs, and the cursor after them. After `limit_s`, there may be fewer."""
    now = asyncio.get_running_loop().time
    until = now() + limit_s
    found: list[messages.Found] = []
    read_count = count
    while True:
        jobs, following = await stored_jobs(queue, state, read_count, cursor)
        matching = await _matching(queue, jobs, word)
        if len(matching) > count - len(found):  # read them again, for a cursor before the first one that is too many
            read_count = jobs.index(matching[count - len(found)])
            continue
        found += matching
        cursor = following
        size_bytes = sum(messages.size_of(job.payload) for job in found)
        if cursor is None or len(found) == count or size_bytes >= messages.BATCH_BYTES_MAX or now() >= until:
            return found, cursor
        read_count = messages.BATCH_COUNT_MAX
        await asyncio.sleep(0)  # this may be the event loop of a node


async def retry_some(queue: Queue, word: str, position: RetryPosition) -> tuple[int, RetryPosition]:
    """Retry those of the next dead letters that match. Return their number, and the position after them."""
    jobs, cursor = await stored_jobs(queue, "failed", min(position.left_count, _RETRY_COUNT), position.cursor)
    async with queue.db.transaction() as tx:
        for job in await _matching(queue, jobs, word):
            tx.execute("QUORATE.QRETRY", queue.key, "ID", job.id)
    left_count = 0 if cursor is None else position.left_count - len(jobs)
    return sum(tx.replies), RetryPosition(cursor, left_count)
