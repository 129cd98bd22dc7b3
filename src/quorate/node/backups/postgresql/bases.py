"""The base of a backup in progress: a new copy of the data directory, or that of the previous backup."""

import asyncio
import re
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import chain
from typing import Final

from msgspec.structs import replace

from quorate.kernel.errors import Corrupt, HistoryCollected, OperationError, Unreachable
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.base_rule import why_too_long
from quorate.node.backups.postgresql.blocks import (
    arrived_blocks,
    reusable_blocks,
    split_tar,
    store_blocks,
    young_blocks,
)
from quorate.node.backups.postgresql.continuation import Continuation
from quorate.node.backups.postgresql.formats import BaseBackup, Moment
from quorate.node.backups.postgresql.primary import Primary, WalHold
from quorate.node.backups.postgresql.wal_spool import WalSpool
from quorate.node.backups.postgresql.wal_writer import PIECE_BYTES, WalWriter
from quorate.node.backups.repository import Backup, Repository
from quorate.node.backups.waiting import in_thread
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES

_LOOK_INTERVAL_S: Final = 1.0
# The slot advances after each such stretch of WAL.
_STRETCH_BYTES: Final = 256 << 20
# While the WAL is behind, each block waits this many times. So the copy is slow then, but it does not stop.
_PAUSE_COUNT_MAX: Final = 10
_PAUSE_S: Final = 0.1
_LABEL: Final = re.compile(rb"START WAL LOCATION: (\S{3,17}) .{0,2048}?START TIMELINE: (\d+)", re.DOTALL)
_FAILOVER: Final = "PostgreSQL has had a failover during its base backup"


def why_unusable(repository: Repository, previous: Backup, primary: Primary) -> str:
    """Return what the repository and the primary show against sharing the base of a backup; empty if nothing."""
    base, archive = previous.postgresql, Archive(repository)
    assert base is not None, "the rule has seen it"
    try:
        piece_count = len(archive.pieces(previous, archive.last_moment(previous)))
    except Corrupt, Unreadable:
        return "some of the archived WAL is missing"
    wal_bytes = primary.flushed_lsn() - base.first_lsn
    if reason := why_too_long(base_bytes=base.size_bytes, wal_bytes=wal_bytes, piece_count=piece_count):
        return reason
    if dict(reusable_blocks(repository, previous).values()) != dict(base.blocks):
        return "some blocks of the last one are missing, or cannot be read"
    return ""


class SharedBase:
    """The base of the backup that is being continued."""

    def __init__(self, primary: Primary, continuation: Continuation) -> None:
        self.primary = primary
        self._continuation = continuation

    @property
    def has_gap(self) -> bool:
        """Whether WAL since the base is lost, so that a new one is needed after all."""
        return self._continuation.is_broken

    async def complete(self, moment: Moment) -> BaseBackup:
        """Store the WAL up to the moment of the new backup."""
        previous = self._continuation.backup
        base = previous.postgresql
        assert base is not None, "it is continued"
        await self._continuation.store_wal(self.primary, moment)
        time_us = base.base_time_us or base.moment.time_us
        return replace(base, moment=moment, base_number=previous.base_number, base_time_us=time_us)


