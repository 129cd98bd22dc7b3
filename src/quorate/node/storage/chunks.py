"""State as a stream of self-checking chunks: the format for transfer between nodes, backups and `DiskBase` images.

    stream = begin pairs* end
    chunk  = magic, version, kind, reserved, ordinal, payload bytes, CRC of payload, CRC of this header; payload
    begin  = 1 and the metadata, or 0 if there was no checkpoint yet
    pairs  = part of (key bytes, value bytes, key, value)*, split at any byte
    end    = pair count, payload bytes of the pairs chunks, and the CRC of the payloads of all earlier chunks

Integers are little-endian; CRCs are CRC-32C. Keys are strictly ascending over the whole stream.
"""

import struct
from collections.abc import Iterable, Iterator
from io import BytesIO
from typing import IO

import google_crc32c

from quorate.kernel.errors import Corrupt, ForeignData

FORMAT_VERSION = 1
MAGIC = b"QRCH"
HEADER_BYTES = 28
# A header with a longer payload is invalid.
PAYLOAD_BYTES_MAX = 64 << 20

BEGIN, PAIRS, END = 1, 2, 3

_HEADER = struct.Struct("<4sHBBQII")
_CRC = struct.Struct("<I")
_LENGTHS = struct.Struct("<II")
_END = struct.Struct("<QQI")


def encode_chunk(kind: int, ordinal: int, payload: bytes) -> bytes:
    """Return one chunk."""
    head = _HEADER.pack(MAGIC, FORMAT_VERSION, kind, 0, ordinal, len(payload), google_crc32c.value(payload))
    return head + _CRC.pack(google_crc32c.value(head)) + payload


def chunks_of(meta: bytes | None, pairs: Iterable[tuple[bytes, bytes]], chunk_bytes: int) -> Iterator[bytes]:
    """Yield a state as chunks.

    Args:
        meta: metadata of the last checkpoint; None before the first.
        pairs: all pairs, in ascending key order.
        chunk_bytes: longest payload, at least 1. Keys and values may be longer.

    Complexity: O(chunk_bytes + the longest pair) of memory.
    """
    assert 1 <= chunk_bytes <= PAYLOAD_BYTES_MAX, "a chunk payload has between 1 byte and 64 MiB"
    first = b"\0" if meta is None else b"\1" + meta
    yield encode_chunk(BEGIN, 0, first)
    crc, ordinal, pair_count, payload_bytes = google_crc32c.value(first), 1, 0, 0
    buffer = bytearray()
    for key, value in pairs:
        buffer += _LENGTHS.pack(len(key), len(value))
        buffer += key
        buffer += value
        pair_count += 1
        begin = 0
        while len(buffer) - begin >= chunk_bytes:
            payload = bytes(buffer[begin : begin + chunk_bytes])
            begin += chunk_bytes
            crc, payload_bytes = google_crc32c.extend(crc, payload), payload_bytes + len(payload)
            yield encode_chunk(PAIRS, ordinal, payload)
            ordinal += 1
        if begin:
            del buffer[:begin]
    if buffer:
        crc, payload_bytes = google_crc32c.extend(crc, bytes(buffer)), payload_bytes + len(buffer)
        yield encode_chunk(PAIRS, ordinal, bytes(buffer))
        ordinal += 1
    yield encode_chunk(END, ordinal, _END.pack(pair_count, payload_bytes, crc))


