"""The rows that COPY has received, in a temporary file that a statement reads through a function."""

import os
import shutil
from contextlib import suppress
from tempfile import SpooledTemporaryFile
from typing import IO, Any, Final

from msgspec import DecodeError
from msgspec.msgpack import decode, encode

from quorate.sqlbase.values import sql_error

_MEMORY_BYTES: Final = 1 << 20


class CopiedRows:
    """Rows by their offsets. A connection keeps them until its transaction ends: a commit may repeat a write."""

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        # The row that was read last.
        self._offset = -1
        self._row: list[Any] = []

    def _opened(self) -> IO[bytes]:
        if self._file is None:
            self._file = SpooledTemporaryFile(_MEMORY_BYTES, prefix="quorate-sql-")  # noqa: SIM115
        return self._file

    def append(self, values: list[Any]) -> None:
        """Add a row, before any is read."""
        data = encode(values)
        self._opened().write(len(data).to_bytes(4) + data)

    def extend(self, other: "CopiedRows") -> tuple[int, int]:
        """Add all rows of another file. Return the offset of the first, and that after the last."""
        file = self._opened()
        start = file.seek(0, os.SEEK_END)
        other._opened().seek(0)
        shutil.copyfileobj(other._opened(), file)
        return start, file.tell()

    def value(self, offset: int, place: int) -> Any:
        """Return a value of a row, counted from 1. Place 0 has the offset of the next row."""
        try:
            if offset != self._offset:
                file = self._opened()
                file.seek(offset)
                values = decode(file.read(int.from_bytes(file.read(4))))
                self._row = [file.tell(), *values]
                self._offset = offset
            return self._row[place]
        except DecodeError, TypeError, ValueError, LookupError:
            raise sql_error("22023", "quorate_copied() is only for COPY") from None

    def close(self) -> None:
        """Forget all rows."""
        if self._file is not None:
            with suppress(OSError):  # it repeats a write that has failed
                self._file.close()
            self._file = None
            self._offset = -1
            self._row = []
