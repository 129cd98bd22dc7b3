"""Commits the transactions of an activation, each at most once and through outages.

The worker's tenure fences other workers. It covers all jobs of this worker, so a commit also requires the version of
the history that it continues. That refuses a request that arrives late or twice.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from quorate.client import Held, Transaction
from quorate.kernel import seconds
from quorate.kernel.errors import Conflict, Refused
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.workflows.inbox import Inbox
from quorate.services.workflows.live import LiveRun
from quorate.services.workflows.records import Records

_REFUSED_FOR: Final = seconds(60)


class HistoryWriter:
    """Each commit also updates the version of the `LiveRun`, and the head of the `Inbox`."""

    def __init__(self, records: Records, run_id: str, held: Held, run: LiveRun, inbox: Inbox) -> None:
        self._records = records
        self._history = records.key(run_id, "history")
        self._held = held
        self._run = run
        self._inbox = inbox
        # Called when the cluster has answered a request about events. A run that is interrupted makes finitely many.
        self.on_answer: Callable[[], None] = lambda: None

    def touch(self, tx: Transaction) -> None:
        """Change the version of the history, so that a transaction cannot be applied twice."""
        tx.execute("LMOVE", self._history, self._history, "RIGHT", "RIGHT")

    async def has_history_changed(self) -> bool:
        """Return whether the store has another version than the last commit has returned."""
        [version] = await self._records.read_patiently(b"QUORATE.VERSIONS", self._history)
        return bool(version != self._run.version)

    async def commit(self, tx: Transaction, rows: Sequence[bytes] = ()) -> None:
        """Apply a transaction that appends these rows. The end of the lease cancels this."""
        tx.expect(self._history, self._run.version)
        tx.execute("QUORATE.VERSIONS", self._history)
        tx.execute("LINDEX", self._inbox.key, 0)
        tx.execute("LLEN", self._inbox.key)
        is_in_doubt = False
        while True:
            try:
                *_, [self._run.version], head, input_count = await tx.commit()
            except OUTAGES:
                is_in_doubt = True
                await asyncio.sleep(RETRY_S)
                continue
            except Conflict:
                if not (is_in_doubt and await self._maybe_adopt(rows)):
                    raise
            else:
                self._inbox.note(head, may_have_more=input_count > 1)
            self.on_answer()
            return

    async def maybe_extend(self, rows: list[bytes]) -> bool:
        """Do what `commit` does for a transaction that only appends. Return False if the cluster refuses that."""
        executor, (name, epoch) = self._records.db.executor, self._held.hold
        version = b"%d" % self._run.version
        args = [b"QUORATE.EXTEND", name, b"%d" % epoch, self._history, version, self._inbox.key, *rows]
        is_in_doubt = False
        while executor.env.clock.now() >= self._records.refused_until_ns:
            try:
                self._run.version, head = await executor.write(args)
            except OUTAGES:
                is_in_doubt = True
                await asyncio.sleep(RETRY_S)
            except Conflict:
                if is_in_doubt and await self._maybe_adopt(rows):
                    return True
                raise
            except Refused:  # it has an older format, or the user may not use the command
                self._records.refused_until_ns = executor.env.clock.now() + _REFUSED_FOR
            else:
                self._inbox.note(head, may_have_more=True)
                self.on_answer()
                return True
        return False

    async def _maybe_adopt(self, rows: Sequence[bytes]) -> bool:
        """Continue after a request without an answer, if it was applied. A new activation would interrupt all steps."""
        [version] = await self._records.read_patiently(b"QUORATE.VERSIONS", self._history)
        added = await self._records.read_patiently(b"LRANGE", self._history, self._run.saved_count, -1)
        if version <= self._run.version or added != list(rows) or not self._held.remaining:
            return False
        self._run.version = version
        await self._inbox.read()
        return True
