"""Read segments back, and tell blocks that a crash has torn from damaged ones.

Theory. A flush writes one block, and one sync makes it stable; the next flush starts only after that. So after a crash,
only blocks that no completed sync covers can be missing or torn, and a later one may be intact after a missing one. All
of them are at the end of the last segment. None of them was acknowledged, so cutting them off loses nothing.

Damage in the middle of the log looks the same: an invalid block with valid ones after it. To tell the
two apart, each block records up to which ordinal the log was stable when it was written. If the first invalid block
begins with ordinal E:

    a valid block header after it records "stable up to E or more"   E had been acknowledged: damage, never cut
    no block header after it does                                    torn: cut here

The cut also removes valid blocks after a torn one: they belong to the same unfinished sync or to no sync.

An idle log writes a *mark* (a block without frames) soon after its last sync, and also when it is closed or begins a
new segment, so that a later block covers every block. Only the last segment can be torn: every other one was stable
before its successor was created. The log itself cannot show that its last blocks or a file at either end are gone;
`extent` does.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import pairwise

from quorate.base.env import Disk
from quorate.kernel import GroupId, NodeId
from quorate.kernel.errors import Corrupt, DiskError, ForeignData
from quorate.node.storage.base import REMEDY
from quorate.node.storage.blocks import (
    BLOCK_HEADER_BYTES,
    BLOCK_MAGIC,
    FORMAT_VERSION,
    HEADER_BYTES,
    Frame,
    SegmentHeader,
    content_of,
    decode_block_header,
    decode_segment_header,
    frames_of,
)
from quorate.node.storage.extent import EXTENT_FILE, Extent, read_extent

LOG_PREFIX = "log/"
SUFFIX = ".wal"

ADVICE = f"The node may have lost votes and entries that it acknowledged, so it must not use this data. {REMEDY}"


@dataclass(frozen=True, kw_only=True)
class Cut:
    """The torn end of a log after a crash."""

    name: str
    # The log is cut at this offset.
    offset: int
    byte_count: int
    # Why the data at the offset is invalid.
    reason: str


@dataclass(kw_only=True)
class Segment:
    """One file of the log, either read back or being written."""

    name: str
    number: int
    first_ordinal: int
    # Of the last frame in the segment; first_ordinal - 1 if it has no frames.
    last_ordinal: int
    # End of the last valid block.
    end_offset: int
    # Last ordinal of each group that has frames here.
    last_ordinals: dict[GroupId, int] = field(default_factory=dict)
    block_count: int = 0
    record_count: int = 0
    # Highest durable ordinal recorded in a block, and the end of the block with that frame; 0 if it is in an earlier
    # segment. Only the bytes before this offset are known to have been synced.
    durable_ordinal: int = 0
    unmarked_offset: int = 0
    cut: Cut | None = None


def segment_name(number: int) -> str:
    """Return the name of a segment; names sort by number."""
    return f"{LOG_PREFIX}{number:016d}{SUFFIX}"


def segment_names(disk: Disk) -> list[tuple[int, str]]:
    """Return number and name of each segment, in order; ignore other files."""
    found: list[tuple[int, str]] = []
    for name in disk.names(LOG_PREFIX):
        digits = name[len(LOG_PREFIX) : -len(SUFFIX)]
        if name.endswith(SUFFIX) and digits.isascii() and digits.isdigit() and name == segment_name(int(digits)):
            found.append((int(digits), name))
    return found


def read_all(disk: Disk, name: str) -> bytes:
    """Return a whole file; raise DiskError."""
    file = disk.open(name)
    try:
        size_bytes = file.size_bytes()
        data = file.read(0, size_bytes)
    finally:
        file.close()
    if len(data) != size_bytes:
        raise DiskError(f"{name}: read {len(data)} of {size_bytes} bytes")
    return data


def read_header(name: str, number: int, data: bytes, *, is_last: bool) -> SegmentHeader | None:
    """Return the header of a segment; None if a crash interrupted its creation, so that it never held a block.

    Raises:
        Corrupt: the header is damaged, although the segment was in use.
    """
    header = decode_segment_header(data)
    if header is None:
        # The header is stable before the first block is written, so a longer file had a valid header.
        if is_last and len(data) <= HEADER_BYTES:
            return None
        raise Corrupt(f"{name}: the header (offset 0) is damaged. {ADVICE}")
    if header.number != number:
        raise Corrupt(f"{name}: the header belongs to segment {header.number} (offset 0). {ADVICE}")
    return header


def read_segment(name: str, header: SegmentHeader, data: bytes, *, is_last: bool) -> tuple[Segment, list[Frame]]:
    """Return the description of a segment, and its frames.

    Raises:
        Corrupt: acknowledged data is damaged.
    """
    number = header.number
    segment = Segment(
        name=name,
        number=number,
        first_ordinal=header.first_ordinal,
        last_ordinal=header.first_ordinal - 1,
        end_offset=HEADER_BYTES,
        durable_ordinal=header.first_ordinal - 1,
    )
    found: list[Frame] = []
    ends: list[tuple[int, int]] = []
    while segment.end_offset < len(data):
        offset = segment.end_offset
        expected = segment.last_ordinal + 1
        block = decode_block_header(data, offset, number=number)
        if block is None and not data[offset:].strip(b"\0"):
            break  # reserved space
        if block is None:
            _cut_or_raise(segment, data, "no valid block header", is_last=is_last)
            break
        content = content_of(data, offset, block)
        if content is None:
            _cut_or_raise(segment, data, "the block is truncated or damaged", is_last=is_last)
            break
        if block.first_ordinal != expected:
            # A crash cannot leave a valid block with the wrong ordinals.
            raise Corrupt(
                f"{name}: expected ordinal {expected} at offset {offset}, found {block.first_ordinal}. {ADVICE}"
            )
        frames = _frames(name, offset, content, first_ordinal=block.first_ordinal, last_ordinal=block.last_ordinal)
        for frame in frames:
            segment.last_ordinals[frame.group] = frame.ordinal
            segment.record_count += len(frame.records)
        found += frames
        segment.block_count += 1
        segment.last_ordinal = block.last_ordinal
        segment.durable_ordinal = max(segment.durable_ordinal, block.durable_ordinal)
        segment.end_offset = offset + BLOCK_HEADER_BYTES + block.content_bytes
        if frames:
            ends.append((block.last_ordinal, segment.end_offset))
    segment.unmarked_offset = max((end for ordinal, end in ends if ordinal <= segment.durable_ordinal), default=0)
    return segment, found


def _frames(name: str, offset: int, content: bytes, *, first_ordinal: int, last_ordinal: int) -> list[Frame]:
    try:
        frames = list(frames_of(content))
    except ValueError as cause:
        raise Corrupt(f"{name}: the block at offset {offset} has invalid frames: {cause}. {ADVICE}") from cause
    ordinals = range(first_ordinal, first_ordinal + len(frames))
    if [frame.ordinal for frame in frames] != list(ordinals) or ordinals.stop != last_ordinal + 1:
        raise Corrupt(f"{name}: the frames of the block at offset {offset} are out of order. {ADVICE}")
    return frames


def _cut_or_raise(segment: Segment, data: bytes, reason: str, *, is_last: bool) -> None:
    """Cut the segment at an invalid block if a crash tore it; raise Corrupt if it is damaged. See the module."""
    offset, lost = segment.end_offset, segment.last_ordinal + 1
    if not is_last:
        raise Corrupt(f"{segment.name}: {reason} (offset {offset}), and a later segment exists. {ADVICE}")
    found = data.find(BLOCK_MAGIC, offset)
    while found >= 0:
        block = decode_block_header(data, found, number=segment.number)
        if block is not None and block.durable_ordinal >= lost:
            raise Corrupt(
                f"{segment.name}: {reason} (offset {offset}), but ordinal {lost} was stable: "
                f"the block at offset {found} records it. {ADVICE}"
            )
        found = data.find(BLOCK_MAGIC, found + 1)
    segment.cut = Cut(name=segment.name, offset=offset, byte_count=len(data) - offset, reason=reason)


def verify_segment(disk: Disk, segment: Segment) -> Iterator[int]:
    """Read the blocks of a segment of an open log, and yield the size of each. Raise Corrupt."""
    name, offset, end_offset = segment.name, HEADER_BYTES, segment.end_offset
    with suppress(FileNotFoundError), closing(disk.open(name)) as file:  # the log may have removed it
        read_header(name, segment.number, file.read(0, HEADER_BYTES), is_last=False)
        while offset < end_offset:
            block = decode_block_header(file.read(offset, BLOCK_HEADER_BYTES), 0, number=segment.number, origin=offset)
            size_bytes = BLOCK_HEADER_BYTES + (block.content_bytes if block else 0)
            if block is None or content_of(file.read(offset, size_bytes), 0, block) is None:
                raise Corrupt(f"{name}: the block at offset {offset} is damaged. {ADVICE}")
            offset += size_bytes
            yield size_bytes


def _check_chain(segments: Sequence[Segment]) -> None:
    """Raise Corrupt unless each segment continues where the previous one ends."""
    for before, after in pairwise(segments):
        if after.number != before.number + 1:
            raise Corrupt(f"{after.name}: the previous segment, {segment_name(after.number - 1)}, is missing. {ADVICE}")
        if after.first_ordinal != before.last_ordinal + 1:
            raise Corrupt(
                f"{before.name}: ends with ordinal {before.last_ordinal} at offset {before.end_offset}, "
                f"but {after.name} begins with {after.first_ordinal}. {ADVICE}"
            )


def _check_extent(segments: Sequence[Segment], extent: Extent) -> None:
    """Raise Corrupt if the log holds less than it did."""
    if segments and 0 < extent.first_segment < segments[0].number:
        raise Corrupt(f"{segment_name(extent.first_segment)}: the oldest file of the log is missing. {ADVICE}")
    if extent.last_segment > (segments[-1].number if segments else 0):
        loss = f"{segment_name(extent.last_segment)}: the newest file of the log is missing or has no header"
    elif segments and extent.stable_ordinal > (last := segments[-1]).last_ordinal:
        loss = (
            f"{last.name}: the log is damaged or shortened at offset {last.end_offset}; it ends with ordinal "
            f"{last.last_ordinal}, but ordinal {extent.stable_ordinal} was stable"
        )
    else:
        return
    raise Corrupt(f"{loss}. {ADVICE} If no other copy exists, delete the file {EXTENT_FILE!r} to accept the loss.")


class Log:
    """The content of a log as read, before anything is changed."""

    def __init__(self, disk: Disk, owner: tuple[NodeId, str] | None = None) -> None:
        """Prepare to read a log; `owner` is the node and the cluster that it must belong to, if they are known."""
        self.segments: list[Segment] = []
        # (ordinal, record) of each group, in order.
        self.groups: dict[GroupId, list[tuple[int, bytes]]] = {}
        # See `SegmentHeader.directory`.
        self.directory = 0
        # Name of a last segment whose creation was interrupted.
        self.unfinished: str | None = None
        self._disk = disk
        self._owner = owner

    @property
    def cut(self) -> Cut | None:
        """The torn end, which the next start removes; this is not damage."""
        return self.segments[-1].cut if self.segments else None

    @property
    def record_count(self) -> int:
        """The number of records."""
        return sum(segment.record_count for segment in self.segments)

    def read(self) -> Iterator[None]:
        """Read the whole log; yield after each segment.

        Raises:
            Corrupt: acknowledged data is damaged; the message gives file, offset and remedy.
            ForeignData: the log belongs to another node or cluster, or has an unknown format.
            DiskError: a file cannot be read.

        Complexity: O(bytes of the log), in time and memory.
        """
        extent, names = read_extent(self._disk), segment_names(self._disk)
        for place, (number, name) in enumerate(names):
            is_last = place == len(names) - 1
            data = read_all(self._disk, name)
            header = read_header(name, number, data, is_last=is_last)
            if header is None:
                self.unfinished = name
                if number > 1 and not self.segments:
                    raise Corrupt(
                        f"{name}: incomplete header (offset 0), and the previous segment is missing. {ADVICE}"
                    )
                break
            self._check_owner(name, header)
            self.directory = header.directory
            segment, frames = read_segment(name, header, data, is_last=is_last)
            self.segments.append(segment)
            for frame in frames:
                records = self.groups.setdefault(frame.group, [])
                records.extend((frame.ordinal, record) for record in frame.records)
            yield
        _check_chain(self.segments)
        if self.unfinished is not None and self.cut is not None:
            # The next segment is created only when this one is completely stable.
            raise Corrupt(f"{self.segments[-1].name}: damaged at offset {self.segments[-1].end_offset}. {ADVICE}")
        _check_extent(self.segments, extent)

    def _check_owner(self, name: str, header: SegmentHeader) -> None:
        if header.version != FORMAT_VERSION:
            raise ForeignData(f"{name}: has format {header.version}, but this version reads {FORMAT_VERSION}")
        self._owner = self._owner or (header.node, header.cluster)
        if (header.node, header.cluster) != self._owner:
            node, cluster = self._owner
            raise ForeignData(
                f"{name}: belongs to node {header.node} of cluster {header.cluster!r}, "
                f"not to node {node} of cluster {cluster!r}"
            )
