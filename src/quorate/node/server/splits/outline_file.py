"""The files with the outlines of a node, because Raft forgets in a crash which of its entries are committed.

Each has the magic, a CRC-32C, and then the number of the directory and the outlines in MessagePack. `commits` is
overwritten in place, so it is current after a crash, but a power cut may lose or tear it. `commits.synced` follows in
the background, and is replaced atomically. No commit waits for either. A node ignores a file that is damaged or belongs
to another log, and goes on if it cannot write one.
"""

import asyncio
import contextlib
from typing import Final, TypeAlias

import google_crc32c

from quorate.base.env import Disk, Env
from quorate.kernel import Codec, Malformed, seconds
from quorate.kernel.errors import DiskFull, StorageError
from quorate.node.server.splits.outline import Outline
from quorate.node.storage import read_all, replace_in_background

LogKey: TypeAlias = tuple[int, int]
"""The id of a group, and that of a range or 0."""

_NAME: Final = "commits"
_SYNCED_NAME: Final = "commits.synced"
_SYNC_INTERVAL: Final = seconds(2)
"""The log waits for the same disk, so only urgent outlines are synced more often."""
_MAGIC: Final = b"QRCOMMI1"
_BODIES: Final[Codec[tuple[int, dict[LogKey, Outline]]]] = Codec(tuple[int, dict[LogKey, Outline]])
_FAILURES: Final = (FileNotFoundError, StorageError, DiskFull)


def _sealed(body: bytes) -> bytes:
    checksum: int = google_crc32c.value(body)
    return _MAGIC + checksum.to_bytes(4, "little") + body


def _read(disk: Disk, name: str, directory: int) -> dict[LogKey, Outline]:
    with contextlib.suppress(Malformed, *_FAILURES):
        data = read_all(disk, name)
        if data == _sealed(body := data[len(_MAGIC) + 4 :]):
            owner, outlines = _BODIES.decode(body)
            if owner == directory:
                return outlines
    return {}


def read_outlines(disk: Disk, directory: int) -> dict[LogKey, Outline]:
    """Return the latest usable outline of each log of a directory."""
    outlines = _read(disk, _SYNCED_NAME, directory)
    for key, outline in _read(disk, _NAME, directory).items():
        if key not in outlines or outlines[key].end <= outline.end:
            outlines[key] = outline
    return outlines


class OutlineWriter:
    """Writes both files."""

    def __init__(self, env: Env, directory: int) -> None:
        self._env = env
        self._directory = directory
        # What `commits.synced` lacks, and from when it may be written.
        self._unsynced: bytes | None = None
        self._due_at: int = env.clock.now()
        self._task: asyncio.Task[None] | None = None

    def write(self, outlines: dict[LogKey, Outline], *, is_urgent: bool) -> None:
        """Store outlines. They survive a crash at once, and a power cut after the next sync."""
        data = _sealed(_BODIES.encode((self._directory, outlines)))
        with contextlib.suppress(*_FAILURES), contextlib.closing(self._env.disk.open(_NAME, create=True)) as file:
            file.write(0, data)
            if file.size_bytes() > len(data):
                file.truncate(len(data))
        self._unsynced = data
        if is_urgent:
            self._due_at = self._env.clock.now()
        self.look()

    def look(self) -> None:
        """Begin a sync if one is due."""
        is_syncing = self._task is not None and not self._task.done()
        if not is_syncing and self._due_data() is not None:
            self._task = self._env.background.spawn(self._sync(), "sync the file of commits")

    def _due_data(self) -> bytes | None:
        if self._env.background.is_stopped or self._env.clock.now() < self._due_at:
            return None
        return self._unsynced

    async def _sync(self) -> None:
        while (data := self._due_data()) is not None:
            self._unsynced = None
            self._due_at = self._env.clock.now() + _SYNC_INTERVAL
            with contextlib.suppress(*_FAILURES):
                await replace_in_background(self._env.disk, _SYNCED_NAME, data)

    async def close(self) -> None:
        """Wait for a sync that is in progress."""
        if self._task is not None:
            await asyncio.wait([self._task])
