"""Counts the calls of one process during a release, and adds them to the counts in the store."""

import asyncio
import logging
import threading
from collections import Counter
from collections.abc import Callable
from typing import Final

from quorate.base.env import restarted
from quorate.client import Database
from quorate.kernel.errors import Conflict, QuorateError
from quorate.services.registry.traffic import ReleaseState, read_release, release_keys
from quorate.services.running import OUTAGES
from quorate.services.values import check_integer

log = logging.getLogger("quorate.registry")

REPORT_INTERVAL_S: Final = 1.0


class Meter:
    """The counts for one service. `release` returns its release, as last seen."""

    def __init__(self, db: Database, service: str, release: Callable[[], ReleaseState | None]) -> None:
        self.release = release
        self._db, self._service = db, service
        self._start()
        db.after_fork[self._start] = None

    def _start(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._counts: dict[ReleaseState, Counter[str]] = {}
        self._has_counts = asyncio.Event()
        self._reporting = self._db.spawn(self._report(), "report calls")

    def record(self, version: str, *, calls: int = 1, errors: int = 0) -> None:
        """Count calls to a version, and those of them that failed, if a release is running. Any thread may do this."""
        release = self.release()
        if release is None or release.status != "running" or version not in (release.old, release.new):
            return
        check_integer(errors, "errors", 0, check_integer(calls, "calls", 0))
        side = "new" if version == release.new else "old"
        with self._lock:
            if release not in self._counts:
                self._counts = {release: Counter()}
                if not self._db.is_closed:
                    self._loop.call_soon_threadsafe(self._has_counts.set)
            self._counts[release].update({f"{side}_calls": calls, f"{side}_errors": int(errors)})

    @restarted
    async def _report(self) -> None:
        while await self._has_counts.wait():
            await asyncio.sleep(REPORT_INTERVAL_S)
            await self._flush()

    async def _flush(self) -> None:
        self._has_counts.clear()
        with self._lock:
            taken, self._counts = self._counts, {}
        for release, counts in taken.items():
            await self._add(release, counts)

    async def _add(self, release: ReleaseState, counts: Counter[str]) -> None:
        key, counts_key = release_keys(self._service)
        try:
            async with self._db.transaction() as tx:
                if read_release(await tx.get(key)) == release:  # late counts must not pass the next step
                    for field, count in counts.items():
                        tx.execute("HINCRBY", counts_key, field, count)
        except (*OUTAGES, Conflict):
            pass  # both versions lose the same period
        except QuorateError as cause:
            log.warning("cannot report the calls to %s for its release: %s", self._service, cause)
