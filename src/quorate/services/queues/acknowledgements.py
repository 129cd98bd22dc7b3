"""Commits the small transactions of finished jobs together with the step that takes the next jobs.

The request is one ordinary transaction: the commands of each job, and then the step. If the cluster refuses it, for
example because one job was cancelled, nothing was applied. Then each job commits alone and gets its own answer.
"""

import asyncio
import contextlib
from typing import Any, Final

from quorate.base.common import queue_messages as messages
from quorate.client import COMBINED_COUNT_MAX, Database, Held, Transaction
from quorate.kernel.errors import DefiniteError, TimedOut
from quorate.services.queues.job import Job
from quorate.services.queues.lookup import StoredQueue, stored_job
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.values import PAYLOAD_BYTES_MAX

_BYTES_MAX: Final = messages.BATCH_BYTES_MAX // COMBINED_COUNT_MAX


def keep_result(queue: StoredQueue, tx: Transaction, job_id: int, data: bytes) -> None:
    """Add the result of a job to the transaction with its acknowledgement."""
    key = messages.result_key(queue.key, job_id)
    if len(data) > PAYLOAD_BYTES_MAX:
        data = queue.payloads.store(tx, data, keep_ms=queue.keep_results_ms)
    tx.execute("QUORATE.PUT", key, data, "TTL", queue.keep_results_ms)


async def has_committed(queue: StoredQueue, job: Job[Any]) -> bool:
    """Return whether `tx` was applied. While the queue knows this worker, nothing else removes a running job."""
    while job._is_in_doubt and not job.tx._is_applied:
        with contextlib.suppress(*OUTAGES):
            found = await stored_job(queue, job.id)
            is_known = (await queue.counts()).workers > 0 and job.held.remaining > 0
            return is_known and (found is None or found.state == "done")
        await asyncio.sleep(RETRY_S)
    return job.tx._is_applied


class Acknowledgements:
    """The transactions that wait for the next step of one worker."""

    def __init__(self, db: Database, queue_key: bytes, held: Held) -> None:
        self._db = db
        self._own_keys = (queue_key, messages.parts_prefix(queue_key))
        self._held = held
        # By job and step.
        self.waiting: dict[tuple[int, int], tuple[Transaction, asyncio.Future[None]]] = {}

    def accepts(self, tx: Transaction) -> bool:
        """Return whether a transaction only writes a little to the queue's own keys, so it cannot delay the others."""
        if len(self.waiting) >= COMBINED_COUNT_MAX or tx.participants or tx._watches or tx._scans:
            return False
        commands = [command.args for command in tx._commands]
        if not all(len(args) > 1 and args[1].startswith(self._own_keys) for args in commands):
            return False
        return sum(len(arg) for args in commands for arg in args) <= _BYTES_MAX

    async def wait_for_step(self, delivered: tuple[int, int], tx: Transaction) -> None:
        """Wait until the next step has applied a transaction, or will not. Raise TimedOut if that is unknown."""
        answer: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.waiting[delivered] = (tx, answer)
        try:
            await answer
        finally:
            self.waiting.pop(delivered, None)

    async def send_with(self, step: list[bytes]) -> bytes | None:
        """Send a step with all waiting transactions, and return its reply. None: the cluster has refused them."""
        batch = [(tx, answer) for tx, answer in self.waiting.values() if not answer.done()]
        self.waiting = {}
        whole = self._db.transaction(while_held=self._held)
        whole.execute(*step)
        reply: bytes | None = None
        try:
            [reply] = await whole._commit([tx for tx, _ in batch])
        except BaseException as error:
            if isinstance(error, OUTAGES) or not isinstance(error, DefiniteError):
                for _, answer in batch:
                    if not answer.done():
                        answer.set_exception(TimedOut(f"the acknowledgement may have been applied: {error!r}"))
                raise
        for tx, answer in batch:
            tx._has_ended = tx._is_applied
            if not answer.done():
                answer.set_result(None)
        return reply

    def release(self) -> None:
        """Make the waiting jobs commit alone, because no step follows."""
        for _, answer in self.waiting.values():
            if not answer.done():
                answer.set_result(None)
        self.waiting = {}
