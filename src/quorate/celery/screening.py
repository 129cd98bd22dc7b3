"""Decides whether the jobs of a step reach Celery now.

The checks come in this order:

    its ticket is missing, or its database is down     the job is cancelled, or waits; see `tickets/jobs.py`
    it has a receipt or a start record                 the job has ended, or is a dead letter; see `deliveries.py`
    this worker still runs it, under a lost lease      the delivery ends with that task
    this worker still runs it, for a former consumer   the job waits, and is given back
    a move switches its database, or has done so       the job waits, and is given back; see `tickets/fences.py`
    this worker does not know its task                 a delayed copy waits for the workers of a new release
    this worker lacks the database of its ticket       the same, for a worker that has it
    it is revoked                                      Celery gets it as revoked; see `revocations.py`
    it was put without the delay of its `eta`          a delayed copy waits in the cluster

The last six apply only to the consumer of a worker's tasks.
"""

import asyncio
import functools
import json
import logging
from collections.abc import Callable, Container
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import decode_celery_message
from quorate.celery import headers
from quorate.celery.deliveries import FINISHED, STARTED, Delivery, Ending
from quorate.celery.revocations import Revocations, revocable_of
from quorate.celery.unknown_tasks import report_task
from quorate.kernel.errors import Fenced, QuorateError
from quorate.services import OUTAGES, RETRY_S, postponement, stored_job, tickets

log = logging.getLogger("quorate.celery")

_LOST: Final = "WorkerLostError: its worker was lost after the task had started, and the task runs at most once"
_FOREIGN: Final = (
    "SourceError: it was published with a database that no worker of its queue has; compare their settings, or set "
    'the transport option "shared" in a service that should run the tasks of another'
)


class TaskRules(NamedTuple):
    """What a worker of Celery tells the consumer of its tasks."""

    revocations: Revocations
    is_known: Callable[[str], bool]
    unknown_wait_s: float
    pool_size: int
    # See `TransportOptions`.
    is_shared: bool = False
    # See `survivors.py`.
    survivors: Container[str] = ()


class Refusal(NamedTuple):
    """Why a delivery does not reach Celery."""

    ending: Ending
    error: str = ""
    # For how long the job stays with this consumer before it is given back.
    wait_s: float = 0
    # Whether another worker should get its copy.
    is_for_others: bool = False
    # The earlier delivery that decides its ending instead.
    former: Delivery | None = None


_DURING_OUTAGE: Final = Refusal(Ending.UNTOUCHED, wait_s=RETRY_S)
_BEHIND_SURVIVOR: Final = Refusal(Ending.UNTOUCHED, wait_s=1.0)


async def screen(
    jobs: dict[Delivery, messages.Delivery], rules: TaskRules | None, refuse: Callable[[Delivery, Refusal], None]
) -> None:
    """Read and check the deliveries of one step. Call `refuse` for each one whose task must not run now."""
    passed = dict.fromkeys(jobs)

    async def apply(check: Callable[[Delivery], Any], delivery: Delivery) -> None:
        try:
            refusal = await check(delivery)
        except (Fenced, *OUTAGES):
            refusal = _DURING_OUTAGE
        except QuorateError as error:
            refusal = Refusal(Ending.DEAD_LETTER, f"{type(error).__name__}: {error}")
        if refusal is not None:
            del passed[delivery]
            refuse(delivery, refusal)

    survivors = () if rules is None else rules.survivors
    await asyncio.gather(*(apply(functools.partial(_check_job, job, survivors), held) for held, job in jobs.items()))
    if rules is None:
        return
    contents = {delivery: headers.read_content(delivery.message.content) for delivery in passed}
    try:
        found = await rules.revocations.find([revocable_of(held.message.id, contents[held]) for held in contents])
    except QuorateError as error:
        if not isinstance(error, OUTAGES):
            log.warning("tasks wait, because their revocations cannot be read: %s", error)
        for delivery in contents:
            refuse(delivery, _DURING_OUTAGE)
        return
    for (delivery, content), revocation_keys in zip(contents.items(), found, strict=True):
        delivery.is_revoked = bool(revocation_keys)
        await apply(functools.partial(_check_task, jobs[delivery], content, rules), delivery)


