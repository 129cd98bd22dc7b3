"""The file with the outlines of a node, because Raft forgets in a crash which of its entries are committed.

It has the magic, a CRC-32C, and then the number of the directory and the outlines in MessagePack. It is overwritten in
place, and no commit waits for it. A node ignores a file that is damaged or belongs to another log, and goes on if it
cannot write one.
"""

import contextlib
from typing import Final, TypeAlias

import google_crc32c

from quorate.env import Disk
from quorate.kernel import Codec, Malformed
from quorate.kernel.errors import DiskFull, StorageError
from quorate.server.splits.outline import Outline
from quorate.storage import read_all

LogKey: TypeAlias = tuple[int, int]
"""The id of a group, and that of a range or 0."""

_NAME: Final = "commits"
_MAGIC: Final = b"QRCOMMI1"
_BODIES: Final[Codec[tuple[int, dict[LogKey, Outline]]]] = Codec(tuple[int, dict[LogKey, Outline]])
_FAILURES: Final = (FileNotFoundError, StorageError, DiskFull)


def _sealed(body: bytes) -> bytes:
    checksum: int = google_crc32c.value(body)
    return _MAGIC + checksum.to_bytes(4, "little") + body


def read_outlines(disk: Disk, directory: int) -> dict[LogKey, Outline]:
    """Return the stored outlines of a directory, if they are usable."""
    with contextlib.suppress(Malformed, *_FAILURES):
        data = read_all(disk, _NAME)
        if data == _sealed(body := data[len(_MAGIC) + 4 :]):
            owner, outlines = _BODIES.decode(body)
            if owner == directory:
                return outlines
    return {}


def write_outlines(disk: Disk, directory: int, outlines: dict[LogKey, Outline]) -> None:
    """Pass the outlines to the operating system, so that they survive this process."""
    data = _sealed(_BODIES.encode((directory, outlines)))
    with contextlib.suppress(*_FAILURES), contextlib.closing(disk.open(_NAME, create=True)) as file:
        file.write(0, data)
        if file.size_bytes() > len(data):
            file.truncate(len(data))
