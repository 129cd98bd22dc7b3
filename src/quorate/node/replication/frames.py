"""The frames of connections between nodes: length, checksum, kind, payload.

```text
u32 length of payload · u32 crc32c of kind and payload · u8 kind · payload      (big endian)
```

A frame that is too long or has a wrong checksum closes the connection, because the data after it cannot be trusted.
"""

import struct
import zlib
from enum import IntEnum
from typing import Final

import google_crc32c

from quorate.kernel import Malformed

PROTOCOL_VERSION: Final = 1
"""The version of the framing and the greeting, which must be equal. Everything else is negotiated (`Versions`)."""

HEADER: Final = struct.Struct(">IIB")
FRAME_BYTES_MAX: Final = 80 << 20
"""Greater than the largest append and the largest snapshot chunk; longer frames are invalid."""
LONG_FRAME_BYTES: Final = 1 << 20
"""Copying a longer frame, or waiting for it, takes noticeable time."""
_PACKED_BYTES_MIN: Final = 512
_PACKED_BYTES_MAX: Final = 8 << 20


class Kind(IntEnum):
    """The content of a frame."""

    HELLO = 1
    REFUSAL = 2
    PING = 3
    # A protocol message: group (u32) and the encoded message.
    MESSAGE = 4
    # A batch of commands that a follower forwards to the leader.
    FORWARD = 5
    FORWARD_RESULT = 6
    SNAPSHOT = 7
    PUBLISH = 8
    # The sender's disk is short of space; payload: bytes by which its state may still grow (u64).
    SHORT_OF_SPACE = 9
    # Other frames, compressed with zlib.
    COMPRESSED = 10
    # The trace context of a batch that follows.
    TRACE = 11
    # The sender's keyspaces and number of groups; see `node/server/routing/agreement.py`.
    ROUTES = 12
    # Nodes compare their clocks; see `trusted_clock.py`.
    CLOCK_QUESTION = 13
    CLOCK_ANSWER = 14
    # The sender is sending or receiving a long frame; see `links.py`.
    BUSY = 15
    # Like MESSAGE, with old entries that the receiver drops if it has too many to apply; see
    # `node/server/log_spool.py`.
    SPOOLED = 16
    # A page of a scan in a leaderless keyspace, or the question for it; see `node/server/leaderless/key_listing.py`.
    LISTING = 20
    # A request for the coordinator of an SQL database, and its reply; see `node/server/sql/desk.py`.
    SQL_REQUEST = 24
    SQL_REPLY = 25
    # A subcommand of QUORATE.BACKUP, and its reply; see `node/server/backup_relay.py`.
    BACKUP_REQUEST = 28
    BACKUP_REPLY = 29
    # The floors of a node that rejoins, or the question for them; see `node/server/healing/rejoin.py`.
    FLOORS = 32
    # Replicas compare their digests; see `node/server/healing/comparison.py`.
    DIGESTS = 33
    # What the sender knows to be committed; see `node/server/splits`.
    OUTLINES = 34
    # What the sender stores for each bucket and user; see `node/server/keyspace_usage.py`.
    USAGE = 36
    # Whether the sender's clients need a password; see `node/server/file_logins.py`.
    LOGINS = 37
    # A part of a file of PostgreSQL's WAL, and the question for it; see `node/process/postgresql_wal.py`.
    WAL_REQUEST = 40
    WAL_REPLY = 41
    # A subcommand of QUORATE.POSTGRESQL ACTIVITY and its reply, and what the sender has recorded of that activity; see
    # `node/process/postgresql_activity.py`.
    ACTIVITY_REQUEST = 44
    ACTIVITY_REPLY = 45
    ACTIVITY_ITEMS = 46
    # The problems of the sender; see `node/server/alerts/board.py`.
    PROBLEMS = 52


def frame(kind: int, payload: bytes) -> bytes:
    """Return an encoded frame."""
    checksum: int = google_crc32c.extend(kind, payload)
    return HEADER.pack(len(payload), checksum, kind) + payload


def header_of(kind: int, payload: bytes) -> bytes:
    """Return what precedes the payload in a frame, so that a long payload need not be copied."""
    return HEADER.pack(len(payload), google_crc32c.extend(kind, payload), kind)


class FrameReader:
    """Splits a byte stream into frames. Invariant: holds less than one complete frame between calls."""

    def __init__(self) -> None:
        # The received pieces of an incomplete frame; joined once, when all have arrived.
        self._pieces: list[bytes] = []
        self._needed_bytes = 0
        # Total bytes of these pieces.
        self.waiting_bytes = 0

    @property
    def incomplete_bytes(self) -> int:
        """The whole length of the frame that has arrived in part; 0 if there is none."""
        return self._needed_bytes

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        """Add received data; return the completed frames as (kind, payload). Raise Malformed for invalid data."""
        buffer = data
        if self._pieces:
            self._pieces.append(data)
            self.waiting_bytes += len(data)
            if self.waiting_bytes < self._needed_bytes:
                return []
            if self._needed_bytes > LONG_FRAME_BYTES and len(self._pieces[0]) >= HEADER.size:
                return self._take_long()
            buffer = b"".join(self._pieces)
        frames: list[tuple[int, bytes]] = []
        offset = 0
        size_bytes = len(buffer)
        self._needed_bytes = 0
        while size_bytes - offset >= HEADER.size:
            length, checksum, kind = HEADER.unpack_from(buffer, offset)
            if length > FRAME_BYTES_MAX:
                raise Malformed(f"frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX}")
            end = offset + HEADER.size + length
            if end > size_bytes:
                self._needed_bytes = end - offset
                break
            payload = buffer[offset + HEADER.size : end]
            if google_crc32c.extend(kind, payload) != checksum:
                raise Malformed("frame with a wrong checksum")
            frames.append((kind, payload))
            offset = end
        self.waiting_bytes = size_bytes - offset
        self._pieces = [buffer[offset:]] if self.waiting_bytes else []
        return frames

    def _take_long(self) -> list[tuple[int, bytes]]:
        """Return the long frame that the last piece has completed, with one copy, and the frames after it."""
        first, *middle, last = self._pieces
        end = len(last) - (self.waiting_bytes - self._needed_bytes)
        _length, checksum, kind = HEADER.unpack_from(first)
        payload = b"".join([first[HEADER.size :], *middle, last[:end]])
        if google_crc32c.extend(kind, payload) != checksum:
            raise Malformed("frame with a wrong checksum")
        self._pieces = []
        return [(kind, payload), *self.feed(last[end:])]


def compress(frames: bytes) -> bytes:
    """Return encoded frames as one compressed frame, or unchanged if that is not worth the time."""
    if not _PACKED_BYTES_MIN <= len(frames) <= _PACKED_BYTES_MAX:
        return frames
    return min(frames, frame(Kind.COMPRESSED, zlib.compress(frames, zlib.Z_BEST_SPEED)), key=len)


def decompress(payload: bytes) -> list[tuple[int, bytes]]:
    """Return the frames in a compressed one. Raise Malformed instead of producing more than `compress` accepts."""
    stream, reader = zlib.decompressobj(), FrameReader()
    try:
        data = stream.decompress(payload, _PACKED_BYTES_MAX + 1)
    except zlib.error as cause:
        raise Malformed(f"invalid compressed frame: {cause}") from cause
    frames = reader.feed(data) if stream.eof else []
    if not frames or reader.waiting_bytes or any(kind == Kind.COMPRESSED for kind, _payload in frames):
        raise Malformed(f"a compressed frame must hold whole plain frames of at most {_PACKED_BYTES_MAX} bytes")
    return frames
