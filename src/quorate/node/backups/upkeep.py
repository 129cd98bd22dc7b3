"""Prunes and inventories of a running archiver. Each has a task and a thread of its own, and delays nothing else."""

import asyncio
from collections.abc import Callable

from quorate.kernel.errors import Corrupt, QuorateError
from quorate.node.backups.expiry import remove_expired
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.reach import problems_of_latest
from quorate.node.backups.repository import Repository
from quorate.node.backups.timeline import Timeline
from quorate.node.backups.waiting import in_thread


class Pruner:
    """Prunes after each backup. `on_outcome` gets the reason for a failure, or else an empty text."""

    def __init__(self, keep_s: float | None, on_outcome: Callable[[str], None]) -> None:
        # Is cleared during a restore test, which may be reading an old backup. A prune that is due then follows it.
        self.may_work = asyncio.Event()
        self.may_work.set()
        self._keep_s, self._on_outcome = keep_s, on_outcome
        self._is_wanted = asyncio.Event()
        self._now_us = 0

    def request(self, now_us: int) -> None:
        """Report a new backup, by its date."""
        self._now_us = now_us
        self._is_wanted.set()

    async def run(self, repository: Repository) -> None:
        """Work until cancelled."""
        dates: dict[int, int] = {}
        while True:
            await self._is_wanted.wait()
            await self.may_work.wait()
            self._is_wanted.clear()
            if self._keep_s is None:
                continue
            try:
                await in_thread(remove_expired, repository, self._now_us, self._keep_s, dates)
            except (QuorateError, OSError) as cause:
                self._on_outcome(str(cause))
            else:
                self._on_outcome("")


def find_loss(repository: Repository) -> str:
    """Return why the latest state cannot be restored; empty if nothing is missing. Raise OSError or UsageError.

    A listing may miss an object that is added meanwhile, and yet have a later one. So a loss must show twice.
    """
    loss = ""
    for _ in range(2):
        try:
            (timeline := Timeline(repository)).require_complete()
            for problem in problems_of_latest(timeline):
                raise Corrupt(problem)
        except (Corrupt, Unreadable) as cause:
            loss = str(cause)
        else:
            return ""
    return loss
