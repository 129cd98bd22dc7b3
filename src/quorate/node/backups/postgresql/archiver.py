"""Gives each backup its base of PostgreSQL, and continues the newest one with moments and their WAL."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Final

from msgspec.msgpack import decode

from quorate.base.env import Address
from quorate.kernel.errors import OperationError, Unreachable
from quorate.node.backups.postgresql.base_rule import why_not_shared
from quorate.node.backups.postgresql.bases import NewBase, SharedBase, why_unusable
from quorate.node.backups.postgresql.continuation import Continuation
from quorate.node.backups.postgresql.formats import Moment
from quorate.node.backups.postgresql.primary import Cut, LocalFiles, Primary
from quorate.node.backups.postgresql.wal_spool import WalSpool
from quorate.node.backups.postgresql.wal_writer import spans_of
from quorate.node.backups.repository import CONTINUOUS, Backup, Repository
from quorate.node.backups.source import Source
from quorate.node.backups.waiting import in_thread
from quorate.node.server import exports
from quorate.postgresql.wal_records import is_routine

# The longest hold of each attempt at a cut. A usual one takes a few ms; distant nodes need the later ones.
_HOLDS_S: Final = (0.25, 0.5, 1.0)
_ATTEMPT_PAUSE_S: Final = 0.2
# Barriers and beats write a fraction of this in ten minutes.
_ROUTINE_BYTES_MAX: Final = 2 << 20


class PostgresqlArchiver:
    """The part of one `Archiver`. Its methods raise OperationError and OSError.

    Args:
        files: Those of this machine.
        may_work: Is cleared while replies are held. Other tasks wait for it before they block the event loop.
    """

    def __init__(self, files: LocalFiles, may_work: asyncio.Event) -> None:
        # That of the newest backup; None if that has no base of the present PostgreSQL.
        self._continuation: Continuation | None = None
        self._new_base: NewBase | None = None
        self._files, self._may_work = files, may_work
        self._primary: Primary | None = None
        self._cutting = asyncio.Lock()

    @property
    def last(self) -> Moment | None:
        """The last archived moment; None if a base backup is needed."""
        continuation = self._continuation
        return None if continuation is None or continuation.is_broken else continuation.last

    @property
    def has_waiting_moments(self) -> bool:
        """Whether `store_waiting` has work."""
        return self._continuation is not None and bool(self._continuation.waiting)

    @property
    def positions(self) -> dict[str, int]:
        """What the nodes may release; see `BackupDuty.archived_lsn`."""
        positions = {}
        if self._continuation is not None and (last := self.last) is not None:
            positions[f"postgresql.{last.system.id}"] = last.lsn
            positions[f"wal.{last.system.id}"] = self._continuation.stored_lsn
        # The archive goes on from the WAL of a new base, so a slot that has passed its end would leave a gap.
        if self._new_base is not None and (own_lsn := self._new_base.own_lsn) is not None:
            system_id = self._new_base.primary.system.id
            positions.setdefault(f"wal.{system_id}", own_lsn)
            for name in positions.keys() & {f"postgresql.{system_id}", f"wal.{system_id}"}:
                positions[name] = min(positions[name], own_lsn)
        return positions

    async def _find_primary(self, source: Source) -> Primary:
        """Ask once. Waiting for a primary would delay the archive of the log."""
        answer = await source.ask(source.addresses[0], "POSTGRESQL", source.history)
        servers = decode(answer, type=exports.PostgresqlServers)
        if self._primary is None or self._primary.servers != servers:
            self._primary = Primary(servers, self._files)
        return self._primary

    # -- base backups --------

    async def shared_base(
        self, source: Source, repository: Repository, previous: Backup, time_us: int, keep_s: float
    ) -> SharedBase | str:
        """Return the base of the newest backup for the next one, or else the reason for a new base."""
        primary = await self._wait_for_primary(source)
        key = repository.keys.current
        if reason := why_not_shared(previous, system=primary.system, key=key, time_us=time_us, keep_s=keep_s):
            return reason
        continuation = self._continuation
        if continuation is None or not continuation.continues(previous):
            continuation = Continuation(repository, previous)
        if continuation.is_broken:
            return "the archived WAL has a gap"
        return await in_thread(why_unusable, repository, previous, primary) or SharedBase(primary, continuation)

    @asynccontextmanager
    async def new_base(
        self, source: Source, repository: Repository, number: int, parent: Backup | None, *, has_spool: bool
    ) -> AsyncIterator[NewBase]:
        """Copy the data directory, with the unchanged blocks of a parent. Add and continue the backup in the block."""

        async def epoch() -> int:
            return (await self._find_primary(watcher)).servers.epoch

        primary, archive = await self._wait_for_primary(source), self._continuation
        is_joined = (
            repository.format >= CONTINUOUS
            and archive is not None
            and archive.is_running
            and (archive.backup.number, archive.last.system) == (number - 1, primary.system)
        )
        spool = WalSpool(repository) if has_spool else None
        base = self._new_base = NewBase(repository, number, primary, archive, is_joined=is_joined, spool=spool)
        try:
            with closing(source.fork()) as watcher:
                async with base.copied(parent, epoch):
                    yield base
        finally:
            self._new_base = None
            if spool is not None:
                spool.close()

    async def _wait_for_primary(self, source: Source) -> Primary:
        return await source.on_any(lambda _at: self._find_primary(source))

    # -- moments --------

    async def cut(self, source: Source, primary: Primary | None = None) -> Moment:
        """Return a new moment; by default of the present primary."""
        *earlier, last = _HOLDS_S
        async with self._cutting:
            for hold_s in earlier:
                chosen = primary or await self._find_primary(source)
                with suppress(Unreachable):
                    return await self._attempt_cut(source, chosen, hold_s)
                await asyncio.sleep(_ATTEMPT_PAUSE_S)
            return await self._attempt_cut(source, primary or await self._find_primary(source), last)

    async def _attempt_cut(self, source: Source, primary: Primary, hold_s: float) -> Moment:
        async def read_ends(at: Address) -> exports.LogIndexes:
            return decode(await source.ask(at, "INDEXES"), type=exports.LogIndexes)

        await source.on_any(read_ends)  # no reply is held for a log that has no leader
        with closing(Cut(primary)) as cut:
            self._may_work.clear()
            try:
                await in_thread(cut.begin, hold_s)
                ends = await read_ends(source.addresses[0])
            finally:
                self._may_work.set()
            return await in_thread(cut.confirm, ends)  # the standbys may be minutes behind

    def can_continue(self, backup: Backup | None, system_id: int) -> bool:
        """Return whether a backup has a base of the present PostgreSQL, and no known gap in the WAL after it."""
        if backup is None or backup.postgresql is None or backup.postgresql.moment.system.id != system_id:
            return False
        continuation = self._continuation
        return continuation is None or not continuation.continues(backup) or not continuation.is_broken

    def continue_from(self, repository: Repository, backup: Backup | None, system_id: int) -> None:
        """Add the later moments to the newest backup."""
        former = self._continuation
        if backup is None or backup.postgresql is None or backup.postgresql.moment.system.id != system_id:
            self._continuation = None
        elif former is None or not former.continues(backup):
            self._continuation = Continuation(repository, backup, former)
            for moment in former.waiting if former else ():
                self._continuation.add(moment)
        if former is not None and former is not self._continuation:
            former.is_running = False

    async def resume(self) -> Moment | None:
        """Prepare a round, and return `last`."""
        if (continuation := self._continuation) is not None:
            await continuation.load()
            continuation.is_running = continuation is self._continuation and not continuation.is_broken
        return self.last

    async def is_idle(self, source: Source) -> bool:
        """Return whether no row has changed since the last moment. This does not ask the repository."""
        with suppress(OperationError):  # the next cut reports it
            if (last := self.last) is not None and not self.has_waiting_moments:
                return await in_thread(_is_unchanged, await self._find_primary(source), last)
        return False

    def add(self, moment: Moment) -> None:
        """Make a moment whose log is archived wait for its WAL."""
        if self._continuation is not None and not self._continuation.is_broken:
            self._continuation.add(moment)

    async def store_waiting(self, source: Source, on_stored: Callable[[Moment], None]) -> None:
        """Store the waiting moments, and those that are added meanwhile. After HistoryCollected, a base is needed."""
        while self.has_waiting_moments:
            primary = await self._find_primary(source)
            if (continuation := self._continuation) is not None and continuation.waiting:
                await continuation.store_next(primary)
                on_stored(continuation.last)


def _is_unchanged(primary: Primary, last: Moment) -> bool:
    if (primary.system, primary.servers.epoch) != (last.system, last.history.timeline):
        return False
    end_lsn = primary.flushed_lsn()
    if end_lsn - last.lsn > _ROUTINE_BYTES_MAX:
        return False
    wal = b"".join(primary.read_wal(*span) for span in spans_of(last.history, last.lsn, end_lsn))
    return is_routine(wal, last.lsn)
