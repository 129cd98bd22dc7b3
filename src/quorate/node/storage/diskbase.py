"""A base in memory that writes each checkpoint as a complete image: for simulation and for small stores.

A checkpoint writes the whole state into a new file, syncs it and renames it over the old one. This costs O(state), but
needs no recovery at startup: an image is complete or damaged, never torn.
"""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from quorate.base.env import Disk
from quorate.kernel.errors import Corrupt, DiskFull
from quorate.node.storage.base import REMEDY, Usage
from quorate.node.storage.chunks import chunks_of, read_stream, split_chunks
from quorate.node.storage.inventory import MARKER_PREFIX
from quorate.node.storage.memorybase import MemoryBase
from quorate.node.storage.scan import read_all

if TYPE_CHECKING:
    from sortedcontainers import SortedDict

CHUNK_BYTES = 64 << 10


class DiskBase(MemoryBase):
    """State in memory, with images written through `Disk`."""

    def __init__(self, disk: Disk, name: str) -> None:
        """Open the base, or create it.

        Args:
            disk: the disk that holds the image.
            name: file name of the image; a checkpoint first writes NAME.new.

        Raises:
            Corrupt: the image is damaged, or has been lost.
        """
        self._disk = disk
        self._name = name
        self._disk_bytes = 0
        self._is_noted = MARKER_PREFIX + name in disk.names(MARKER_PREFIX)
        super().__init__(*self._read())

    def _read(self) -> tuple[bytes | None, list[tuple[bytes, bytes]]]:
        try:
            data = read_all(self._disk, self._name)
        except FileNotFoundError:
            if self._is_noted:
                raise Corrupt(f"{self._name}: the image is missing. {REMEDY}") from None
            return None, []
        self._disk_bytes = len(data)
        try:
            return read_stream(self._name, split_chunks(self._name, data))
        except Corrupt as cause:
            raise Corrupt(f"{self._name}: the image is damaged ({cause}). {REMEDY}") from cause

    @property
    def usage(self) -> Usage:
        """How much disk space the base uses."""
        return Usage(self._disk_bytes, 0)

    async def _write(self, meta: bytes | None, pairs: "SortedDict[bytes, bytes]") -> None:
        partial = f"{self._name}.new"
        file = self._disk.open(partial, create=True)
        try:
            file.truncate(0)
            offset = 0
            for chunk in chunks_of(meta, pairs.items(), CHUNK_BYTES):
                file.write(offset, chunk)
                offset += len(chunk)
                await asyncio.sleep(0)
            await file.sync()
        except DiskFull:
            self._disk.remove(partial)
            raise
        finally:
            file.close()
        self._disk.rename(partial, self._name)
        self._disk.sync_names()
        if not self._is_noted:
            with suppress(DiskFull):
                self._disk.open(MARKER_PREFIX + self._name, create=True).close()
                self._disk.sync_names()
                self._is_noted = True
        self._disk_bytes = offset
        await super()._write(meta, pairs)
