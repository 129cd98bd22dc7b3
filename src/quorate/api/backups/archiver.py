"""Writes backups and the committed log of a running cluster to a repository."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from hashlib import sha256
from typing import Final

import msgspec

from quorate.api.backups.repository import Backup, Change, Digest, Image, Pair, Repository, Segment, is_group, to_date
from quorate.api.backups.source import Source
from quorate.client import RemoteExecutor
from quorate.env import Address
from quorate.kernel import NodeId
from quorate.kernel.errors import (
    Conflict,
    Corrupt,
    Fenced,
    HistoryCollected,
    OperationError,
    TooLarge,
    Unreachable,
)
from quorate.server import copies_of_all, exports, load_share
from quorate.storage import MemoryBase
from quorate.store import range_calls

BLOCK_BYTES: Final = 1 << 20
LAYER_COUNT_MAX: Final = 32
SEGMENT_BYTES_MAX: Final = 256 << 20
_REPORT_INTERVAL_US: Final = 60_000_000
_RETRY_S: Final = 30.0


class Archiver:
    """Copies one cluster to one repository. With `keep_s`, it prunes after each backup."""

    def __init__(
        self,
        executor: RemoteExecutor,
        repository: Repository,
        report: Callable[[str], None],
        keep_s: float | None = None,
    ) -> None:
        self._executor = executor
        self._repository = repository
        self._report = report
        self._keep_s = keep_s
        # The log has its own connections, so that it is archived during a backup.
        self._source, self._log_source = Source(executor), Source(executor)
        self._lock = asyncio.Lock()
        self._newest: Backup | None = None

    async def create(self, *, is_full: bool = False) -> Backup:
        """Add a backup. After an error, the repository has the complete backup or only unused blocks."""
        async with self._lock:
            with closing(self._source):
                backup = self._newest = await self._create(is_full=is_full)
                self._report(str(backup))
                await self._publish(self._source, "backup", backup.cluster.time_us)
        if self._keep_s is not None:
            self._repository.prune(backup.cluster.time_us - round(self._keep_s * 1e6))
        return backup

    async def _create(self, *, is_full: bool) -> Backup:
        source, repository = self._source, self._repository
        repository.claim(cluster := await source.describe())
        number = repository.highest("backups") + 1
        parent = self._readable(number - 1)
        # After a gap, the log may end before or after the last backup.
        for head in (*_starts(parent).values(), *self._ends().values()):
            if is_group(head.part):
                with suppress(HistoryCollected):
                    await source.on_any(partial(_open_log, source, head))
        try:
            backup = await self._save(Backup(number, cluster, [], []), parent.images if parent and not is_full else [])
        except Corrupt as cause:
            self._report(f"warning: {cause}; saving a full backup")
            backup = await self._save(Backup(number, cluster, [], []), [])
        repository.write(f"backups/{number}", backup)
        if number < repository.highest("pruned"):
            raise Conflict("other runs have saved newer backups; this one saved nothing")
        return backup

    def _readable(self, number: int) -> Backup | None:
        try:
            return self._repository.backup(number) if number else None
        except Corrupt as cause:
            self._report(f"warning: {cause}")
            return None

    def _ends(self) -> dict[str, Segment]:
        return {segment.part: segment for segment in self._repository.segments()}

    async def _save(self, backup: Backup, parents: list[Image]) -> Backup:
        source, layout = self._source, backup.cluster.layout

        async def save(part: str, at: Address) -> Image:
            return await self._image(backup.number, parents, at, await source.open(at, part), part=part, node=0)

        for group in range(1, layout.group_count + 1):
            backup.images.append(await source.on_any(partial(save, f"group.{group}")))
        for name, keyspace in sorted(layout.keyspaces.items()):
            if keyspace.is_leaderless:
                backup.images += await self._shares(backup, parents, f"keyspace.{name}")
            elif keyspace.kind != "raft":
                backup.images.append(await source.on_any(partial(save, f"keyspace.{name}")))
        backup.cluster = msgspec.structs.replace(backup.cluster, time_us=(await source.describe()).time_us)
        return backup

    async def _shares(self, backup: Backup, parents: list[Image], part: str) -> list[Image]:
        images: dict[int, Image] = {}
        reason = "give their addresses in --at"
        for at in self._source.addresses:
            try:
                view = await self._source.open(at, part)
                if view.node not in images:
                    images[view.node] = await self._image(backup.number, parents, at, view, part=part, node=view.node)
            except OperationError as cause:
                reason = str(cause)
        missing = f"{part} lacks the copies of nodes {sorted(backup.cluster.members.keys() - images)} ({reason})"
        if not copies_of_all(load_share(NodeId(node), MemoryBase(image.meta)) for node, image in images.items()):
            raise Unreachable(f"{missing}, and some keys have no other copy; nothing was saved")
        if backup.cluster.members.keys() - images:
            backup.warnings.append(f"{missing}; writes that only they have are not saved")
        return list(images.values())

    async def _image(
        self, number: int, parents: list[Image], at: Address, view: exports.Opened, *, part: str, node: int
    ) -> Image:
        """Store the keys of a view that differ from the previous backup."""
        parent = next((one for one in parents if (one.part, one.node) == (part, node) and _is_short(one)), None)
        old = self._repository.pairs(parent) if parent else iter(())
        digest, layer = Digest(), []
        async for block in _blocks(_differences(old, self._source.pairs(at, view), digest)):
            name = f"{number}-{sha256(msgspec.msgpack.encode(block)).hexdigest()}"
            has_pages = not (is_group(part) or node) and any(range_calls.rows.needs_format(*one) for one in block)
            layer.append((name, self._repository.write(f"blocks/{name}", block, has_pages=has_pages)))
        layers = (parent.layers if parent else []) + ([layer] if layer else [])
        return Image(part, node, view.position, view.checksum, view.time_us, self._source.meta, bytes(digest), layers)

    async def _publish(self, source: Source, name: str, time_us: int) -> None:
        """Pass a time to the nodes for their metrics, together with that of the last restore test."""
        times = (f"backup:{name}", time_us // 1_000, "backup:restore_test", self._repository.highest("tested") // 1_000)
        try:
            await source.on_any(lambda at: source.ask(at, "DONE", source.history, *times))
        except OperationError as cause:
            self._report(f"warning: the metrics of the nodes were not updated: {cause}")

    async def follow(self, next_backup: Callable[[float], float], interval_s: float) -> None:
        """Archive the log forever. Outages are reported and retried; only another history ends it with an error.

        Args:
            next_backup: Returns when a backup is due, given the time of the last one, both in seconds since 1970.
            interval_s: The pause between two segments.
        """
        with closing(self._log_source):
            self._repository.claim(await self._log_source.describe())
            self._newest = self._readable(self._repository.highest("backups")) or await self.create()
            self._report(f"archiving the log every {interval_s:g} s")
            tasks = [asyncio.create_task(work) for work in (self._archive(interval_s), self._schedule(next_backup))]
            try:
                await asyncio.gather(*tasks)
            finally:
                for task in tasks:
                    task.cancel()

    async def _schedule(self, next_backup: Callable[[float], float]) -> None:
        while True:
            await asyncio.sleep(1)
            due_s = next_backup(self._newest.cluster.time_us / 1e6) if self._newest else 0
            if due_s <= self._executor.env.clock.wall_ns() / 1e9:
                try:
                    self._source.addresses = list(self._log_source.addresses)
                    await self.create()
                except (OperationError, Corrupt, OSError) as cause:
                    self._report(f"warning: {cause}; the next attempt is in {_RETRY_S:g} s")
                    await asyncio.sleep(_RETRY_S)

    async def _archive(self, interval_s: float) -> None:
        source, heads, published_us = self._log_source, self._ends(), 0
        while True:
            try:
                self._repository.claim(cluster := await source.describe())
                if await self._poll(cluster, heads) and abs(cluster.time_us - published_us) > _REPORT_INTERVAL_US:
                    await self._publish(source, "backup_log", published_us := cluster.time_us)
            except Fenced:
                raise
            except (OperationError, OSError) as cause:
                self._report(f"warning: the log is not being archived: {cause}")
            await asyncio.sleep(interval_s)

    async def _poll(self, cluster: exports.Description, heads: dict[str, Segment]) -> bool:
        """Add a segment to each part; return whether all have one. Without `_newest`, a backup is due at once."""
        if self._newest is None or self._newest.cluster.layout.keyspaces != cluster.layout.keyspaces:
            self._newest = None
            return False
        starts = _starts(self._newest)
        for part, start in starts.items():
            head = heads.get(part, start)
            try:
                heads[part] = await self._log_source.on_any(partial(self._segment, head))
            except (HistoryCollected, TooLarge) as cause:
                self._report(f"warning: gap in the log of {part} after {to_date(head.time_us)}: {cause}")
                heads.pop(part, None)
                if start.position <= head.position:
                    self._newest = None
        return starts.keys() <= heads.keys()

    async def _segment(self, head: Segment, at: Address) -> Segment:
        view, rows, size_bytes = await _open_log(self._log_source, head, at), [], 0
        async for _number, row in self._log_source.pairs(at, view):
            rows.append(msgspec.Raw(row))
            if (size_bytes := size_bytes + len(row)) > SEGMENT_BYTES_MAX:
                raise TooLarge(f"more than {SEGMENT_BYTES_MAX:,} bytes were written since")
        # An empty segment is replaced by the next one, so that an idle cluster adds no objects.
        since = head.position if head.row_count else head.since
        segment = Segment(view.position, view.time_us, since, view.checksum, len(rows), head.part)
        writes = (msgspec.msgpack.decode(row)[::2] for row in rows if not is_group(head.part))
        self._repository.write(str(segment), rows, has_pages=any(range_calls.rows.needs_format(*one) for one in writes))
        if not head.row_count and head != segment:
            self._repository.objects.delete(str(head))
        return segment


def _starts(backup: Backup | None) -> dict[str, Segment]:
    """Return an empty segment at the position of each image."""
    images = backup.logged if backup else []
    return {one.part: Segment(one.position, one.time_us, one.position, one.checksum, 0, one.part) for one in images}


async def _open_log(source: Source, head: Segment, at: Address) -> exports.Opened:
    """Open the log after a segment. Raise Fenced if the node's log does not contain the end of the segment."""
    view = await source.open(at, head.part, head.position)
    if view.position < head.position or (head.checksum and view.since_checksum not in (0, head.checksum)):
        raise Fenced(
            f"the log of {head.part} differs from the repository at index {head.position}, as if the nodes ran on old "
            "copies of their directories; nothing was saved. Use a new repository"
        )
    return view


def _is_short(image: Image) -> bool:
    """Return whether an image may get another layer. This limits the time and memory of a restore."""
    sizes = [sum(size for _name, size in layer) for layer in image.layers]
    return len(sizes) < LAYER_COUNT_MAX and sum(sizes[1:]) <= sum(sizes[:1])


async def _differences(old: Iterator[Pair], new: AsyncIterator[Pair], digest: Digest) -> AsyncIterator[Change]:
    """Yield the changes between two sorted sequences, and add the new one to a digest."""
    known = next(old, None)
    async for pair in new:
        digest.add(pair)
        while known and known[0] < pair[0]:
            yield known[0], None
            known = next(old, None)
        if known != pair:
            yield pair
        if known and known[0] == pair[0]:
            known = next(old, None)
    while known:
        yield known[0], None
        known = next(old, None)


async def _blocks(changes: AsyncIterator[Change]) -> AsyncIterator[list[Change]]:
    block, size_bytes = [], 0
    async for key, value in changes:
        block.append((key, value))
        if (size_bytes := size_bytes + len(key) + len(value or b"")) >= BLOCK_BYTES:
            yield block
            block, size_bytes = [], 0
    if block:
        yield block
