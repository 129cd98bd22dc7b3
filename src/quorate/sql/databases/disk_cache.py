"""Keeps fetched blocks in one sparse file, which the processes of a user share.

The file is an array of slots. Each block has one slot, where it replaces whatever was there. A slot holds a checksum
and the content. The checksum also covers the owner (cluster, login and database) and the name of the block. That name
has the random tag of its commit, so it means the same content after any restore, undo or copy.

So there is no lock, index or recovery. A slot that is torn, damaged, outdated or another owner's fails the checksum,
and the block is fetched. The head and the index are never stored: a process learns names only from the cluster, which
checks its rights.
"""

import contextlib
import hashlib
import os
import stat
import weakref
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from quorate.base.runtime import RealClock
from quorate.client import Database, RemoteExecutor
from quorate.sqlbase.core import BLOCK_BYTES, TAG_BYTES

# The number is that of the format.
_FILE_NAME: Final = "sql-pages-1"
_CHECKSUM_BYTES: Final = 32
_SLOT_BYTES: Final = _CHECKSUM_BYTES + BLOCK_BYTES
_SLOT_COUNT: Final = (1 << 30) // _SLOT_BYTES
# Other programs, such as a node, need the rest of a disk more.
_FREE_SHARE_MIN: Final = 0.1


class _PrivateFile:
    """The file, open for at most one transaction, so that deleting it soon frees its space."""

    def __init__(self, path: Path, flags: int) -> None:
        self.number = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
        weakref.finalize(self, os.close, self.number)
        status = os.fstat(self.number)
        is_private = status.st_uid == os.geteuid() and not status.st_mode & (stat.S_IRWXG | stat.S_IRWXO)
        if not is_private or not stat.S_ISREG(status.st_mode) or status.st_nlink != 1:
            raise PermissionError(f"{path} is not a private file of this user")


def no_block(_name: bytes) -> None:
    """Stand for the reader of a missing cache."""


class DiskCache:
    """The blocks of one owner. An error of the disk only makes them missing."""

    def __init__(self, directory: Path, owner: bytes) -> None:
        self._path = directory / _FILE_NAME
        self._owner = hashlib.sha256(owner).digest()
        self._first_slot = int.from_bytes(self._owner[:8])

    def read(self, names: list[bytes]) -> dict[bytes, bytes]:
        """Return those of some blocks that are stored."""
        read = self.reader()
        return {name: block for name in names if (block := read(name)) is not None}

    def reader(self) -> Callable[[bytes], bytes | None]:
        """Return a function that gives a block by its name, or None. The file is open until that is dropped."""
        try:
            return partial(self._read_one, _PrivateFile(self._path, os.O_RDONLY))
        except OSError:
            return no_block

    def _read_one(self, file: _PrivateFile, name: bytes) -> bytes | None:
        try:
            slot = os.pread(file.number, _SLOT_BYTES, self._offset(name))
        except OSError:
            return None
        checksum = slot[:_CHECKSUM_BYTES]
        block = slot[_CHECKSUM_BYTES:]
        return block if any(checksum) and checksum == self._checksum(name, block) else None

    def write(self, blocks: dict[bytes, bytes]) -> None:
        """Store blocks by their names, if the disk has room."""
        with contextlib.suppress(OSError):
            if not self._path.exists():
                self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            file = _PrivateFile(self._path, os.O_WRONLY | os.O_CREAT)
            disk = os.fstatvfs(file.number)
            if disk.f_bavail < disk.f_blocks * _FREE_SHARE_MIN:
                return
            for name, block in blocks.items():
                os.pwrite(file.number, self._checksum(name, block) + block, self._offset(name))

    def _offset(self, name: bytes) -> int:
        number = int.from_bytes(name[1:-TAG_BYTES])
        return (self._first_slot + number) % _SLOT_COUNT * _SLOT_BYTES

    def _checksum(self, name: bytes, block: bytes) -> bytes:
        return hashlib.sha256(self._owner + name + block).digest()


def disk_cache_of(db: Database, keyspace: str, prefix: bytes) -> DiskCache | None:
    """Return the cache for the database with a prefix; None if it is off, or the store is embedded or simulated."""
    executor = db.executor
    if not isinstance(executor, RemoteExecutor) or not isinstance(executor.env.clock, RealClock):
        return None
    directory = _directory()
    if directory is None:
        return None
    owner = (executor._identity._id, sorted(executor.addresses), executor._user, keyspace, prefix)
    return DiskCache(directory, repr(owner).encode())


def _directory() -> Path | None:
    default = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    try:
        directory = Path(os.environ.get("QUORATE_PAGE_CACHE", f"{default}/quorate")).expanduser()
    except RuntimeError:  # the user has no home
        return None
    # "off" is not an absolute path, and neither are its misspellings.
    return directory if directory.is_absolute() and os.name == "posix" else None
