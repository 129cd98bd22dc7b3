"""Scrubber: reads the log and the states of a node at a limited rate, and compares them with those of its peers.

Reading verifies the checksums. Leaderless keyspaces compare their digests all the time, by anti-entropy. A node with
damage continues to vote, and reports its condition; the leader has it rebuilt when that is safe (`admissions.py`).
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

from quorate.kernel import seconds
from quorate.kernel.errors import Corrupt, DiskError
from quorate.node.server.healing.comparison import ROW_BYTES_MIN, SLICE_BYTES, Comparison, digest_of
from quorate.node.server.healing.tasks import Repairs
from quorate.node.server.part import Part, PartContext
from quorate.node.storage import LMDBBase, verify_segment

log = logging.getLogger("quorate.healing")

_FIRST_AFTER_S: Final = 600
"""The first pass does not wait for a whole interval, so that a node that restarts daily is scrubbed too."""


class Scrubber:
    """The passes of one node. Nothing here is durable: after a restart, the next pass finds the same damage."""

    def __init__(self, context: PartContext, repairs: Repairs, parts: Callable[[], Iterable[Part]]) -> None:
        self.pass_count = self.read_bytes = 0
        # The groups and ranges whose copies differed without a majority in the last pass.
        self.disputed: list[str] = []
        self._context = context
        self._repairs = repairs
        self._parts = parts
        self._comparison = Comparison(context, parts, self._on_damage)
        self._began_at = context.env.clock.now()
        self._unpaid_bytes = 0

    def look(self) -> None:
        """Begin a pass if one is due."""
        context, interval_s = self._context, self._context.config.storage.scrub_interval_s
        wait = seconds(interval_s if self.pass_count else min(interval_s, _FIRST_AFTER_S))
        if interval_s and context.env.clock.now() >= self._began_at + wait and context.is_fit(context.env.node):
            self._repairs.begin("scrub", self._scrub)

    async def _scrub(self) -> None:
        context, disputed = self._context, []
        self._began_at = context.env.clock.now()
        try:
            for segment in list(context.wal.segments):
                for size_bytes in verify_segment(context.env.disk, segment):
                    await self._pause(size_bytes)
            for part in self._parts():
                start: bytes | None = b""
                while start is not None:
                    _value, size_bytes, start = digest_of(part.base.scan(start, None))
                    await self._pause(size_bytes)
                disputed += await self._comparison.run(part, self._pause)
        except (Corrupt, DiskError) as cause:
            self._on_damage(str(cause))
        if disputed:
            log.error("the copies of %s differ, and no majority agrees", ", ".join(disputed))
        self.pass_count, self.disputed = self.pass_count + 1, disputed

    async def _pause(self, size_bytes: int) -> None:
        self.read_bytes += size_bytes
        self._unpaid_bytes += max(size_bytes, ROW_BYTES_MIN)
        if self._unpaid_bytes >= SLICE_BYTES:
            await asyncio.sleep(self._unpaid_bytes / self._context.config.storage.scrub_bytes_per_s)
            self._unpaid_bytes = 0

    def _on_damage(self, text: str) -> None:
        log.error("node %d: scrubbing has found damage: %s", self._context.env.node, text)
        for part in self._parts():
            if isinstance(part.base, LMDBBase):
                part.base.tolerate_damage()
        self._context.report(is_damaged=True)
