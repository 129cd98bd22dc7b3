"""Reads and writes one value in pieces."""

import operator
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, Self

import apsw

from quorate.base.common.sql_errors import ProgrammingError

_OFFSET_MAX = 2**31 - 1


class Blob:
    """Behaves as `sqlite3.Blob`: a file of fixed length that can also be indexed and sliced."""

    __iter__ = None

    def __init__(self, using: Callable[[], AbstractContextManager[object]], blob: apsw.Blob) -> None:
        self._using = using
        self._blob: apsw.Blob | None = blob
        self._offset = 0

    @contextmanager
    def _opened(self) -> Iterator[apsw.Blob]:
        with self._using():
            if self._blob is None:
                raise ProgrammingError("Cannot operate on a closed blob.")
            yield self._blob

    def close(self) -> None:
        """Close the blob. Outside a transaction this commits what was written."""
        with self._using():
            blob, self._blob = self._blob, None
            if blob is not None:
                with suppress(apsw.ReadOnlyError):  # SQLite repeats the error of a refused write.
                    blob.close()

    def read(self, length: int = -1, /) -> bytes:
        """Return this many bytes from the current offset, or all that remain."""
        data = self._read_at(self._offset, length)
        self._offset += len(data)
        return data

    def write(self, data: Any, /) -> None:
        """Write at the current offset."""
        view = _bytes_of(data)
        if len(view) > len(self) - self._offset:
            raise ValueError("data longer than blob length")
        self._write_at(self._offset, view)
        self._offset += len(view)

    def tell(self) -> int:
        """Return the current offset."""
        with self._opened():
            return self._offset

    def seek(self, offset: int, origin: int = os.SEEK_SET, /) -> None:
        """Set the current offset."""
        length = len(self)
        starts = {os.SEEK_SET: 0, os.SEEK_CUR: self._offset, os.SEEK_END: length}
        if origin not in starts:
            raise ValueError("'origin' should be os.SEEK_SET, os.SEEK_CUR, or os.SEEK_END")
        offset = starts[origin] + operator.index(offset)
        if offset > _OFFSET_MAX:
            raise OverflowError("seek offset results in overflow")
        if not 0 <= offset <= length:
            raise ValueError("offset out of blob range")
        self._offset = offset

    def __len__(self) -> int:
        with self._opened() as blob:
            return blob.length()

    def __getitem__(self, key: int | slice) -> Any:
        if not isinstance(key, slice):
            return self._read_at(self._index(key), 1)[0]
        offsets = range(len(self))[key]
        first, length = _span(offsets)
        return self._read_at(first, length)[:: offsets.step]

    def __setitem__(self, key: int | slice, value: Any) -> None:
        if not isinstance(key, slice):
            self._write_at(self._index(key), bytearray([_byte(value)]))
            return
        offsets, data = range(len(self))[key], _bytes_of(value)
        if len(data) != len(offsets):
            raise IndexError("Blob slice assignment is wrong size")
        first, length = _span(offsets)
        if offsets.step != 1:
            merged = bytearray(self._read_at(first, length))
            merged[:: offsets.step] = data
            data = memoryview(merged)
        self._write_at(first, data)

    def __delitem__(self, key: int | slice) -> None:
        raise TypeError("Blob doesn't support deletion")

    def __enter__(self) -> Self:
        with self._opened():
            return self

    def __exit__(self, *_details: object) -> None:
        with self._opened():
            self.close()

    def _index(self, key: int) -> int:
        length = len(self)
        if not hasattr(key, "__index__"):
            raise TypeError("Blob indices must be integers")
        index = operator.index(key)
        if abs(index) > sys.maxsize:
            raise IndexError("cannot fit 'int' into an index-sized integer")
        if not -length <= index < length:
            raise IndexError("Blob index out of range")
        return index % length

    def _read_at(self, offset: int, length: int) -> bytes:
        with self._opened() as blob:
            blob.seek(offset)
            return blob.read(length)

    def _write_at(self, offset: int, data: memoryview | bytearray) -> None:
        with self._opened() as blob:
            blob.seek(offset)
            blob.write(data)


def _span(offsets: range) -> tuple[int, int]:
    """Return the lowest offset, and the length up to the highest."""
    return (min(offsets[0], offsets[-1]), abs(offsets[-1] - offsets[0]) + 1) if offsets else (0, 0)


def _byte(value: Any) -> int:
    if not 0 <= (number := operator.index(value)) <= 255:
        raise ValueError("byte must be in range(0, 256)")
    return number


def _bytes_of(data: Any) -> memoryview:
    view = memoryview(data)
    if not view.c_contiguous:
        raise BufferError("the underlying buffer is not C-contiguous")
    return view.cast("B")