async def _check_job(job: messages.Delivery, survivors: Container[str], delivery: Delivery) -> Refusal | None:
    """Read the message of a delivery, and look at its ticket and its start record."""
    tenure = delivery.tenure
    queue = tenure.seat.queue
    try:
        delivery.message = decode_celery_message(await queue.payloads.load(job.payload, "the message", is_patient=True))
    except msgspec.DecodeError as error:
        return Refusal(Ending.DEAD_LETTER, f"BadPayload: this release cannot read the message: {error}")
    if tickets.marks.read_label(job.traceparent).ticket_id:
        # The process that runs the task has a duty of its own for `exactly_once`.
        attempt = tickets.jobs.JobAttempt(delivery.is_first, is_over=lambda: False, has_used_tx=lambda: False)
        delivery.ticket = tenure.tickets.ticket_for(job, attempt)
    ticket = delivery.ticket
    if ticket is not None and not await tenure.tickets.admit(ticket, job):
        return Refusal(Ending.UNTOUCHED, wait_s=ticket.wait_s)
    record = None if delivery.is_first else await queue.db.get(delivery.record_key)
    delivery.may_have_record = record is not None
    # The receipt of an exactly-once task is not empty. Such a task is delivered, because its chain must continue.
    if record == FINISHED or (ticket is not None and ticket.duty.is_done and not ticket.duty.result):
        return Refusal(Ending.DONE)
    if (former := tenure.former.get(delivery.message.key)) is not None:
        return Refusal(Ending.UNTOUCHED, former=former)
    if delivery.message.key in survivors:
        return _BEHIND_SURVIVOR
    if record == STARTED:
        log.warning("%s[%s] is a dead letter: %s", delivery.message.task, delivery.message.id, _LOST)
        return Refusal(Ending.DEAD_LETTER, _LOST)
    return None


async def _check_task(
    job: messages.Delivery, content: dict[str, Any], rules: TaskRules, delivery: Delivery
) -> Refusal | None:
    """Hold a job during a switch. Replace it by a delayed copy if its task is for another worker, or is not due."""
    if wait_s := await tickets.gates.wait_s_for_moves(delivery.tenure.seat.queue.db):
        return Refusal(Ending.UNTOUCHED, wait_s=wait_s)
    task = delivery.message.task
    now = delivery.tenure.seat.queue.db.executor.env.clock.wall_ns() / 1e9
    properties = content["properties"]
    if properties.get(headers.WAS_DELIVERED):
        delivery.is_first = False
    if not task or not content["headers"]:
        return None
    early_s = headers.due_at_of(content) - now
    is_known = rules.is_known(task)
    if headers.needs_delay_mark(content) and early_s > headers.EARLY_S_MAX and not (is_known and delivery.is_revoked):
        return await _postpone(delivery, job, headers.with_properties(content, {headers.IS_DELAYED: True}), early_s)
    since = properties.get(headers.UNKNOWN_SINCE, now)
    left_s = since + rules.unknown_wait_s - now
    is_foreign = delivery.ticket is not None and delivery.ticket.is_foreign and not rules.is_shared
    if not is_known or headers.UNKNOWN_SINCE in properties:
        await report_task(delivery.tenure.seat, task, is_known=is_known)
    if is_foreign and left_s <= 0:
        return Refusal(Ending.DEAD_LETTER, _FOREIGN)
    if (is_known and not is_foreign) or left_s <= 0:
        return None
    if not is_known:
        _report_unknown(task, rules.unknown_wait_s)
    marks = {headers.UNKNOWN_SINCE: since, headers.WAS_DELIVERED: not delivery.is_first}
    delay_s = min(postponement.delay_s_of_unknown(now - since), left_s)
    refusal = await _postpone(delivery, job, headers.with_properties(content, marks), delay_s)
    return refusal._replace(is_for_others=True)


@functools.lru_cache(1024)
def _report_unknown(task: str, wait_s: float) -> None:
    log.warning("this worker lacks the task %r; it is left to other workers for %g s, and then fails", task, wait_s)


async def _postpone(delivery: Delivery, job: messages.Delivery, content: dict[str, Any], delay_s: float) -> Refusal:
    """The copy keeps the key, the ticket and the priority. The queue ignores the later ending of this delivery."""
    seat = delivery.tenure.seat
    queue = seat.queue
    if (stored := await stored_job(queue, job.id)) is not None:
        payload = msgspec.json.encode(msgspec.structs.replace(delivery.message, content=json.dumps(content)))
        key = delivery.message.key.encode()
        copy = messages.NewJob(payload, round(delay_s * 1000), key, b"", stored.priority, job.traceparent)
        acknowledgement = (b"QUORATE.QACK", queue.key, seat.name, job.id, delivery.step)
        try:
            async with queue.db.transaction(while_held=seat.held) as tx:
                postponement.replace_job(tx, queue, acknowledgement, copy)
        except QuorateError:  # also a full queue or disk, which must not make it a dead letter
            return _DURING_OUTAGE
    return Refusal(Ending.UNTOUCHED)