class ChunkReader:
    """Decodes the chunks of a stream, in order, into pairs."""

    def __init__(self, name: str) -> None:
        # Name of the stream in error messages.
        self.name = name
        self.meta: bytes | None = None
        self.is_complete = False
        self.pair_count = 0
        self._ordinal = 0
        self._payload_bytes = 0
        self._crc = 0
        self._rest = bytearray()
        self._last_key: bytes | None = None

    def feed(self, chunk: bytes) -> list[tuple[bytes, bytes]]:
        """Decode the next chunk and return the pairs that it completes.

        Raises:
            Corrupt: the chunk is damaged or out of order, or the totals at the end do not match.
            ForeignData: the chunk has an unknown format version.
        """
        kind, payload = self._open(chunk)
        if self.is_complete:
            raise self._corrupt("follows the end of the stream")
        if (kind == BEGIN) != (self._ordinal == 0):
            raise self._corrupt("is a begin chunk in the middle, or the first chunk is not one")
        self._ordinal += 1
        if kind == END:
            self._finish(payload)
            return []
        self._crc = google_crc32c.extend(self._crc, payload)
        if kind == BEGIN:
            if payload[:1] not in {b"\0", b"\1"}:
                raise self._corrupt("has an invalid metadata flag")
            self.meta = payload[1:] if payload[0] else None
            return []
        self._payload_bytes += len(payload)
        return self._pairs(payload)

    def _open(self, chunk: bytes) -> tuple[int, bytes]:
        if len(chunk) < HEADER_BYTES or _CRC.unpack_from(chunk, HEADER_BYTES - 4)[0] != google_crc32c.value(
            chunk[: HEADER_BYTES - 4]
        ):
            raise self._corrupt("has a damaged header")
        magic, version, kind, _reserved, ordinal, payload_bytes, crc = _HEADER.unpack_from(chunk)
        payload = chunk[HEADER_BYTES:]
        if magic != MAGIC:
            raise self._corrupt("has a damaged header")
        if version != FORMAT_VERSION:
            raise ForeignData(f"{self.name}: has format {version}, but this version reads {FORMAT_VERSION}")
        if len(payload) != payload_bytes or google_crc32c.value(payload) != crc:
            raise self._corrupt("is damaged")
        if ordinal != self._ordinal:
            raise self._corrupt(f"is out of order: it has number {ordinal}")
        if kind not in {BEGIN, PAIRS, END}:
            raise self._corrupt(f"has the unknown kind {kind}")
        return kind, payload

    def _pairs(self, payload: bytes) -> list[tuple[bytes, bytes]]:
        rest = self._rest
        rest += payload
        if len(rest) < _LENGTHS.size or len(rest) < _LENGTHS.size + sum(_LENGTHS.unpack_from(rest)):
            return []  # without a copy, which would make a long value quadratic
        data = bytes(rest)
        found: list[tuple[bytes, bytes]] = []
        offset = 0
        while offset + _LENGTHS.size <= len(data):
            key_bytes, value_bytes = _LENGTHS.unpack_from(data, offset)
            begin = offset + _LENGTHS.size
            end = begin + key_bytes + value_bytes
            if end > len(data):
                break
            key = data[begin : begin + key_bytes]
            if self._last_key is not None and key <= self._last_key:
                raise self._corrupt("has keys out of order")
            self._last_key = key
            found.append((key, data[begin + key_bytes : end]))
            offset = end
        del rest[:offset]
        self.pair_count += len(found)
        return found

    def _finish(self, payload: bytes) -> None:
        if len(payload) != _END.size or self._rest:
            raise self._corrupt("ends the stream in the middle of a pair")
        if _END.unpack(payload) != (self.pair_count, self._payload_bytes, self._crc):
            raise self._corrupt("does not match the data before it: pairs are missing")
        self.is_complete = True

    def require_complete(self) -> None:
        """Raise Corrupt unless the end chunk has been read."""
        if not self.is_complete:
            raise self._corrupt("is missing: the stream is incomplete")

    def _corrupt(self, what: str) -> Corrupt:
        return Corrupt(
            f"{self.name}: chunk {self._ordinal} {what}. Nothing was changed; use another copy of this data."
        )


def read_stream(name: str, chunks: Iterable[bytes]) -> tuple[bytes | None, list[tuple[bytes, bytes]]]:
    """Return the metadata and the pairs of a complete stream; raise like `ChunkReader`."""
    reader = ChunkReader(name)
    pairs = [pair for chunk in chunks for pair in reader.feed(chunk)]
    reader.require_complete()
    return reader.meta, pairs


def split_chunks(name: str, data: bytes) -> Iterator[bytes]:
    """Yield the chunks of a stream stored as one byte string; raise Corrupt if a length is invalid."""
    return read_chunks(name, BytesIO(data))


def read_chunks(name: str, file: IO[bytes]) -> Iterator[bytes]:
    """Yield the chunks from the position of a file to its end; raise Corrupt if a length is invalid."""
    while header := file.read(HEADER_BYTES):
        payload_bytes = _HEADER.unpack_from(header)[5] if len(header) == HEADER_BYTES else PAYLOAD_BYTES_MAX + 1
        payload = file.read(payload_bytes) if payload_bytes <= PAYLOAD_BYTES_MAX else b""
        if len(payload) != payload_bytes:
            raise Corrupt(f"{name}: damaged or truncated at offset {file.tell() - len(payload) - len(header)}")
        yield header + payload


def next_stream(name: str, file: IO[bytes]) -> Iterator[bytes]:
    """Yield the chunks of the stream that begins at the position of a file; `ChunkReader` checks their content.

    Raises:
        Corrupt: a length is invalid, or the stream has no end.
    """
    for chunk in read_chunks(name, file):
        yield chunk
        if _HEADER.unpack_from(chunk)[2] == END:
            return
    raise Corrupt(f"{name}: truncated, the last stream has no end")


def split_streams(name: str, data: bytes) -> Iterator[list[bytes]]:
    """Yield each of several concatenated streams as a list of chunks; raise like `next_stream`."""
    file = BytesIO(data)
    while file.tell() < len(data):
        yield list(next_stream(name, file))