class NewBase:
    """A copy of the data directory, and the WAL that is written meanwhile.

    The archive stores that WAL anyway, if it is running in this process and has format 5. Otherwise, or when it
    breaks, the base stores the WAL itself. A temporary slot keeps only what neither has stored yet.

    Args:
        repository: Receives the blocks.
        number: That of the new backup.
        primary: The server to copy.
        archive: Continues the previous backup meanwhile, if anything does.
        is_joined: Whether the new backup can use the WAL of `archive`.
        spool: Takes its own WAL first. A node has none, because its disk is what limits the slot.
    """

    def __init__(
        self,
        repository: Repository,
        number: int,
        primary: Primary,
        archive: Continuation | None,
        *,
        is_joined: bool,
        spool: WalSpool | None = None,
    ) -> None:
        self.primary = primary
        self._repository, self._number = repository, number
        self._archive, self._is_joined, self._spool = archive, is_joined, spool
        self._writer: WalWriter | None = None
        self._writing = asyncio.Lock()
        self._watches: list[asyncio.Task[None]] = []
        self._is_unwanted = threading.Event()
        self._blocks: list[tuple[str, int]] = []
        self._size_bytes = 0
        # 0 until the copy has begun.
        self._first_lsn = 0

    @property
    def own_lsn(self) -> int | None:
        """The end of the WAL that it has stored itself, where the archive will go on; None if there is none."""
        return None if self._writer is None else self._writer.lsn

    @property
    def is_lost(self) -> bool:
        """Whether a failover or a gap in its WAL has made the copy useless."""
        return any(task.done() for task in self._watches)

    @asynccontextmanager
    async def copied(self, parent: Backup | None, epoch: Callable[[], Awaitable[int]]) -> AsyncIterator[None]:
        """Copy the data directory, and go on with the WAL during the block. `epoch` returns the present one."""
        with WalHold(self.primary) as hold:
            await in_thread(hold.begin)
            copying = asyncio.create_task(in_thread(self._copy, parent))
            watches = self._watches = [
                asyncio.create_task(self._keep_wal(hold)),
                asyncio.create_task(self._watch(epoch)),
            ]
            watches += [asyncio.create_task(_keep_uploading(self._spool))] if self._spool else []
            try:
                for task in (await asyncio.wait([copying, *watches], return_when=asyncio.FIRST_COMPLETED))[0]:
                    task.result()  # the watches end only with an error
                yield
            finally:
                self._is_unwanted.set()
                for task in watches:
                    task.cancel()
                await asyncio.gather(copying, *watches, return_exceptions=True)

    def _copy(self, parent: Backup | None) -> None:
        known = arrived_blocks(self._repository, self._number, parent) | young_blocks(self._repository, parent)
        with self.primary.base_backup(self._is_unwanted) as stream:
            blocks = split_tar(stream)
            first = next(blocks, b"")  # it has the file `backup_label`
            if (label := _LABEL.search(first)) and int(label[2]) == self.primary.servers.epoch:
                start_lsn = parse_lsn(label[1].decode())
                self._first_lsn = start_lsn - start_lsn % SEGMENT_BYTES
            paced = self._yielding_to_wal(chain([first], blocks))
            self._blocks, self._size_bytes = store_blocks(self._repository, self._number, paced, known)
        if not self._first_lsn:
            raise Unreachable(_FAILOVER)

    def _yielding_to_wal(self, blocks: Iterator[bytes]) -> Iterator[bytes]:
        for block in blocks:
            yield block
            for _ in range(_PAUSE_COUNT_MAX):
                if not any(one is not None and one.is_behind for one in (self._archive, self._writer)):
                    break
                self._is_unwanted.wait(_PAUSE_S)

    async def _watch(self, epoch: Callable[[], Awaitable[int]]) -> None:
        """A frozen server would never end its stream."""
        while True:
            await asyncio.sleep(2 * _LOOK_INTERVAL_S)
            present = self.primary.servers.epoch
            with suppress(OperationError):
                present = await epoch()
            if present != self.primary.servers.epoch:
                raise Unreachable(_FAILOVER)

    async def _keep_wal(self, hold: WalHold) -> None:
        """Raise HistoryCollected as soon as the copy is useless. `complete` reports other errors that last."""
        while True:
            try:
                while await self._maybe_store_stretch(hold):
                    pass
            except HistoryCollected as cause:
                raise HistoryCollected(
                    f"the repository has not kept up with the WAL during a base backup ({cause}); "
                    "raise max_slot_wal_keep_size, or use a faster link"
                ) from cause
            except OperationError, OSError:
                pass
            await asyncio.sleep(_LOOK_INTERVAL_S)

    async def _maybe_store_stretch(self, hold: WalHold) -> bool:
        """Release the WAL that is stored. Return whether more is waiting."""
        async with self._writing:
            if not self._first_lsn:
                return False
            if archive := self._joined_archive():
                await in_thread(hold.advance, archive.stored_lsn)
                return False
            writer = await self._own_writer()
            flushed_lsn = await in_thread(self.primary.flushed_lsn)
            end_lsn = flushed_lsn - flushed_lsn % PIECE_BYTES
            await writer.extend(self.primary, min(end_lsn, writer.lsn - writer.lsn % PIECE_BYTES + _STRETCH_BYTES))
            await in_thread(hold.advance, writer.lsn)
            return writer.lsn < end_lsn

    def _joined_archive(self) -> Continuation | None:
        archive = self._archive
        return archive if self._is_joined and archive is not None and archive.is_running else None

    async def _own_writer(self) -> WalWriter:
        if self._writer is None:
            history, lsn = await in_thread(self.primary.history), self._first_lsn
            if self._is_joined and self._archive is not None and history.contains(self._archive.last.position):
                lsn = max(lsn, self._archive.stored_lsn)
            self._writer = WalWriter(self._repository, self._number, history, lsn, self._spool)
        return self._writer

    async def complete(self, moment: Moment) -> BaseBackup:
        """Store the WAL up to a moment of the same primary, which also proves that no failover has undone the copy."""
        async with self._writing:
            if archive := self._joined_archive():
                with suppress(HistoryCollected):  # the WAL that it lacks may be from before this base
                    await archive.store_wal(self.primary, moment)
            if not self._joined_archive():
                await (await self._own_writer()).extend(self.primary, moment.lsn)
            if self._spool is not None:
                await in_thread(self._spool.upload)
        return BaseBackup(blocks=self._blocks, size_bytes=self._size_bytes, first_lsn=self._first_lsn, moment=moment)


async def _keep_uploading(spool: WalSpool) -> None:
    while True:
        with suppress(OSError):  # `complete` reports an error that lasts
            await in_thread(spool.upload)
        await asyncio.sleep(_LOOK_INTERVAL_S)
