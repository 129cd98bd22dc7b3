"""Adds moments and their WAL to a backup."""

import asyncio
from collections import deque
from contextlib import suppress
from typing import Final

from quorate.kernel.errors import Corrupt, HistoryCollected, Unreachable
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.formats import Moment, MomentName
from quorate.node.backups.postgresql.primary import Primary
from quorate.node.backups.postgresql.wal_writer import WalWriter
from quorate.node.backups.repository import Backup, Repository
from quorate.node.backups.waiting import answer_of

# While the WAL cannot be read, the oldest moments are given up. None of them was called restorable.
_WAITING_COUNT_MAX: Final = 1_000


class Continuation:
    """The archive after one backup. It learns from the repository where that ends, so any node can take it over.

    `former` is the archive that has run until now. If another process has added the backup, the WAL of that one may
    begin beyond the end of `former`. It is then completed first, so that the two leave no gap.
    """

    def __init__(self, repository: Repository, backup: Backup, former: "Continuation | None" = None) -> None:
        assert backup.postgresql is not None, "it has moments"
        self.backup = backup
        self._first = backup.postgresql.moment
        # The last stored moment.
        self.last = self._first
        # Moments whose log is archived, and whose WAL is not yet.
        self.waiting: deque[Moment] = deque(maxlen=_WAITING_COUNT_MAX)
        # Whether the WAL has a gap, so that only a new base backup helps.
        self.is_broken = False
        # Whether rounds add moments to it, so that its WAL follows the primary.
        self.is_running = False
        self._repository = repository
        self._is_loaded = False
        self._writer: WalWriter | None = None
        self._writing = asyncio.Lock()
        self._confirmed_lsn = 0
        is_continued = former is not None and former.is_running and self._first.follows(former.last)
        self._former = former if former and is_continued and former.stored_lsn < backup.postgresql.first_lsn else None

    @property
    def stored_lsn(self) -> int:
        """The servers may remove the WAL before this position. A failover cannot undo it."""
        if self._former is not None:
            return self._former.stored_lsn
        return max(self.last.lsn, min(self._writer.lsn, self._confirmed_lsn) if self._writer else 0)

    @property
    def is_behind(self) -> bool:
        """See `WalWriter`."""
        return self._writer is not None and self._writer.is_behind

    def continues(self, backup: Backup) -> bool:
        """Return whether it is that of a backup. A number returns if the repository was replaced."""
        return (backup.number, backup.cluster.time_us) == (self.backup.number, self.backup.cluster.time_us)

    async def load(self) -> None:
        """Find the last stored moment, once."""
        if not self._is_loaded:
            try:
                last = await answer_of(Archive(self._repository).last_moment, self.backup)
            except Corrupt:
                self.is_broken = True
            else:
                self.last = self.last if self.last.follows(last) else last
            self._is_loaded = True

    def add(self, moment: Moment) -> None:
        """Make a moment wait for its WAL, unless it is from before the backup."""
        is_upgraded = moment.system.version < self._first.system.version
        if not is_upgraded and not self._first.follows(moment):
            self.waiting.append(moment)

    async def store_next(self, primary: Primary) -> None:
        """Store the oldest waiting moment. After HistoryCollected, it is broken."""
        moment = self.waiting[0]
        is_overtaken = self.last.follows(moment)  # two nodes may briefly both take the backups
        await self.store_wal(primary, moment, after=None if is_overtaken else self.last)
        name = MomentName.of(self.backup.number, moment, self._repository.format)
        await answer_of(self._repository.write, str(name), moment)
        if not is_overtaken:
            self.last = moment
        if self.waiting and self.waiting[0] is moment:
            self.waiting.popleft()

    async def store_wal(self, primary: Primary, moment: Moment, *, after: Moment | None = None) -> None:
        """Store the WAL up to a moment, which must follow the backup or another moment."""
        earlier = after or self._first
        if self._former is not None:
            with suppress(HistoryCollected):  # the spans then show the gap
                await self._former.store_wal(primary, self._first)
            self._former = None
        async with self._writing:
            try:
                if not moment.follows(earlier):
                    raise HistoryCollected(f"the WAL of PostgreSQL does not continue the archive at {earlier.position}")
                if primary.system != moment.system:
                    raise Unreachable("PostgreSQL has been upgraded")
                # A failover may have left stored WAL behind, and an earlier moment cannot use a later timeline.
                if self._writer is None or self._writer.history != moment.history:
                    lsn = await answer_of(Archive(self._repository).end_lsn, self.backup, moment)
                    self._writer = WalWriter(self._repository, self.backup.number, moment.history, lsn)
                self._confirmed_lsn = moment.lsn
                await self._writer.extend(primary, moment.lsn)
            except HistoryCollected:
                self.is_broken, self.is_running = True, False
                self.waiting.clear()
                raise
