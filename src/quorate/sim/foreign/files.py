"""Files below the mount: `open`, `os` and `pathlib` on the simulated disk of the running host.

Only the raw file is simulated; buffers and text layers are Python's own. So a crash loses data that the program had not
flushed, and a power cut data that it had not synced. Elsewhere programs may read but not write, since hosts share it.
"""

import errno
import io
import os
import stat
from collections.abc import Callable
from typing import Any

from quorate.kernel.errors import DiskFull, StorageError
from quorate.sim.disk import Inode
from quorate.sim.interfaces import HostProcess
from quorate.sim.running import running_incarnation
from quorate.sim.sockets import os_error
from quorate.sim.time import BILLION


def translated(act: Callable[[], Any]) -> Any:
    """Run a disk operation and translate its errors to those of the operating system."""
    try:
        return act()
    except DiskFull as error:
        raise os_error(errno.ENOSPC) from error
    except StorageError as error:
        raise os_error(errno.EIO) from error


class RawFile(io.RawIOBase):
    """One open file of one process, unbuffered."""

    def __init__(self, incarnation: HostProcess, path: str, inode: Inode, flags: int) -> None:
        super().__init__()
        self.name: Any = path
        self._incarnation = incarnation
        self._disk = incarnation.host.disk
        self._inode = inode
        self._access = flags & (os.O_RDONLY | os.O_WRONLY | os.O_RDWR)
        self._is_appending = bool(flags & os.O_APPEND)
        self._offset = 0
        self._descriptor = incarnation.add_descriptor(self)

    def readable(self) -> bool:
        """Return whether it was opened for reading."""
        return self._access != os.O_WRONLY

    def writable(self) -> bool:
        """Return whether it was opened for writing."""
        return self._access != os.O_RDONLY

    def seekable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return a descriptor that is valid only on this host."""
        self._check()
        return self._descriptor

    def isatty(self) -> bool:
        """Return False."""
        return False

    def _check(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")

    def readinto(self, buffer: Any, /) -> int:
        """Read at the current offset."""
        self._check()
        view = memoryview(buffer).cast("B")
        data = translated(lambda: self._disk.read(self.name, self._inode, self._offset, len(view)))
        view[: len(data)] = data
        self._offset += len(data)
        return len(data)

    def write(self, buffer: Any, /) -> int:
        """Write at the current offset, or at the end."""
        self._check()
        data = bytes(buffer)
        # A dead process writes nothing and raises nothing: this may be a garbage-collected buffer that is flushed.
        if not self._incarnation.is_alive:
            return len(data)
        if self._is_appending:
            self._offset = len(self._inode.cache)
        self._fill(self._offset)
        self._inode.modified_ns = self._incarnation.loop.wall_ns()
        translated(lambda: self._disk.write(self.name, self._inode, self._offset, data))
        self._offset += len(data)
        return len(data)

    def _fill(self, end: int) -> None:
        size = len(self._inode.cache)
        if end > size:
            translated(lambda: self._disk.write(self.name, self._inode, size, bytes(end - size)))

    def seek(self, offset: int, whence: int = 0, /) -> int:
        """Move the offset; holes read as zeros."""
        self._check()
        base = (0, self._offset, len(self._inode.cache))[whence]
        if base + offset < 0:
            raise os_error(errno.EINVAL)
        self._offset = base + offset
        return self._offset

    def tell(self) -> int:
        """Return the current offset."""
        return self._offset

    def truncate(self, size: int | None = None, /) -> int:
        """Truncate or extend the file."""
        self._check()
        size = self._offset if size is None else size
        self._inode.modified_ns = self._incarnation.loop.wall_ns()
        if size < len(self._inode.cache):
            self._disk.truncate(self._inode, size)
        else:
            self._fill(size)
        return size

    def sync(self) -> None:
        """Make the file durable, blocking this host for a seeded time."""
        self._check()
        self._incarnation.check()
        disk = self._disk
        self._incarnation.stall(disk.sync_delay(self._incarnation.host.world.scheduler.now))
        translated(lambda: disk.finish_sync(self.name, self._inode, disk.snapshot(self._inode)))

    def close(self) -> None:
        """Close the file and release its descriptor."""
        if not self.closed:
            self._incarnation.descriptors.pop(self._descriptor, None)
        super().close()


class OpenDirectory:
    """A directory that was opened to sync it."""

    def __init__(self, incarnation: HostProcess, path: str) -> None:
        self.name = path
        self._incarnation = incarnation
        self.descriptor = incarnation.add_descriptor(self)

    def sync(self) -> None:
        """Make all creations, renames and removals durable."""
        disk = self._incarnation.host.disk
        self._incarnation.stall(disk.sync_delay(self._incarnation.host.world.scheduler.now))
        translated(disk.sync_names)

    def close(self) -> None:
        """Release the descriptor."""
        self._incarnation.descriptors.pop(self.descriptor, None)


class Place:
    """A path below the mount of the running host. It maps directories to the flat names of the disk."""

    def __init__(self, incarnation: HostProcess, name: str, path: str) -> None:
        self.incarnation = incarnation
        self.host = incarnation.host
        # The name on the disk; empty for the mount itself.
        self.name = name
        self.path = path

    @classmethod
    def of(cls, path: Any) -> "Place | None":
        """Return the place of a path; None outside every host and outside the mount."""
        incarnation = running_incarnation()
        if incarnation is None or isinstance(path, int) or path is None:
            return None
        text = os.fsdecode(path)
        mount = incarnation.host.world.mount
        if not text.startswith(mount):
            return None
        text = os.path.normpath(text)
        if text != mount and not text.startswith(mount + "/"):
            return None
        incarnation.check()
        return cls(incarnation, text[len(mount) + 1 :], text)

    @property
    def inode(self) -> Inode | None:
        """Return the file at this path, if there is one."""
        return self.host.disk.open(self.name, create=False) if self.name in self.host.disk else None

    @property
    def is_directory(self) -> bool:
        """Return whether it was created as a directory, or contains files."""
        below = self.name + "/"
        return not self.name or self.name in self.host.directories or bool(self.host.disk.names(below))

    def children(self) -> list[str]:
        """Return the names in this directory, sorted. Complexity: O(files)."""
        below = f"{self.name}/" if self.name else ""
        names = [*self.host.disk.names(below), *(name for name in self.host.directories if name.startswith(below))]
        return sorted({name[len(below) :].split("/")[0]: None for name in names})

    def fail(self, number: int) -> OSError:
        """Return an error that names the path."""
        return OSError(number, os.strerror(number), self.path)

    def open(self, flags: int) -> RawFile:
        """Open or create the file."""
        if self.is_directory:
            raise self.fail(errno.EISDIR)
        is_new = self.name not in self.host.disk
        if is_new:
            parent = Place(self.incarnation, os.path.dirname(self.name), os.path.dirname(self.path))
            if not flags & os.O_CREAT or not parent.is_directory:
                raise self.fail(errno.ENOENT)
        elif flags & os.O_CREAT and flags & os.O_EXCL:
            raise self.fail(errno.EEXIST)
        inode = self.host.disk.open(self.name, create=is_new)
        if flags & os.O_TRUNC:
            self.host.disk.truncate(inode, 0)
        if is_new or flags & os.O_TRUNC:
            inode.modified_ns = self.incarnation.loop.wall_ns()
        return RawFile(self.incarnation, self.path, inode, flags)

    def state(self) -> os.stat_result:
        """Return the result of `os.stat`: kind, size and the time of the last change, which is 0 for directories."""
        inode = self.inode
        if inode is None and not self.is_directory:
            raise self.fail(errno.ENOENT)
        mode = stat.S_IFDIR | 0o755 if inode is None else stat.S_IFREG | 0o644
        size, modified_ns = (0, 0) if inode is None else (len(inode.cache), inode.modified_ns)
        # Access, modification and change: in whole seconds, in seconds and in nanoseconds.
        times = [modified_ns // BILLION] * 3 + [modified_ns / BILLION] * 3 + [modified_ns] * 3
        return os.stat_result((mode, 0, self.host.number, 1, 0, 0, size, *times))
