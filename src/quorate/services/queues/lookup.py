"""Finds jobs by id and by state, and waits for their results."""

import asyncio
import contextlib
import hashlib
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, Protocol, get_args

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import Database
from quorate.kernel.errors import QuorateError, Refused, Stopped, UsageError
from quorate.services.objects.payloads import Payloads
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.values import check_integer, check_type, decode

NOT_RETURNED: Final = b"-"
"""Stored in place of the result if a handler has committed `job.tx` itself. It is not valid JSON."""

_LISTED: Final = tuple(state for state in get_args(messages.JobState) if state != "done")
_FOUND: Final[msgspec.msgpack.Decoder[messages.Found | None]] = msgspec.msgpack.Decoder(messages.Found | None)
_PAGES: Final = msgspec.msgpack.Decoder(messages.Page)


class JobFailed(QuorateError):
    """A job has become a dead letter. Only the class name and the text of its last exception are stored."""

    def __init__(self, error_type: str, message: str) -> None:
        super().__init__(error_type, message)
        # "WorkerLost" if the last attempt has ended without an exception.
        self.error_type = error_type
        self.message = message

    def __str__(self) -> str:
        return f"{self.error_type}: {self.message}"


class JobInfo(NamedTuple):
    """A job at one moment. Of a job that is done, only the id and the result are kept."""

    id: int
    # As in `Counts`.
    state: messages.JobState
    payload: Any
    # Including the one that runs.
    attempts: int
    # Of the last attempt that failed; "" if none has.
    error: str
    priority: int
    group: str | None
    # None unless it is delayed.
    due_at: datetime | None
    result: Any


class JobPage(NamedTuple):
    """Some jobs of one state. A job that changes its state between two pages may be missed or repeated."""

    jobs: list[JobInfo]
    # None on the last page.
    cursor: str | None


class StoredQueue(Protocol):
    """What lookups and workers need of a `Queue`."""

    db: Database
    name: str
    keep_results_ms: int
    limits: messages.Declared | None
    policy: messages.Policy
    _is_shared: bool

    @property
    def key(self) -> bytes:
        """The key that names it in commands."""

    @property
    def payloads(self) -> Payloads:
        """The payloads and results that are stored in chunks."""

    async def counts(self) -> "Counts":
        """Return the numbers of jobs and workers."""


def _digest(text: str | None, what: str) -> bytes:
    if text is None:
        return b""
    if not isinstance(text, str) or not text:
        raise UsageError(f"{what} must be None or text that is not empty, got {text!r}")
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=16).hexdigest().encode()


async def _to_info(queue: StoredQueue, found: messages.Found) -> JobInfo:
    payload = await queue.payloads.load(found.payload, f"the payload of job {found.id}")
    result = await queue.payloads.load(found.result, f"the result of job {found.id}")
    return JobInfo(
        found.id,
        found.state,
        decode(payload, Any, "the payload", find_classes=False) if payload else None,
        found.attempt_count,
        found.error.decode(errors="replace"),
        found.priority,
        found.group.decode(errors="replace") or None,
        None if found.due_ms is None else datetime.fromtimestamp(found.due_ms / 1000, UTC),
        None if result in (b"", NOT_RETURNED) else decode(result, Any, "the result", find_classes=False),
    )


async def stored_job(queue: StoredQueue, job_id: int) -> messages.Found | None:
    """Return a job without decoding it."""
    return _FOUND.decode(await queue.db.executor.read([b"QUORATE.QJOB", queue.key, b"%d" % job_id], "linearizable"))


async def find_job(queue: StoredQueue, job_id: int) -> JobInfo | None:
    """See `Queue.job`."""
    found = await stored_job(queue, check_integer(job_id, "the id of a job", 1))
    return None if found is None else await _to_info(queue, found)


async def list_jobs(queue: StoredQueue, state: str, count_max: int, cursor: str | None) -> JobPage:
    """See `Queue.jobs`."""
    jobs, cursor = await stored_jobs(queue, state, count_max, cursor)
    return JobPage([await _to_info(queue, job) for job in jobs], cursor)


async def stored_jobs(
    queue: StoredQueue, state: str, count_max: int, cursor: str | None
) -> tuple[list[messages.Found], str | None]:
    """Return a page of jobs without decoding them, and the cursor of the next one."""
    if state not in _LISTED:
        raise UsageError(f"state must be one of {', '.join(_LISTED)}, got {state!r}")
    try:
        position = bytes.fromhex(cursor or "")
    except (TypeError, ValueError) as cause:
        raise UsageError(f"cursor must be that of an earlier page, got {cursor!r}") from cause
    jobs: list[messages.Found] = []
    while True:
        args = [b"QUORATE.QJOBS", queue.key, state.encode(), position, b"%d" % (count_max - len(jobs))]
        page = _PAGES.decode(await queue.db.executor.read(args, "linearizable"))
        jobs, position = jobs + page.jobs, page.cursor
        is_full = (
            len(jobs) >= count_max or sum(messages.size_of(job.payload) for job in jobs) >= messages.BATCH_BYTES_MAX
        )
        if is_full or not position:
            return jobs, position.hex() or None


async def wait_for_result(queue: StoredQueue, job_id: int, kind: Any, timeout_s: float | None) -> Any:
    """See `Queue.result`."""
    title = f"job {check_integer(job_id, 'the id of a job', 1)} of the queue {queue.name!r}"
    check_type(kind, f"the result of {title}")
    try:
        async with asyncio.timeout(timeout_s):
            found = await _wait_for_end(queue, job_id)
            result = await queue.payloads.load(
                found.result if found else b"", f"the result of {title}", is_patient=True
            )
    except TimeoutError:
        raise TimeoutError(f"{title} has not ended within {timeout_s:g} s; it continues") from None
    if found is None:
        raise Refused(f"{title} has no result: it was cancelled or never put, or `keep_results` is unset or has passed")
    if found.state == "failed":
        error_type, separator, message = (text := found.error.decode(errors="replace")).partition(": ")
        raise JobFailed(error_type, message) if separator else JobFailed("WorkerLost", text)
    if found.result == NOT_RETURNED:
        raise Refused(f"{title} is done, but has no result, because its handler has committed job.tx itself")
    return decode(result, kind, f"the result of {title}", find_subclasses=True)


async def _wait_for_end(queue: StoredQueue, job_id: int) -> messages.Found | None:
    db, key = queue.db, messages.job_key(queue.key, job_id)
    while not db.is_closed:
        with contextlib.suppress(*OUTAGES):
            async with db.watch(key) as changes:
                while (found := await stored_job(queue, job_id)) and found.state not in ("done", "failed"):
                    with db.result_wait():
                        while (await anext(changes)).key != key:  # the key is also the prefix of higher ids
                            pass
                return found
        await asyncio.sleep(RETRY_S)
    raise Stopped(f"the database was closed; job {job_id} of the queue {queue.name!r} continues")


class Counts(NamedTuple):
    """The numbers of jobs by state, and of workers."""

    # Including those that wait for a limit, and due ones that no worker has seen yet.
    ready: int
    # Not due yet, or waiting for a retry.
    delayed: int
    # Behind another job of their turn.
    blocked: int
    running: int
    failed: int
    # Since the queue was first used.
    done: int
    workers: int
