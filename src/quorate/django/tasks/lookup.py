"""Reads the state of tasks from their queue."""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from quorate.django.tasks.records import (
    KEY_MARK,
    START_STORED_AFTER_S,
    Call,
    Progress,
    progress_key,
    read_progress,
    report_key,
)
from quorate.services import JobInfo, Queue

_START_POLL_COUNT: Final = 10
# Tasks whose requests are in flight together.
_CONCURRENT_COUNT: Final = 100


class TaskState(NamedTuple):
    """The attempts of a task, and its status."""

    progress: Progress
    status: str


async def find_states(queue: Queue, result_ids: Sequence[str]) -> dict[str, TaskState]:
    """Return those of some tasks that the cluster knows."""
    found: dict[str, TaskState] = {}
    for start in range(0, len(result_ids), _CONCURRENT_COUNT):
        page = result_ids[start : start + _CONCURRENT_COUNT]
        states = await asyncio.gather(*(_find_own_or_former(queue, result_id) for result_id in page))
        found |= {result_id: state for result_id, state in zip(page, states, strict=True) if state is not None}
    return found


async def job_of(queue: Queue, result_id: str) -> JobInfo | None:
    """Return the present job of a task. A worker may replace it by a delayed copy between two reads."""
    job_id = await queue.id_of(result_id)
    while job_id is not None:
        if (job := await queue.job(job_id)) is not None:
            return job
        former_id, job_id = job_id, await queue.id_of(result_id)
        if job_id == former_id:  # it has ended
            break
    return None


def former_id_key(queue: Queue, result_id: str) -> bytes:
    """Return the key with the id of the task of release 0.6.0 that has made a call a duplicate; see `keys.py`."""
    return progress_key(queue, result_id) + b"}former"


async def _find_own_or_former(queue: Queue, result_id: str) -> TaskState | None:
    state = await find_state(queue, result_id)
    if state is None and result_id.startswith(KEY_MARK):
        former_id = await queue.db.get(former_id_key(queue, result_id), str)
        if former_id is not None:
            return await find_state(queue, former_id)
    return state


async def find_state(queue: Queue, result_id: str) -> TaskState | None:
    """Return the state of a task, if the cluster knows it."""
    # In this order, because a worker stores the outcome before the job ends.
    job = await job_of(queue, result_id)
    progress = await read_progress(queue, result_id)
    for _ in range(_START_POLL_COUNT if job is not None and job.state == "running" else 0):
        if progress is None:  # a result that is RUNNING should have its start
            await asyncio.sleep(START_STORED_AFTER_S / 5)
            progress = await read_progress(queue, result_id)
    if progress is not None and progress.outcome and (job is None or progress.outcome == "SUCCESSFUL"):
        return TaskState(progress, progress.outcome)
    if job is None:
        return None
    progress = progress or Progress.of(msgspec.convert(job.payload, Call))
    if job.state == "running":
        progress.report = await queue.db.get(report_key(queue, result_id)) or progress.report
        return TaskState(progress, "RUNNING")
    if job.state != "failed":
        return TaskState(progress, "READY")
    if not progress.outcome:  # its workers have died
        progress.add_error("quorate.services.JobFailed", job.error, job.error)
        progress.outcome, progress.finished_at = "FAILED", progress.last_attempted_at
    return TaskState(progress, "FAILED")
