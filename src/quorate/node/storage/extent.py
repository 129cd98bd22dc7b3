"""The extent of the log: where it begins and ends, recorded in a file outside it.

A log that has lost its tail or a whole file looks like a shorter, valid log. Its node would vote as if it had never
acknowledged the lost entries, and could elect a leader that removes them from the intact nodes too. So each start
compares the log with this record, and refuses a log that holds less.

The record never claims too much, so a mere crash cannot cause a refusal. The end is written after the sync of the log
and before anything is acknowledged. The beginning is synced before a segment is deleted. A second sync for every block
would double the time of a write, so the end is synced only about once a second, for a new segment, and at a clean stop.
It is therefore exact after the crash of a process, and may be a second old after a power cut.

A missing or invalid record says nothing: earlier releases wrote none, and a power cut can tear it.

    record = magic with the format, number of the first segment, of the last segment, stable ordinal, CRC-32C

Source: Alagappan et al. 2018, "Protocol-Aware Recovery for Consensus-Based Storage": identifiers are stored apart from
the entries that they describe.
"""

import asyncio
import contextlib
import struct
from collections.abc import Callable
from typing import Final, NamedTuple

import google_crc32c

from quorate.base.env import Background, Disk
from quorate.kernel.errors import DiskFull, StorageError

EXTENT_FILE: Final = "extent"
_MAGIC: Final = b"QREXTNT1"
_BODY: Final = struct.Struct("<8sQQQ")


class Extent(NamedTuple):
    """What a log holds at least. A zero makes no claim."""

    first_segment: int = 0
    last_segment: int = 0
    stable_ordinal: int = 0


def _encode(first_segment: int, last_segment: int, stable_ordinal: int) -> bytes:
    body = _BODY.pack(_MAGIC, first_segment, last_segment, stable_ordinal)
    checksum: int = google_crc32c.value(body)
    return body + checksum.to_bytes(4, "little")


def read_extent(disk: Disk) -> Extent:
    """Return the recorded extent; raise DiskError."""
    with contextlib.suppress(FileNotFoundError), contextlib.closing(disk.open(EXTENT_FILE)) as file:
        data = file.read(0, _BODY.size + 4)
        if len(data) > _BODY.size and data == _encode(*(extent := Extent(*_BODY.unpack_from(data)[1:]))):
            return extent
    return Extent()


class ExtentFile:
    """Writes the record. Its methods raise StorageError; a sync in the background reports it to `on_failed`."""

    def __init__(self, disk: Disk, on_failed: Callable[[StorageError], None]) -> None:
        self.file = disk.open(EXTENT_FILE, create=True)
        self._on_failed = on_failed
        self._task: asyncio.Task[None] | None = None
        self._is_sync_wanted = False

    def write(self, first_segment: int, last_segment: int, stable_ordinal: int) -> None:
        """Replace the record, without a sync."""
        try:
            self.file.write(0, _encode(first_segment, last_segment, stable_ordinal))
        except DiskFull:
            # The log must be able to delete segments on a full disk, and the old record would still claim them.
            self.file.truncate(0)

    def begin_sync(self, background: Background) -> None:
        """Make the record durable in the background."""
        self._is_sync_wanted = True
        if self._task is None or self._task.done():
            self._task = background.spawn(self._sync(), "extent sync")

    async def _sync(self) -> None:
        try:
            while self._is_sync_wanted:
                self._is_sync_wanted = False
                await self.file.sync()
        except StorageError as cause:
            self._on_failed(cause)

    async def close(self) -> None:
        """Wait for the sync in the background, and close the file."""
        if self._task is not None:
            await self._task
        self.file.close()
