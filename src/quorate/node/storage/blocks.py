"""The format of a log segment: one header, then blocks, each written by one flush.

    segment = header (256 bytes) block*
    header  = magic, version, cluster name length, reserved, segment number, first ordinal, node, cluster name,
              number of the directory, CRC
    block   = block header (40 bytes) content
    block header = magic, content bytes, first ordinal, last ordinal, durable ordinal, content CRC, header CRC
    content = frame*                                  (none in a *mark*, which only records its durable ordinal)
    frame   = group, ordinal, record count, length of each record, records

All integers are little-endian; every CRC is CRC-32C. A frame holds the records of one `append`; frame ordinals are
consecutive over the whole log. The header CRC of a block also covers its segment number and offset, so a block is valid
only where it was written: log bytes that were copied into a value are never mistaken for a block.
"""

import struct
from collections.abc import Iterator
from typing import NamedTuple

import google_crc32c

from quorate.kernel import GroupId, NodeId

FORMAT_VERSION = 1
SEGMENT_MAGIC = b"QRWALOG\n"
BLOCK_MAGIC = b"QBk\x9e"
HEADER_BYTES = 256
BLOCK_HEADER_BYTES = 40
CLUSTER_BYTES_MAX = 200

_SEGMENT = struct.Struct("<8sHHIQQQ200sQ4x")
_BLOCK = struct.Struct("<4sIQQQI")
_FRAME = struct.Struct("<IQI")
_PLACE = struct.Struct("<QQ")
_CRC = struct.Struct("<I")


class SegmentHeader(NamedTuple):
    """The decoded header of a segment."""

    version: int
    number: int
    # Ordinal of the first frame in this segment, whether or not it has been written.
    first_ordinal: int
    node: NodeId
    cluster: str
    # A random number, the same in all segments, so that peers notice a replaced directory; 0 in logs of older versions.
    directory: int


class BlockHeader(NamedTuple):
    """The decoded header of a block."""

    content_bytes: int
    first_ordinal: int
    # first_ordinal - 1 if the block has no frames.
    last_ordinal: int
    # All frames up to this ordinal were stable when the block was written.
    durable_ordinal: int
    content_crc: int


class Frame(NamedTuple):
    """The records of one `append`."""

    group: GroupId
    ordinal: int
    records: list[bytes]


def encode_segment_header(*, number: int, first_ordinal: int, node: NodeId, cluster: str, directory: int = 0) -> bytes:
    """Return the encoded header of a segment."""
    name = cluster.encode()
    assert len(name) <= CLUSTER_BYTES_MAX, "a cluster name has at most 200 bytes"
    body = _SEGMENT.pack(SEGMENT_MAGIC, FORMAT_VERSION, len(name), 0, number, first_ordinal, node, name, directory)
    return body + _CRC.pack(google_crc32c.value(body))


def decode_segment_header(data: bytes) -> SegmentHeader | None:
    """Return the header at the start of a segment; None if it is damaged or truncated."""
    if len(data) < HEADER_BYTES:
        return None
    body = data[: HEADER_BYTES - 4]
    if _CRC.unpack_from(data, HEADER_BYTES - 4)[0] != google_crc32c.value(body):
        return None
    magic, version, name_bytes, _reserved, number, first_ordinal, node, name, directory = _SEGMENT.unpack(body)
    if magic != SEGMENT_MAGIC or name_bytes > CLUSTER_BYTES_MAX:
        return None
    cluster = name[:name_bytes].decode("utf-8", "replace")
    return SegmentHeader(version, number, first_ordinal, NodeId(node), cluster, directory)


def encode_frame(group: GroupId, ordinal: int, records: list[bytes]) -> list[bytes]:
    """Return the encoded frame as parts to join.

    Complexity: O(records); no record is copied.
    """
    count = len(records)
    return [_FRAME.pack(group, ordinal, count), struct.pack(f"<{count}I", *map(len, records)), *records]


def encode_block_header(
    content: bytes, *, number: int, offset: int, first_ordinal: int, last_ordinal: int, durable_ordinal: int
) -> bytes:
    """Return the encoded header of a block at an offset of a segment."""
    body = _BLOCK.pack(
        BLOCK_MAGIC, len(content), first_ordinal, last_ordinal, durable_ordinal, google_crc32c.value(content)
    )
    return body + _CRC.pack(google_crc32c.value(body + _PLACE.pack(number, offset)))


def decode_block_header(data: bytes, offset: int, *, number: int, origin: int = 0) -> BlockHeader | None:
    """Return the block header at an offset of a segment's bytes from `origin` on; None if there is no valid header."""
    body = data[offset : offset + BLOCK_HEADER_BYTES - 4]
    if len(data) < offset + BLOCK_HEADER_BYTES or not body.startswith(BLOCK_MAGIC):
        return None
    if _CRC.unpack_from(data, offset + BLOCK_HEADER_BYTES - 4)[0] != google_crc32c.value(
        body + _PLACE.pack(number, origin + offset)
    ):
        return None
    _magic, content_bytes, first, last, durable, crc = _BLOCK.unpack(body)
    if last + 1 < first or durable >= first:
        return None
    return BlockHeader(content_bytes, first, last, durable, crc)


def content_of(data: bytes, offset: int, header: BlockHeader) -> bytes | None:
    """Return the content of the block at an offset; None if it is damaged or truncated."""
    begin = offset + BLOCK_HEADER_BYTES
    content = data[begin : begin + header.content_bytes]
    if len(content) != header.content_bytes or google_crc32c.value(content) != header.content_crc:
        return None
    return content


def frames_of(content: bytes) -> Iterator[Frame]:
    """Yield the frames in the content of a valid block.

    Raises:
        ValueError: the content is not a sequence of frames, although its checksum is correct.
    """
    offset = 0
    while offset < len(content):
        if offset + _FRAME.size > len(content):
            raise ValueError("truncated frame header")
        group, ordinal, count = _FRAME.unpack_from(content, offset)
        offset += _FRAME.size
        if offset + 4 * count > len(content):
            raise ValueError("truncated length table")
        lengths = struct.unpack_from(f"<{count}I", content, offset)
        offset += 4 * count
        if offset + sum(lengths) > len(content):
            raise ValueError("truncated records")
        records: list[bytes] = []
        for length in lengths:
            records.append(content[offset : offset + length])
            offset += length
        yield Frame(GroupId(group), ordinal, records)
