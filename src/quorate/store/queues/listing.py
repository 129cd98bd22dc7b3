"""Reads jobs by id, and by state in pages."""

from collections.abc import Callable, Iterator
from itertools import islice

from quorate.store.queues.jobs import JOB_COST, Jobs, Record
from quorate.store.queues.messages import BATCH_BYTES_MAX, BATCH_COUNT_MAX, Found, Page, result_key, size_of
from quorate.store.reply import CommandError, printable


def look_up(queue: Jobs, job_id: int) -> Found | None:
    """Return a job, or the result that it has left, or None."""
    if (job := queue.find(job_id)) is not None:
        return _describe(queue, job)
    result = queue.space.value(result_key(queue.key, job_id), bytes)
    return Found(job_id, "done", result=result) if result else None


def list_jobs(queue: Jobs, state: bytes, cursor: bytes, count_max: int) -> Page:
    """Return jobs of one state from a cursor on. The work is bounded, so a page may be short although more follow."""
    page, size_bytes, visited_count = Page([], b""), 0, 0
    for position, job in islice(_visit(queue, state, cursor), BATCH_COUNT_MAX + 1):
        if len(page.jobs) >= count_max or size_bytes >= BATCH_BYTES_MAX or visited_count >= BATCH_COUNT_MAX:
            page.cursor = position
            break
        visited_count += 1
        if job is not None:
            page.jobs.append(_describe(queue, job))
            size_bytes += size_of(page.jobs[-1].payload)
    queue.space.store.spend(JOB_COST * visited_count)
    return page


def _visit(queue: Jobs, state: bytes, cursor: bytes) -> Iterator[tuple[bytes, Record | None]]:
    """Yield positions with their jobs; None for a job in another state, or one that a later source has too."""
    sources: list[tuple[Callable[[bytes], Iterator[bytes]], Callable[[Record], bool]]]
    if state == b"ready":
        sources = [(queue.indexes[name].items, lambda job: not job.group) for name in ("suspect", "ready")]
        sources += [(queue.groups.waiting.items, lambda _: True)] if queue.header.limiting else []
    elif state == b"blocked":
        sources = [(queue.turns.items, lambda job: job.state == "blocked")] if queue.header.counts["blocked"] else []
    elif state == b"running":
        sources = [(lambda start: _running(queue, start), lambda _: True)]
    elif state in (b"delayed", b"failed"):
        sources = [(queue.indexes[state.decode()].items, lambda _: True)]
    else:
        raise CommandError("ERR", f"a state must be ready, delayed, blocked, running or failed: {printable(state)!r}")
    first, start = (cursor[0], cursor[1:]) if cursor else (0, b"")
    for number, (items, is_wanted) in enumerate(sources[first:], first):
        for item in items(start if number == first else b""):
            job = queue.at(item)
            yield bytes((number,)) + item, job if is_wanted(job) else None


def _running(queue: Jobs, start: bytes) -> Iterator[bytes]:
    """Yield the name of a worker and the id of a job, in order."""
    for worker in sorted(queue.header.seats):
        if worker >= start[:-8]:
            ids = sorted(queue.running.read(worker))
            yield from (worker + one for one in ids if worker > start[:-8] or one >= start[-8:])


def _describe(queue: Jobs, job: Record) -> Found:
    header, store = queue.header, queue.space.store
    now_ms = header.now_ms + max(0, store.log_time.to_elapsed(store.time_ms) - header.wall_ms)
    return Found(
        job.id,
        "ready" if job.state == "suspect" else job.state,
        queue.payload(job),
        job.failure_count + job.loss_count + (job.state == "running"),
        job.error,
        job.given.priority,
        job.group,
        store.date_ms + job.due_ms - now_ms if job.state == "delayed" else None,
    )
