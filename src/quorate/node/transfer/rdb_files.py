"""RDB files as sequences of pieces."""

import os
from collections.abc import Iterator
from typing import BinaryIO, Final

from quorate.kernel.errors import UsageError
from quorate.node.store import rdb
from quorate.node.transfer.pieces import Name, Piece, pieces_of, shifted, show
from quorate.node.transfer.report import Report

_CHUNK_BYTES: Final = 1 << 20


def _checksum(file: BinaryIO, size_bytes: int) -> bytes:
    file.seek(0)
    checksum = 0
    for start in range(0, size_bytes, _CHUNK_BYTES):
        checksum = rdb.crc64(file.read(min(_CHUNK_BYTES, size_bytes - start)), checksum)
    return checksum.to_bytes(8, "little")


class RdbFile:
    """An RDB file that can be read several times. Raises UsageError if it is damaged.

    Args:
        file: The open file.
        title: Its name in messages.
        databases: See `Options`.
        shift_ms: Is added to every expiry.
    """

    def __init__(self, file: BinaryIO, title: str, databases: dict[int, int], shift_ms: int = 0) -> None:
        self._file, self._title, self._databases, self._shift_ms = file, title, databases, shift_ms
        self._size_bytes = file.seek(0, os.SEEK_END)
        self.reader = self._begin()
        if self.reader.has_checksum:
            expected = _checksum(file, self._size_bytes - 8)
            if file.read(8) not in (expected, bytes(8)):
                raise UsageError(
                    f"{title} has a wrong checksum: it is damaged, cut off, or an append-only file; nothing was written"
                )

    def _begin(self) -> rdb.FileReader:
        self._file.seek(0)
        try:
            return rdb.FileReader(self._file.read)
        except rdb.BadFormat as cause:
            raise UsageError(f"{self._title} {cause}") from cause

    @property
    def share(self) -> float:
        """The part that was read, from 0 to 1."""
        return self._file.tell() / self._size_bytes

    def pieces(self) -> Iterator[Piece]:
        """Yield the pieces of all keys."""
        reader = self.reader = self._begin()
        try:
            for db, key, expires_ms, kind, elements in reader:
                if not self._databases or db in self._databases:
                    name = Name(self._databases.get(db, min(db, 1 << 32)), key)
                    yield from pieces_of(name, kind, shifted(expires_ms, self._shift_ms), elements)
            if self._file.read(1):
                raise rdb.BadFormat("continues after its end, as an append-only file does")
        except rdb.BadFormat as cause:
            key_text = "" if reader.last_key is None else f", at or after the key {show(reader.last_key)}"
            raise UsageError(f"{self._title} {cause}, near byte {self._file.tell():,}{key_text}") from cause

    def report_rest(self, report: Report) -> None:
        """Name what the file has besides keys. Call it after reading all pieces."""
        if count := self.reader.function_count:
            report.fail(f"{count} libraries of functions", "FUNCTION is not supported; use EVAL")
        if self.reader.modules:
            report.say(f"note: the settings and indexes of modules are not copied: {', '.join(self.reader.modules)}")


class RdbWriter:
    """Writes pieces to an empty file that is open for reading too."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._db: int | None = None
        # For a key with further pieces: its encoder, and the offsets of the key and of its value.
        self._open: tuple[rdb.Encoder, int, int] | None = None
        file.write(rdb.HEADER)

    def add(self, piece: Piece) -> None:
        """Write the next piece of a key in a database."""
        file, (db, key) = self._file, piece.name
        assert isinstance(db, int), "RDB has no named keyspaces"
        if self._open is None:
            encoder = rdb.Encoder(piece.kind)
            head = rdb.encode_key(key, rdb.TYPES[piece.kind], piece.expires_ms, None if db == self._db else db)
            self._db = db
            if piece.is_last:
                body = encoder.add(piece.elements) + encoder.finish()
                file.writelines((head, encoder.prefix(), body))
                return
            self._open = encoder, file.tell(), file.tell() + len(head)
            file.write(head + encoder.prefix(is_wide=True))
        encoder, _, value_offset = self._open
        file.write(encoder.add(piece.elements))
        if piece.is_last:
            file.write(encoder.finish())
            file.seek(value_offset)
            file.write(encoder.prefix(is_wide=True))
            file.seek(0, os.SEEK_END)
            self._open = None

    def add_dumped(self, db: int, key: bytes, expires_ms: int, payload: bytes) -> None:
        """Write a key whose value is a reply to DUMP. The file gets the version of that payload."""
        file, version = self._file, int.from_bytes(payload[-10:-8], "little")
        if self._db is None:
            file.seek(0)
            file.write(b"REDIS%04d" % max(version, 5))
        file.writelines((rdb.encode_key(key, payload[:1], expires_ms, db), memoryview(payload)[1:-10]))
        self._db = db

    def discard(self) -> None:
        """Remove a key whose last piece was not written."""
        if self._open is not None:
            self._file.truncate(self._file.seek(self._open[1]))
            self._open = self._db = None

    def finish(self) -> None:
        """Write the end of the file."""
        self._file.write(rdb.END)
        self._file.write(_checksum(self._file, self._file.tell()))
