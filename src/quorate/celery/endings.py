"""What changes together with the end of a job: its start record, its ticket, and the mark of that ticket.

the task                 before its acknowledgement    with it                 after it
may run again            its receipt is written        the mark is committed   a sweep removes the ticket
runs at most once                                      the mark is released    the worker removes the ticket
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, Final

from quorate.base.common import queue_messages as messages
from quorate.celery.deliveries import FINISHED, Delivery, Ending
from quorate.client import Database, Transaction
from quorate.kernel.errors import QuorateError
from quorate.services import OUTAGES, RETRY_S, tickets

_FINISHED_KEEP_S: Final = 7 * 86_400


class TicketBookkeeping:
    """The tickets of the settled deliveries of one feed. Its methods are for the event loop."""

    def __init__(self, db: Database, report: Callable[[Delivery], None]) -> None:
        """`report` is called when the queue may learn the ending of a delivery."""
        self._db = db
        self._report = report
        self._tasks: set[asyncio.Task[None]] = set()
        # Their marks are shortened with the next step. If that is lost, they only expire later.
        self._removed: list[tickets.jobs.JobTicket] = []

    def on_settled(self, delivery: Delivery) -> None:
        """Do what must precede the acknowledgement."""
        ticket = delivery.ticket
        if ticket is not None and delivery.ending == Ending.DONE and not delivery.may_have_record:
            self._start(self._write_receipt(delivery, ticket), "write a receipt")
            return
        if ticket is not None and delivery.ending == Ending.DEAD_LETTER:
            ticket.check_soon()
        self._report(delivery)

    async def add_endings(self, tx: Transaction, deliveries: list[Delivery]) -> None:
        """Add what must change together with the states of some jobs."""
        self._shorten_marks(tx)
        for delivery in deliveries:
            if delivery.may_have_record:
                tx.delete(delivery.record_key)
            if delivery.ticket is None or delivery.ending != Ending.DONE:
                continue
            if delivery.may_have_record:
                delivery.ticket.release(tx)
            else:
                await delivery.ticket.mark(tx)

    def on_reported(self, deliveries: list[Delivery]) -> None:
        """Do what must follow the acknowledgements."""
        for delivery in deliveries:
            if delivery.ticket is not None and delivery.ending == Ending.DONE and delivery.may_have_record:
                self._start(self._remove(delivery.ticket), "remove a ticket")

    async def wait(self, timeout_s: float) -> None:
        """Wait for the statements in progress."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)

    async def close(self, timeout_s: float) -> None:
        """Finish the removals after the last step."""
        with contextlib.suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self.wait(timeout_s)
                if self._removed:
                    async with self._db.transaction() as tx:
                        self._shorten_marks(tx)

    def _shorten_marks(self, tx: Transaction) -> None:
        for ticket in self._removed[: messages.BATCH_COUNT_MAX]:
            ticket.shorten_mark(tx)
        del self._removed[: messages.BATCH_COUNT_MAX]

    def _start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        task = self._db.spawn(work, name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _write_receipt(self, delivery: Delivery, ticket: tickets.jobs.JobTicket) -> None:
        await ticket.close(None, may_linger=True)
        self._report(delivery)

    async def _remove(self, ticket: tickets.jobs.JobTicket) -> None:
        if await ticket.remove():
            self._removed.append(ticket)


def outcome_of(delivery: Delivery) -> messages.Outcome:
    """Return the ending of a delivery as a step reports it."""
    error = delivery.error.encode(errors="replace")[: messages.ERROR_BYTES_MAX]
    return messages.Outcome(delivery.job_id, delivery.step, delivery.ending.value, error)


async def record_finish(db: Database, delivery: Delivery) -> None:
    """Keep a job that has succeeded after the loss of its lease from running again, or from looking lost."""
    with contextlib.suppress(QuorateError):
        while not db.is_closed:
            with contextlib.suppress(*OUTAGES):
                async with db.transaction() as tx:
                    tx.put(delivery.record_key, FINISHED, ttl=_FINISHED_KEEP_S)
                    tx.execute("QUORATE.QDISCARD", delivery.tenure.seat.queue.key, "KEY", delivery.message.key)
                return
            await asyncio.sleep(RETRY_S)
