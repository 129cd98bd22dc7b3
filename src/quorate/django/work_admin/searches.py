"""Finds and retries the jobs of one state by a word.

A queue has no index of names, so these functions read its jobs in order. Each does a part of the work, and
returns where to continue.
"""

import time
from typing import Final, NamedTuple

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import decode_celery_message
from quorate.services import Queue, stored_jobs

# Jobs in one log entry. More would delay other clients.
_RETRY_COUNT: Final = 200


class _Named(msgspec.Struct):
    """Enough fields of a `Call` to recognize one."""

    path: str
    enqueued_at: float


_decode_named: Final = msgspec.json.Decoder(_Named).decode


class RetryPosition(NamedTuple):
    """How far a retry of all dead letters has come."""

    cursor: str | None
    # How many of those at its beginning it has not read. Those that fail again come after them.
    left_count: int


def _searched_text(data: bytes) -> str:
    """Return the name and the id of a task of Celery, or else the whole payload."""
    try:
        message = decode_celery_message(data)
    except msgspec.DecodeError:
        return data.decode(errors="replace")
    return f"{message.task} {message.id}"


async def _matching(queue: Queue, jobs: list[messages.Found], word: str) -> list[messages.Found]:
    """Return the tasks with a word in their path, and the other jobs with it in their payload."""
    if not word:
        return jobs
    found = []
    for job in jobs:
        data = await queue.payloads.load(job.payload, f"the payload of job {job.id}")
        try:
            text = _decode_named(data).path
        except msgspec.DecodeError:
            text = _searched_text(data)
        if word.casefold() in text.casefold():
            found.append(job)
    return found


async def find_jobs(
    queue: Queue, state: str, *, word: str, cursor: str | None, count: int, until: float
) -> tuple[list[messages.Found], str | None]:
    """Return up to `count` jobs, and the cursor after them. `until` is a time of `time.monotonic`."""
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
        if cursor is None or len(found) == count or size_bytes >= messages.BATCH_BYTES_MAX or time.monotonic() >= until:
            return found, cursor
        read_count = messages.BATCH_COUNT_MAX


async def retry_some(queue: Queue, word: str, position: RetryPosition) -> tuple[int, RetryPosition]:
    """Retry those of the next dead letters that match. Return their number, and the position after them."""
    jobs, cursor = await stored_jobs(queue, "failed", min(position.left_count, _RETRY_COUNT), position.cursor)
    async with queue.db.transaction() as tx:
        for job in await _matching(queue, jobs, word):
            tx.execute("QUORATE.QRETRY", queue.key, "ID", job.id)
    left_count = 0 if cursor is None else position.left_count - len(jobs)
    return sum(tx.replies), RetryPosition(cursor, left_count)
