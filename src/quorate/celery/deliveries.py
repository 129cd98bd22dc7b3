"""A message that a consumer holds, and the record that keeps a task from running twice.

Celery acknowledges most tasks when they start, so that they run at most once. But the task does not wait for that
acknowledgement, and its end is never reported. So here the job stays with its worker until the task has ended, and the
process that runs the task first waits for a *start record*, under the lease of the worker. A job that returns with
such a record becomes a dead letter. A job that returns without one was only prefetched, and runs.
"""

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import CeleryMessage
from quorate.client import Database, Held
from quorate.services import Seat, tickets

STARTED: Final = b"started"
FINISHED: Final = b"finished"
"""Replaces a start record, or stands alone, if a task has succeeded after its worker had lost the lease."""


class Ending(enum.Enum):
    """What becomes of a job. The values are the verdicts of its queue."""

    DONE = "done"
    DEAD_LETTER = "dropped"
    # It counts as an attempt, so a job that keeps returning waits longer each time.
    REQUEUED = "failed"
    UNTOUCHED = "conflict"


class DeliveryState(enum.Enum):
    """States follow each other in this order."""

    # It has a place in the prefetch window.
    PREFETCHED = enum.auto()
    # It has given up that place, but its job still belongs to this consumer.
    RELEASED = enum.auto()
    SETTLED = enum.auto()


class StartPermit(NamedTuple):
    """What any process needs to record the start of a task."""

    queue_key: bytes
    worker: bytes
    epoch: int
    job_id: int
    step: int
    message_key: str


@dataclass(eq=False, slots=True)
class Tenure:
    """One lease on one queue."""

    seat: Seat
    tickets: tickets.ShiftTickets
    # In seconds since 1970; 0 if the queue was never restored. A restore ends each tenure.
    restored_at: float
    # The deliveries of the feed's earlier tenures whose tasks may still run, by the keys of their messages.
    former: dict[str, "Delivery"]
    # The jobs that the queue counts as running here, by id.
    deliveries: dict[int, "Delivery"] = field(default_factory=dict)
    # Those that are settled. They are sent with every step until one is answered.
    reports: list["Delivery"] = field(default_factory=list)
    # Those that Celery has prefetched, and that have not asked for their start.
    unstarted: dict["Delivery", None] = field(default_factory=dict)
    # Those whose start records the next step writes, each with what learns whether it has.
    starts: dict["Delivery", Callable[[bool], None]] = field(default_factory=dict)


@dataclass(eq=False, slots=True)
class Delivery:
    """One delivery of a job. Only the event loop of its consumer changes it."""

    # As Celery calls it.
    queue: str
    tenure: Tenure
    job_id: int
    step: int
    # Whether no consumer has had this job before.
    is_first: bool
    message: CeleryMessage = field(default=CeleryMessage("", "", "", "", ""))
    state: DeliveryState = DeliveryState.PREFETCHED
    # None unless it has come from a ticket.
    ticket: tickets.jobs.JobTicket | None = None
    is_revoked: bool = False
    is_cancelled: bool = False
    may_have_record: bool = False
    ending: Ending = Ending.UNTOUCHED
    error: str = ""
    # Later deliveries of its job to the same feed. They do not run, but end with this one.
    heirs: list["Delivery"] = field(default_factory=list)

    @property
    def is_current(self) -> bool:
        """Whether its task should still start."""
        return self.tenure.seat.held.remaining > 0 and not self.is_cancelled

    @property
    def permit(self) -> StartPermit:
        """See `record_start`."""
        seat = self.tenure.seat
        return StartPermit(seat.queue.key, seat.name, seat.held.fencing_token, self.job_id, self.step, self.message.key)

    @property
    def record_key(self) -> bytes:
        """The key of its start record."""
        return record_key(self.tenure.seat.queue.key, self.message.key)


def record_key(queue_key: bytes, message_key: str) -> bytes:
    """Return the key of a start record."""
    return b"%bstart:%b" % (messages.parts_prefix(queue_key), message_key.encode())


async def record_start(db: Database, permit: StartPermit) -> None:
    """Make sure that no later delivery runs a task. It may be repeated. Raise Fenced if the lease has ended."""
    tenure_name = messages.worker_tenure(permit.queue_key, permit.worker)
    tx = db.transaction(while_held=Held(tenure_name, permit.epoch, math.inf, db.executor.env.clock))
    tx.put(record_key(permit.queue_key, permit.message_key), STARTED)
    await tx.commit()
