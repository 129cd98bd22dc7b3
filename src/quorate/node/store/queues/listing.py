"""Reads jobs by id, by state in pages, and their numbers.

Only a write admits a delayed job that is due, and none comes while the workers are busy or gone. So from format 3,
readers see such a job as ready. As with an expired key, log time decides, and the wall clock only asks for an entry.
"""

from collections.abc import Callable, Iterator
from itertools import islice, takewhile

from quorate.base.common.queue_messages import BATCH_BYTES_MAX, BATCH_COUNT_MAX, Found, Page, result_key, size_of
from quorate.base.common.reply import CommandError, NeedsLogError, printable
from quorate.node.store.queues.jobs import JOB_COST, Jobs, Record, due_end


def count_jobs(queue: Jobs, time_ms: int) -> dict[str, int]:
    """Return the numbers of jobs by state at a log time, and the number of workers."""
    header = queue.header
    counts = {str(state): count for state, count in header.counts.items()}
    counts["ready"] += counts.pop("suspect")
    if counts["delayed"] and queue.space.store.format >= 3:
        due_count = queue.indexes["delayed"].count_below(_due_end(queue, time_ms), counts["delayed"])
        counts["ready"] += due_count
        counts["delayed"] -= due_count
    return {**counts, "done": header.done_count, "workers": len(header.seats)}


def check_log_time(queue: Jobs, item: bytes = b"") -> None:
    """Raise NeedsLogError if only the wall clock says that a delayed job is due: the one with this item, or any."""
    store = queue.space.store
    if store.horizon_ms > store.time_ms and queue.header.counts["delayed"] and store.format >= 3:
        end = _due_end(queue, store.time_ms)
        if end <= (item or next(queue.indexes["delayed"].items(end), b"")) < _due_end(queue, store.horizon_ms):
            raise NeedsLogError


def _clock_at(queue: Jobs, time_ms: int) -> int:
    header = queue.header
    return header.now_ms + max(0, queue.space.store.log_time.to_elapsed(time_ms) - header.wall_ms)


def _due_end(queue: Jobs, time_ms: int) -> bytes:
    # The next write may find that some jobs have not waited for a jump of the clock, so it does not count yet.
    _, before_ms, after_ms = queue.space.store.log_time.confirmed
    jump_ms = after_ms - before_ms if queue.header.wall_ms <= before_ms else 0
    return due_end(max(queue.header.now_ms, _clock_at(queue, time_ms) - jump_ms))


def look_up(queue: Jobs, job_id: int) -> Found | None:
    """Return a job, or the result that it has left, or None."""
    if (job := queue.find(job_id)) is not None:
        if job.state == "delayed":
            check_log_time(queue, job.item)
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
    delayed, end = queue.indexes["delayed"], _due_end(queue, queue.space.store.time_ms)
    if state in (b"ready", b"delayed"):
        check_log_time(queue)
    if state == b"ready":
        sources = [(queue.indexes[name].items, lambda job: not job.group) for name in ("suspect", "ready")]
        sources += [(lambda start: takewhile(end.__gt__, delayed.items(start)), lambda _: True)]
        sources += [(queue.groups.waiting.items, lambda _: True)] if queue.header.limiting else []
    elif state == b"blocked":
        sources = [(queue.turns.items, lambda job: job.state == "blocked")] if queue.header.counts["blocked"] else []
    elif state == b"running":
        sources = [(lambda start: _running(queue, start), lambda _: True)]
    elif state == b"delayed":
        sources = [(lambda start: delayed.items(max(start, end)), lambda _: True)]
    elif state == b"failed":
        sources = [(queue.indexes["failed"].items, lambda _: True)]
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
    store, state = queue.space.store, job.state
    if state == "suspect" or (state == "delayed" and job.item < _due_end(queue, store.time_ms)):
        state = "ready"
    return Found(
        job.id,
        state,
        queue.payload(job),
        job.failure_count + job.loss_count + (job.state == "running"),
        job.error,
        job.given.priority,
        job.group,
        store.date_ms + job.due_ms - _clock_at(queue, store.time_ms) if state == "delayed" else None,
    )
