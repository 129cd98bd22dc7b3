"""Leaves a job to other workers without using an attempt.

A job that is given back keeps its place, and is offered again within 50 ms. Many of them would keep a worker from all
later jobs. So the job is replaced by a delayed copy, which takes over its key in the same commit. A copy has no
history, and does not own a large payload. A job with one of these spends the delay with its worker, without a place.
"""

import asyncio
import contextlib
from typing import Any, Final

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import Transaction
from quorate.kernel.errors import QuorateError
from quorate.services.queues.job import Job
from quorate.services.queues.lookup import StoredQueue, _digest
from quorate.services.values import PAYLOAD_BYTES_MAX

UNKNOWN_WAIT_S: Final = 900
"""A task that a worker does not know waits this long for the workers of a new release, and then fails."""


class Postponed(Exception):
    """Raised by the handler of a service, for a job with a key and without a turn or group."""

    def __init__(self, *, key: str, priority: int, delay_s: float) -> None:
        super().__init__(key)
        self._copy = messages.NewJob(b"", round(delay_s * 1000), _digest(key, "key"), priority=priority)

    async def hand_on(self, queue: StoredQueue, job: Job[Any], delivery: messages.Delivery) -> None:
        """Replace the job if that is possible. In any case, the worker then gives this delivery back."""
        if job._is_first and not messages.from_reference(delivery.payload):
            with contextlib.suppress(QuorateError, asyncio.CancelledError):
                async with queue.db.transaction(while_held=job.held) as tx:
                    self.replace_in(tx, queue, job, delivery.payload)
                return
        job._postponed_s = self._copy.delay_ms / 1000

    def replace_in(self, tx: Transaction, queue: StoredQueue, job: Job[Any], payload: bytes) -> None:
        """Add the acknowledgement of a job to a transaction, and the put of its copy with some payload."""
        copy = msgspec.structs.replace(self._copy, payload=payload, traceparent=job._label)
        replace_job(tx, queue, job._acknowledgement, copy)


def replace_job(
    tx: Transaction, queue: StoredQueue, acknowledgement: tuple[bytes | int, ...], copy: messages.NewJob
) -> None:
    """Add the put of a copy to a transaction, and the command that acknowledges the running job with its key."""
    if len(copy.payload) > PAYLOAD_BYTES_MAX:
        copy = msgspec.structs.replace(copy, payload=queue.payloads.store(tx, copy.payload))
    put = msgspec.msgpack.encode(messages.Put(messages.CAPACITY_MAX, [copy]))
    tx.execute("QUORATE.QPUTAGAIN", queue.key, put, b"")
    tx.execute(*acknowledgement)


def delay_s_of_unknown(waited_s: float) -> float:
    """Return for how long a task that this worker does not know is left to the others."""
    return min(max(1, waited_s / 10), 30)
