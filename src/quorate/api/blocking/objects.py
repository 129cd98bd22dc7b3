"""Synchronous objects and wide rows."""

import io
from typing import Any

from quorate.api.blocking.bridge import Loop, Twin, blocking, iterated, wrapped
from quorate.services import objects, wide_rows


class SyncUpload(Twin[objects.Upload]):
    """See `Upload`."""

    write = blocking(objects.Upload.write)
    commit = blocking(objects.Upload.commit)


class _RawFile(io.RawIOBase):
    """An `ObjectReader` with a position."""

    mode = "rb"

    def __init__(self, loop: Loop, reader: objects.ObjectReader) -> None:
        self.name = reader.info.name
        self._loop = loop
        self._reader = reader
        self._offset = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        offset += (0, self._offset, self._reader.info.size_bytes)[whence]
        if offset < 0:
            raise OSError(f"the position in a file must not be negative, got {offset}")
        self._offset = offset
        return offset

    def readinto(self, buffer: Any, /) -> int:
        data = self._read(self._offset + min(len(buffer), objects.CHUNK_BYTES - self._offset % objects.CHUNK_BYTES))
        buffer[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return self._read(None)

    def _read(self, end: int | None) -> bytes:
        data = self._loop.run(self._reader.read(self._offset, end))
        self._offset += len(data)
        return data


class ObjectFile(io.BufferedReader):
    """One version of an object as a binary file. See `ObjectReader` for how long a deleted one stays."""

    def __init__(self, loop: Loop, reader: objects.ObjectReader) -> None:
        super().__init__(_RawFile(loop, reader), objects.CHUNK_BYTES)
        self.info = reader.info
        self._loop = loop
        self._reader = reader

    def read_range(self, start: int, end: int | None = None) -> bytes:
        """Return the bytes [start:end], whatever the position is."""
        return self._loop.run(self._reader.read(start, end))


class SyncBucket(Twin[objects.Bucket]):
    """See `Bucket`."""

    upload = wrapped(objects.Bucket.upload, SyncUpload)
    get = blocking(objects.Bucket.get)
    stream = iterated(objects.Bucket.stream)
    info = blocking(objects.Bucket.info)
    delete = blocking(objects.Bucket.delete)
    page = blocking(objects.Bucket.page)
    list = iterated(objects.Bucket.list)
    collect = blocking(objects.Bucket.collect)

    def put(self, name: str, content: objects.Content, *, overwrite: bool = True) -> objects.ObjectInfo:
        """Store bytes, a binary file or pieces of bytes. Without `overwrite`, raise FileExistsError if it exists."""
        self._inner._key(name)
        upload = self.upload()
        for piece in objects.pieces_of(content):  # in this thread, because it may block or use this database
            upload.write(piece)
        return upload.commit(name, overwrite=overwrite)

    def open(self, name: str) -> ObjectFile:
        """Return the object as it is now, as a file that can be read and can seek."""
        return ObjectFile(self._loop, self._loop.run(self._inner.open(name)))


class SyncWideRows(Twin[wide_rows.WideRows]):
    """See `WideRows`."""

    put = blocking(wide_rows.WideRows.put)
    get = blocking(wide_rows.WideRows.get)
    cells = iterated(wide_rows.WideRows.cells)
    scan = iterated(wide_rows.WideRows.scan)
    delete = blocking(wide_rows.WideRows.delete)
