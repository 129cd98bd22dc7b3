"""What an operator does to jobs, queues and schedules. The console, the admin and the command line all call these.

Each action raises Refused if it has changed nothing. `job_searches.py` has the search that they share.
"""

import contextlib
import dataclasses
import json
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Final

import msgspec

from quorate.base.common.celery_messages import QUEUE_INFIX, decode_celery_message
from quorate.client import Database
from quorate.kernel.errors import Refused
from quorate.services.queues.lookup import stored_job
from quorate.services.queues.queue import Queue
from quorate.services.queues.schedules import Plan, _read_plan, pause_schedule, resume_schedule
from quorate.services.task_records import Call, note_cancellation

SCHEDULES: Final = "schedule."
WORKFLOWS: Final = "workflow."


async def retry_job(queue: Queue, job_id: int) -> None:
    """Give a dead letter all its attempts again."""
    _require(await queue.retry(job_id), job_id, "a dead letter")


async def run_job_now(queue: Queue, job_id: int) -> None:
    """End the delay of a job."""
    _require(await queue.run_now(job_id), job_id, "delayed")


async def discard_job(queue: Queue, job_id: int) -> None:
    """Remove a dead letter. A task of Django keeps its result."""
    _require(await _maybe_remove(queue, job_id, queue.discard), job_id, "a dead letter")


async def cancel_job(queue: Queue, job_id: int, *, running: bool) -> None:
    """Remove a job that waits, or also one that runs. A task of Django becomes FAILED."""
    if queue.name.startswith(SCHEDULES):
        name = queue.name.removeprefix(SCHEDULES)
        raise Refused(f"the schedule would stop without job {job_id}; pause it, or call db.unschedule({name!r})")
    if queue.name.startswith(WORKFLOWS):
        raise Refused(f"a run would wait forever without job {job_id}; cancel the run instead")
    if QUEUE_INFIX in queue.name:
        await _refuse_part_of_group(queue, job_id)
    was_found = await _maybe_remove(queue, job_id, lambda one: queue.cancel(one, running=running))
    _require(was_found, job_id, "waiting or running" if running else "waiting")


async def set_paused(db: Database, name: str, *, is_paused: bool) -> None:
    """Pause or resume a queue, or the schedule that it belongs to."""
    queue = Queue(db, name)
    if await db.get(queue.key) is None:
        raise Refused(f"there is no queue {name!r}")
    if name.startswith(SCHEDULES):
        has_changed = await (pause_schedule if is_paused else resume_schedule)(db, name.removeprefix(SCHEDULES))
    else:
        has_changed = await (queue.pause if is_paused else queue.resume)()
    if not has_changed:
        raise Refused(f"{name!r} is {'already' if is_paused else 'not'} paused; nothing was changed")


async def plan_of(queue: Queue) -> tuple[Plan, datetime] | None:
    """Return the plan of a schedule's queue, and its next tick. Its job is only an alarm, which rings more often."""
    if not queue.name.startswith(SCHEDULES) or (plan := await _read_plan(queue.db, queue)) is None:
        return None
    now_ms = queue.db.executor.env.clock.wall_ns() // 1_000_000
    return plan, (dataclasses.replace(plan, after_ms=now_ms) if plan.is_new else plan).next_tick()


def _require(was_found: bool, job_id: int, expected: str) -> None:  # noqa: FBT001
    if not was_found:
        raise Refused(f"job {job_id} is not {expected}; nothing was changed")


async def _refuse_part_of_group(queue: Queue, job_id: int) -> None:
    """Celery learns nothing of a removed job. Only `revoke` gives a part of a group an outcome."""
    if (job := await stored_job(queue, job_id)) is None:
        return
    payload = await queue.payloads.load(job.payload, f"the payload of job {job_id}")
    try:
        message = decode_celery_message(payload)
        group_id = json.loads(message.content)["headers"].get("group")
    except ValueError, KeyError:  # it is damaged, and never runs
        return
    if group_id:
        raise Refused(
            f"a group or chord would wait forever without job {job_id}; call app.control.revoke({message.id!r}) instead"
        )


async def _maybe_remove(queue: Queue, job_id: int, remove: Callable[[int], Awaitable[bool]]) -> bool:
    if (job := await stored_job(queue, job_id)) is None:
        return False
    call, payload = None, await queue.payloads.load(job.payload, f"the payload of job {job_id}")
    with contextlib.suppress(ValueError, RecursionError):  # any other job
        call = msgspec.json.decode(payload, type=Call)
    if not await remove(job_id):
        return False
    if call is not None:
        await note_cancellation(queue, call, call.keep_s)
    return True
