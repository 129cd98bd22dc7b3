"""The write-ahead log, shared by all groups of a node: one write and one sync per turn of the event loop.

Writing. `append` puts records into a buffer and returns an ordinal. `flush`, once per turn, writes the whole buffer as
one block (see `blocks`) and starts one sync. While a sync is in flight, further turns only fill the buffer, and the
next block writes all of it (group commit). `on_stable(ordinal)` reports that everything up to an ordinal survives a
crash. A small block on a fast device is synced inline, which saves two thread switches. All other blocks are synced in
the background, without blocking the loop.

Contract for the host.

- Every `append` is one *frame* with its own ordinal, which all its records share. A crash keeps or loses it as a whole.
- Nothing may be acknowledged before `on_stable` reports its ordinal. After `on_failed`, nothing becomes stable.
- `release(group, ordinal)` reports that the frames of this group below the ordinal are no longer needed. It takes
  effect when everything appended before the call is stable. The usual order is: write a checkpoint; append the small
  records that must survive again (hard state, snapshot marker); release up to the oldest frame still needed.
- Segments are deleted oldest first, once every group with frames in a segment has released them. A group that never
  appends or releases keeps its segment and all later ones. `holding_back` returns such groups, so that the host can
  append their small records again and release the old ones. The log never copies frames between segments.
- After a restart, `recovered(group)` returns all frames of the remaining segments, including released ones. Replaying
  them must give the same result whether or not earlier released frames are still there.

Reserved space. A sync that changes the length of a file also commits the file system's journal, which processes cannot
do in parallel. So the log writes zeros ahead and later overwrites them. On ext4, this halves the time of a sync and
avoids the slowest ones. Zeros at the end of the file are the end of the log, not a torn block.

Full disk. If a block does not fit, the log truncates the partial write and keeps the records in the buffer, because the
protocol machines already rely on them. It retries, together with newer records, until there is space. The log never
uses the last sixteenth of `free_bytes_min`: a checkpoint or a small snapshot needs it to free space.
`is_short_of_space` becomes true when less than `free_bytes_min` is free; `node/server/space.py` describes how the node
reacts. Below three times `free_bytes_min` (`is_tight`), the log creates smaller segments, which can be deleted sooner.

Failures. After a failed sync, the content of the device is unknown, so the log stops permanently. When a log is opened
again, it first rewrites in place everything that no later block records as stable, and then syncs. After a failed sync,
the page cache can hold clean pages that never reached the device, and reading them back would look like durable data.
That includes marks and the header of a new segment: they hold no records, but the log does not open with a hole there.

Source: group commit: DeWitt et al. 1984; telling torn from damaged: Alagappan et al. 2018 (protocol-aware recovery);
failed syncs: Rebello et al. 2020.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence

from quorate.base.env import Background, Disk, File
from quorate.kernel import GroupId, NodeId, marks
from quorate.kernel.errors import DiskFull, StorageError, UsageError
from quorate.node.storage.blocks import (
    BLOCK_HEADER_BYTES,
    CLUSTER_BYTES_MAX,
    HEADER_BYTES,
    encode_block_header,
    encode_frame,
    encode_segment_header,
)
from quorate.node.storage.extent import ExtentFile
from quorate.node.storage.scan import Log, Segment, segment_name
from quorate.node.storage.syncs import Syncs, run_in_background, run_inline, sync_if_quick

log = logging.getLogger("quorate.wal")

# A block is synced inline if it has at most this many bytes …
INLINE_BYTES_MAX = 262_144
# … and recent syncs took at most this long on average. Greater: the event loop blocks longer.
INLINE_SYNC_S_MAX = 0.004
# After a slower sync, a new segment (four syncs) is postponed, and segments are begun and removed in the background.
ROLL_SYNC_S_MAX = 0.010
# Delay before a write to a full disk is retried.
RETRY_S = 0.2
# Delay before an idle log writes a mark.
MARK_S = 1.0


class WriteAheadLog:
    """The log of one node; see the module. Created by `open`."""

    _extent: ExtentFile

    def __init__(
        self,
        disk: Disk,
        *,
        node: NodeId,
        cluster: str,
        segment_bytes_max: int,
        free_bytes_min: int,
        reserve_bytes: int,
        inline_bytes_max: int,
    ) -> None:
        self.background = Background()
        self.on_stable: Callable[[int], None] = lambda _ordinal: None
        self.on_full: Callable[[DiskFull], None] = lambda _cause: None
        self.on_failed: Callable[[StorageError], None] = lambda _cause: None
        self.on_synced: Callable[[int], None] = lambda _span_ns: None
        self._may_record_start: Callable[[], bool] = lambda: False
        # The content of the log when it was opened.
        self.recovery = Log(disk, (node, cluster))
        # Ordinals of the last appended frame and of the last stable one.
        self.last_ordinal = 0
        self.stable_ordinal = 0
        # Number of blocks written, and of those synced inline.
        self.block_count = 0
        self.inline_count = 0
        # For drills: added to every sync of a block.
        self.sync_delay_s = 0.0
        self._disk = disk
        self._node = node
        self._cluster = cluster
        # See `SegmentHeader.directory`.
        self.directory = 0
        self._segment_bytes_max = segment_bytes_max
        self._free_bytes_min = free_bytes_min
        # Unused space inside the state files, which checkpoints use first; updated by the node.
        self.reusable_bytes = 0
        self._zeros = bytes(reserve_bytes)
        self._inline_bytes_max = inline_bytes_max
        # File length of the last segment, including reserved space.
        self._reserved_offset = 0
        self.segments: list[Segment] = []
        self._file: File | None = None
        # The buffer: frames that are not written yet.
        self._parts: list[bytes] = []
        self._groups: dict[GroupId, int] = {}
        self._waiting_bytes = 0
        # Last ordinal written in a block, and the highest that a block records as stable.
        self._written_ordinal = 0
        self._marked_ordinal = 0
        self._floors: dict[GroupId, int] = {}
        self._releases: list[tuple[int, GroupId, int]] = []
        self._task: asyncio.Task[None] | None = None
        # Segments that are no longer needed, and the task that removes them from a slow disk.
        self._released: list[Segment] = []
        self._remover: asyncio.Task[bool] | None = None
        self._sync_s = self._last_sync_s = 0.0
        self._is_full = False
        self._is_short = False
        # Whether the log should save space; updated by `is_short_of_space`.
        self.is_tight = False
        self._failure: StorageError | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    # -- opening --------

    @classmethod
    async def open(
        cls,
        disk: Disk,
        *,
        node: NodeId,
        cluster: str,
        segment_bytes_max: int = 64 << 20,
        free_bytes_min: int = 64 << 20,
        reserve_bytes: int = 0,
        inline_bytes_max: int = INLINE_BYTES_MAX,
        directory: int = 0,
        may_record_start: Callable[[], bool] = lambda: False,
    ) -> "WriteAheadLog":
        """Recover the log from the disk and prepare it for appending.

        Args:
            disk: the node's directory; the log uses names below `log/`.
            node: the node that owns the log.
            cluster: name of the node's cluster; at most 200 bytes.
            segment_bytes_max: the log begins a new segment when the last one reaches this size. Greater: fewer files,
                but one old record keeps more data on disk.
            free_bytes_min: `is_short_of_space` is true when less than this is free.
            reserve_bytes: zeros written ahead when the end of the file is reached. Greater: longer but rarer pauses.
            inline_bytes_max: larger blocks are synced in the background. Greater: fewer thread switches, but the loop
                blocks longer.
            directory: a random number that a new log gets, and an existing one ignores.
            may_record_start: false while an earlier release may run here again, which would delete segments without
                updating the extent.

        Raises:
            Corrupt: acknowledged data is damaged; the message gives file, offset and remedy.
            ForeignData: the log belongs to another node or cluster, or has an unknown format.
            DiskError, DiskFull, SyncFailed: the disk fails, or has no space for a segment header.

        Complexity: O(bytes of the log); reads one segment at a time.
        """
        if len(cluster.encode()) > CLUSTER_BYTES_MAX:
            raise UsageError(
                f"the cluster name must have at most {CLUSTER_BYTES_MAX} bytes, got {len(cluster.encode())}"
            )
        self = cls(
            disk,
            node=node,
            cluster=cluster,
            segment_bytes_max=segment_bytes_max,
            free_bytes_min=free_bytes_min,
            reserve_bytes=reserve_bytes,
            inline_bytes_max=inline_bytes_max,
        )
        self._may_record_start = may_record_start
        found = self.recovery
        for _ in found.read():
            await asyncio.sleep(0)
        self.segments = list(found.segments)
        self.directory = found.directory if found.segments else directory
        if found.segments:
            last = found.segments[-1]
            self.last_ordinal = self.stable_ordinal = self._written_ordinal = last.last_ordinal
            self._marked_ordinal = last.durable_ordinal
        if found.unfinished is not None:
            disk.remove(found.unfinished)
            disk.sync_names()
        self._extent = ExtentFile(disk, self._fail)  # both branches below make its name durable
        if found.segments:
            self._make_stable(found.segments[-1])
        else:
            run_inline(disk, self._begin_segment(1))
        self._record_extent().sync_now()
        return self

    def _make_stable(self, segment: Segment) -> None:
        """Make the recovered log stable: cut the torn end, rewrite all not recorded as stable, and sync."""
        file = self._disk.open(segment.name)
        cut = segment.cut
        if cut is not None:
            marks.hit("wal: torn tail cut")
            log.warning(
                "%s: %d bytes from offset %d were never acknowledged and are cut (%s)",
                cut.name,
                cut.byte_count,
                cut.offset,
                cut.reason,
            )
            file.truncate(segment.end_offset)
        if (begin := segment.unmarked_offset) < segment.end_offset:
            file.write(begin, file.read(begin, segment.end_offset - begin))
        file.sync_now()
        self._disk.sync_names()
        self._file = file
        self._reserved_offset = file.size_bytes()

    def recovered(self, group: GroupId) -> list[tuple[int, bytes]]:
        """Return the recovered (ordinal, record) pairs of a group, in order; a second call returns nothing."""
        return self.recovery.groups.pop(group, [])

    def recovered_groups(self) -> list[GroupId]:
        """Return the groups for which `recovered` has not been called yet, sorted."""
        return sorted(self.recovery.groups)

    # -- writing --------

    def append(self, group: GroupId, records: Sequence[bytes]) -> int:
        """Add records of a group to the buffer for the next flush; return their common ordinal.

        Complexity: O(records).
        """
        assert not self._is_closed, "the log is closed"
        self.last_ordinal += 1
        parts = encode_frame(group, self.last_ordinal, list(records))
        self._parts += parts
        self._waiting_bytes += sum(map(len, parts))
        self._groups[group] = self.last_ordinal
        return self.last_ordinal

    def flush(self) -> None:
        """Write the buffer as one block and start to sync it; called once per turn of the loop.

        Does nothing while a sync is in flight; the buffer is flushed when that sync completes.
        """
        if not self._parts or self._task is not None or self._failure is not None:
            return
        if (self._is_full or self.is_tight) and self._lacks_space():
            self._become_full(DiskFull("the remaining disk space is reserved for checkpoints"))
            return
        is_light = self._waiting_bytes <= self._inline_bytes_max and self._sync_s <= INLINE_SYNC_S_MAX
        try:
            if self._is_roll_due():
                if self._last_sync_s > ROLL_SYNC_S_MAX:
                    self._task = self.background.spawn(self._roll_in_background(), "wal roll", is_vital=True)
                    return
                run_inline(self._disk, self._roll())
            self._write_block()
        except DiskFull as cause:
            self._become_full(cause)
            return
        except StorageError as cause:
            self._fail(cause)
            return
        self._is_full = False
        if not is_light or self.sync_delay_s or not self._sync_inline():
            work = self._sync_in_background(self._written_ordinal)
            self._task = self.background.spawn(work, "wal sync", is_vital=True)

    def _lacks_space(self) -> bool:
        """Return whether writing the buffer would use space that is kept for checkpoints."""
        growth = self.segments[-1].end_offset + BLOCK_HEADER_BYTES + self._waiting_bytes - self._reserved_offset
        return growth > 0 and self._disk.free_bytes() < growth + self._free_bytes_min // 16

    def _write_block(self) -> None:
        """Append the buffer as a block, or a mark if it is empty; if it does not fit, truncate the partial write."""
        file, segment = self._open_file(), self.segments[-1]
        content = b"".join(self._parts)
        header = encode_block_header(
            content,
            number=segment.number,
            offset=segment.end_offset,
            first_ordinal=self._written_ordinal + 1,
            last_ordinal=self.last_ordinal if content else self._written_ordinal,
            durable_ordinal=self.stable_ordinal,
        )
        try:
            file.write(segment.end_offset, header + content)
        except DiskFull:
            self._truncate_reserved(file)
            raise
        segment.end_offset += len(header) + len(content)
        if segment.end_offset > self._reserved_offset:
            self._reserved_offset = segment.end_offset
            self._reserve(file)
        segment.block_count += 1
        self._marked_ordinal = self.stable_ordinal
        self.block_count += 1
        if content:
            segment.last_ordinals.update(self._groups)
            segment.last_ordinal = self._written_ordinal = self.last_ordinal
            self._parts.clear()
            self._groups.clear()
            self._waiting_bytes = 0

    def _reserve(self, file: File) -> None:
        """Write zeros after the last block; they become stable with the sync of that block."""
        if self._zeros and not self.is_tight:
            try:
                file.write(self._reserved_offset, self._zeros)
            except DiskFull:
                self._truncate_reserved(file)
            else:
                self._reserved_offset += len(self._zeros)

    def _truncate_reserved(self, file: File) -> None:
        """Truncate the file after the last valid block."""
        self._reserved_offset = self.segments[-1].end_offset
        file.truncate(self._reserved_offset)

    def _sync_inline(self) -> bool:
        """Return False if the sync must go on in the background."""
        begin = (loop := asyncio.get_running_loop()).time()
        try:
            if not sync_if_quick(self._open_file()):
                return False
        except StorageError as cause:
            self._fail(cause)
            return True
        self.inline_count += 1
        self._note_sync_time(loop.time() - begin)
        self._become_stable(self._written_ordinal)
        return True

    async def _sync_in_background(self, ordinal: int) -> None:
        loop = asyncio.get_running_loop()
        begin = loop.time()
        if self.sync_delay_s:
            await asyncio.sleep(self.sync_delay_s)
        try:
            await self._open_file().sync()
        except StorageError as cause:
            self._task = None
            self._fail(cause)
            return
        self._note_sync_time(loop.time() - begin)
        self._task = None
        self._become_stable(ordinal)
        self.flush()

    def _note_sync_time(self, span_s: float) -> None:
        self.on_synced(round(span_s * 1e9))
        self._sync_s += (span_s - self._sync_s) / 8
        self._last_sync_s = span_s

    def _become_stable(self, ordinal: int) -> None:
        self.stable_ordinal = ordinal
        try:
            self._record_extent()
        except StorageError as cause:
            self._fail(cause)
        if self._failure is not None:
            return
        if self._releases:
            self._apply_releases()
        if self._timer is None and not self._is_closed:
            self._timer = asyncio.get_running_loop().call_later(MARK_S, self.background.call, self._on_timer)
        self.on_stable(ordinal)

    def _record_extent(self) -> File:
        first_segment = self.segments[0].number if self._may_record_start() else 0
        self._extent.write(first_segment, self.segments[-1].number, self.stable_ordinal)
        return self._extent.file

    def _on_timer(self) -> None:
        """Sync the extent. Write a mark if the log is idle, or retry after a full disk."""
        self._timer = None
        self._extent.begin_sync(self.background)
        if self._parts:
            self.flush()
        elif self._task is None and self._failure is None and self._marked_ordinal < self.stable_ordinal:
            try:
                self._write_block()
            except DiskFull:
                marks.hit("wal: no room for a mark")
            except StorageError as cause:
                self._fail(cause)

    # -- failures --------

    def _become_full(self, cause: DiskFull) -> None:
        marks.hit("wal: disk full")
        self._retry_later()
        if not self._is_full:
            self._is_full = True
            log.error("the log cannot be written, so this node refuses writes: %s", cause)
            self.on_full(cause)

    def _retry_later(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(RETRY_S, self.background.call, self._on_timer)

    def _fail(self, cause: StorageError) -> None:
        if self._failure is None:
            self._failure = cause
            self.on_failed(cause)

    @property
    def is_short_of_space(self) -> bool:
        """Whether disk space is low, or a block waits for space.

        Becomes false again only when 1.25 * `free_bytes_min` is free, to avoid flapping. The log cannot use unused
        space inside the state files, so that space counts at most as much as the free space of the disk.
        """
        floor, free_bytes = self._free_bytes_min, self._disk.free_bytes()
        usable_bytes = free_bytes + min(self.reusable_bytes, free_bytes)
        self._is_short = usable_bytes < (floor + floor // 4 if self._is_short else floor)
        self.is_tight = free_bytes < 3 * floor
        return self._is_short or self._is_full

    @property
    def is_full(self) -> bool:
        """Whether a block waits for space."""
        return self._is_full

    # -- segments --------

    def _open_file(self) -> File:
        assert self._file is not None, "an open log has a last segment"
        return self._file

    def _is_roll_due(self) -> bool:
        segment = self.segments[-1]
        bytes_max = self._segment_bytes_max // 16 if self.is_tight else self._segment_bytes_max
        if segment.end_offset < bytes_max or segment.last_ordinal < segment.first_ordinal:
            return False
        return self._last_sync_s <= ROLL_SYNC_S_MAX or segment.end_offset >= 2 * bytes_max or self.is_tight

    async def _roll_in_background(self) -> None:
        has_rolled, self._task = await self._maybe_complete(self._roll()), None
        if has_rolled:
            self.flush()

    async def _maybe_complete(self, work: Syncs) -> bool:
        try:
            await run_in_background(self._disk, work)
        except (DiskFull, StorageError) as cause:
            self._become_full(cause) if isinstance(cause, DiskFull) else self._fail(cause)
            return False
        return True

    def _roll(self) -> Syncs:
        """Begin a new segment, while no block is written or synced. After DiskFull, nothing has changed."""
        assert self.stable_ordinal == self._written_ordinal, "a segment must be stable before the next one begins"
        file = self._open_file()
        if self._marked_ordinal < self.stable_ordinal:
            parts, self._parts = self._parts, []
            try:
                self._write_block()
            finally:
                self._parts = parts
        self._truncate_reserved(file)
        # Needed even if no mark was written above: the mark of an idle log is not synced when written.
        yield file
        yield from self._begin_segment(self.segments[-1].number + 1)
        file.close()
        yield self._record_extent()

    def _begin_segment(self, number: int) -> Syncs:
        """Create a new last segment, with its header stable before any block is written."""
        name = segment_name(number)
        header = encode_segment_header(
            number=number,
            first_ordinal=self._written_ordinal + 1,
            node=self._node,
            cluster=self._cluster,
            directory=self.directory,
        )
        file = self._disk.open(name, create=True)
        try:
            file.truncate(0)
            file.write(0, header)
        except StorageError:
            file.close()
            raise
        except DiskFull:
            file.close()
            self._disk.remove(name)
            raise
        yield from (file, None)
        self._file = file
        self._reserved_offset = HEADER_BYTES
        self.segments.append(
            Segment(
                name=name,
                number=number,
                first_ordinal=self._written_ordinal + 1,
                last_ordinal=self._written_ordinal,
                end_offset=HEADER_BYTES,
                durable_ordinal=self._written_ordinal,
            )
        )

    def release(self, group: GroupId, ordinal: int) -> None:
        """Release the frames of a group below an ordinal, once everything appended so far is stable."""
        self._releases.append((self.last_ordinal, group, ordinal))
        if self.stable_ordinal >= self.last_ordinal:
            self._apply_releases()

    def _apply_releases(self) -> None:
        kept: list[tuple[int, GroupId, int]] = []
        for barrier, group, ordinal in self._releases:
            if barrier <= self.stable_ordinal:
                self._floors[group] = max(ordinal, self._floors.get(group, 0))
            else:
                kept.append((barrier, group, ordinal))
        self._releases = kept
        while len(self.segments) > 1 and not self.holding_back():
            self._released.append(self.segments.pop(0))
        if not self._released or (self._remover is not None and not self._remover.done()):
            return
        if self._last_sync_s > ROLL_SYNC_S_MAX:
            self._remover = self.background.spawn(self._maybe_complete(self._remove()), "wal removal", is_vital=True)
            return
        try:
            run_inline(self._disk, self._remove())
        except StorageError as cause:
            self._fail(cause)

    def _remove(self) -> Syncs:
        while self._released and self._failure is None:
            released, self._released = self._released, []
            yield self._record_extent()
            for segment in released:
                self._disk.remove(segment.name)
                yield None  # each removal is stable before the next, so a crash leaves no gap

    def holding_back(self) -> tuple[GroupId, ...]:
        """Return the groups that still need frames of the oldest segment, sorted.

        Complexity: O(groups in the segment).
        """
        oldest = self.segments[0].last_ordinals
        return tuple(sorted(group for group, last in oldest.items() if self._floors.get(group, 0) <= last))

    @property
    def log_bytes(self) -> int:
        """Total size of all segments."""
        return sum(segment.end_offset for segment in self.segments)

    @property
    def segment_count(self) -> int:
        """The number of segments."""
        return len(self.segments)

    async def close(self) -> None:
        """Write and sync the buffer unless the disk is full or has failed; then write a final mark."""
        if self._is_closed:
            return
        while self._failure is None and (self._task is not None or (self._parts and not self._is_full)):
            self.flush()
            if self._task is not None:
                await self._task
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        file = self._open_file()
        if self._failure is None and not self._parts and self._marked_ordinal < self.stable_ordinal:
            try:
                self._write_block()
                await file.sync()
            except (StorageError, DiskFull) as cause:
                log.warning("could not write the final mark of the log: %s", cause)
        file.close()
        if self._remover is not None:
            await self._remover
        if self._failure is None:
            self._extent.begin_sync(self.background)
        await self._extent.close()
