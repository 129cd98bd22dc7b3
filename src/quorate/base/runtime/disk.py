"""Files below one directory of the local file system."""

import asyncio
import concurrent.futures
import errno
import os
import time
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from quorate.base.runtime.workers import SYNC_WORKERS
from quorate.base.system.operating_system import sync_data, sync_file
from quorate.kernel.errors import DiskError, DiskFull, SyncFailed, UsageError

_FULL = (errno.ENOSPC, errno.EDQUOT)
# The coarsest times that a file system keeps.
_TIMESTAMP_STEP_NS = 2 * 10**9


def _translate(cause: OSError, name: str) -> Exception:
    if cause.errno in _FULL:
        return DiskFull(f"{name}: no space left on the device")
    return DiskError(f"{name}: {cause.strerror}")


@dataclass(slots=True)
class _Known:
    """The identity of a file, and the size that it has at least unless another program has changed it."""

    status: os.stat_result
    size_bytes: int


class RealFile:
    """An open file: pread, pwrite, fdatasync."""

    def __init__(self, name: str, descriptor: int, syncer: concurrent.futures.Executor) -> None:
        self.name = name
        self._descriptor = descriptor
        self._syncer = syncer
        self._known = _Known(status := os.fstat(descriptor), status.st_size)
        self._wait_s_max: float | None = None
        # The sync for which `sync_if_quick` has stopped waiting. Linux reports a failure only to that call.
        self._abandoned: concurrent.futures.Future[None] | None = None

    def size_bytes(self) -> int:
        """Return the current length."""
        return os.fstat(self._descriptor).st_size

    def read(self, offset: int, byte_count: int) -> bytes:
        """Return `byte_count` bytes; fewer only at the end of the file."""
        parts: list[bytes] = []
        while byte_count > 0:
            try:
                part = os.pread(self._descriptor, byte_count, offset)
            except OSError as cause:
                raise _translate(cause, self.name) from cause
            if not part:
                break
            parts.append(part)
            offset += len(part)
            byte_count -= len(part)
        return b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """Write at an offset."""
        view = memoryview(data)
        try:
            while view:
                written = os.pwrite(self._descriptor, view, offset)
                view = view[written:]
                offset += written
                self._known.size_bytes = max(self._known.size_bytes, offset)
        except OSError as cause:
            raise _translate(cause, self.name) from cause

    def truncate(self, size_bytes: int) -> None:
        """Truncate the file."""
        self._known.size_bytes = min(self._known.size_bytes, size_bytes)
        try:
            os.ftruncate(self._descriptor, size_bytes)
        except OSError as cause:
            raise _translate(cause, self.name) from cause

    async def sync(self) -> None:
        """Make content and length durable, in the sync thread."""
        await asyncio.get_running_loop().run_in_executor(self._syncer, self.sync_now)

    def sync_if_quick(self) -> bool:
        """Like `sync_now`, but return False after `RealDisk.sync_wait_s_max`. The caller must then use `sync`."""
        if self._wait_s_max is None:
            self.sync_now()
            return True
        sync = self._syncer.submit(self._sync)
        try:
            sync.result(self._wait_s_max)
        except TimeoutError:
            self._abandoned = sync
            return False
        return True

    def sync_now(self) -> None:
        """Make content and length durable, blocking."""
        if self._abandoned is not None:
            self._abandoned.result()
            self._abandoned = None
        self._sync()

    def _sync(self) -> None:
        try:
            sync_data(self._descriptor)
        except OSError as cause:
            raise SyncFailed(f"{self.name}: sync failed: {cause.strerror}") from cause

    def close(self) -> None:
        """Close the file."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


class RealDisk:
    """One directory. Names are relative, may contain '/', and cannot leave the directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        # The folders at its top in which other programs write, and which those programs sync themselves.
        self.foreign_folders: Collection[str] = ()
        # The longest time for which `sync_if_quick` blocks. A limit costs two thread switches for each sync.
        self.sync_wait_s_max: float | None = None
        self._syncer: concurrent.futures.Executor | None = None
        # For each directory, the time of the last change that is known to be durable.
        self._synced_changes: dict[str, int] = {}
        # The files that were opened and not removed since.
        self._known: dict[str, _Known] = {}

    def _path(self, name: str) -> Path:
        parts = name.split("/")
        if not name or name.startswith("/") or any(part in {"", ".", ".."} for part in parts):
            raise UsageError(f"{name!r} is not a name inside a node's directory")
        return self.directory / name

    def open(self, name: str, *, create: bool = False) -> RealFile:
        """Open for reading and writing."""
        path = self._path(name)
        flags = os.O_RDWR | os.O_CLOEXEC
        self._syncer = self._syncer or SYNC_WORKERS.take()
        try:
            if create:
                path.parent.mkdir(parents=True, exist_ok=True)
                flags |= os.O_CREAT
            descriptor = os.open(path, flags, 0o644)
        except FileNotFoundError:
            raise
        except OSError as cause:
            raise _translate(cause, str(path)) from cause
        file = RealFile(str(path), descriptor, self._syncer)
        file._known = self._known.setdefault(name, file._known)
        file._wait_s_max = self.sync_wait_s_max
        return file

    def lost_files(self, prefix: str) -> list[Path]:
        """Return the opened files with a prefix that another program has removed, replaced or shortened."""
        return [self._path(name) for name in list(self._known) if name.startswith(prefix) and self._is_lost(name)]

    def _is_lost(self, name: str) -> bool:
        try:
            status = (self.directory / name).stat()
        except FileNotFoundError, NotADirectoryError:
            return True
        known = self._known[name]
        return not os.path.samestat(status, known.status) or status.st_size < known.size_bytes

    def names(self, prefix: str = "") -> list[str]:
        """Return the names that begin with a prefix, sorted."""
        below = self.directory / prefix.rpartition("/")[0]  # other folders, such as PostgreSQL's, may be large
        found = [path.relative_to(self.directory).as_posix() for path in below.rglob("*") if path.is_file()]
        return sorted(name for name in found if name.startswith(prefix))

    def rename(self, old: str, new: str) -> None:
        """Rename a file."""
        source, target = self._path(old), self._path(new)
        try:
            target.parent.mkdir(parents=True, exist_ok=True)
            source.replace(target)
        except FileNotFoundError:
            raise
        except OSError as cause:
            raise _translate(cause, str(source)) from cause
        self._known.pop(new, None)
        if old in self._known:
            self._known[new] = self._known.pop(old)

    def remove(self, name: str) -> None:
        """Remove a file."""
        path = self._path(name)
        try:
            path.unlink()
            self._known.pop(name, None)
        except FileNotFoundError:
            raise
        except OSError as cause:
            raise _translate(cause, str(path)) from cause

    def sync_names(self) -> None:
        """Sync the directory and those below it that may have changed, also through other means than this object."""
        for path, folders, _files in os.walk(top := str(self.directory)):
            if path == top:
                folders[:] = [folder for folder in folders if folder not in self.foreign_folders]
            try:
                descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
                try:
                    settled_ns, changed_ns = time.time_ns() - _TIMESTAMP_STEP_NS, os.fstat(descriptor).st_ctime_ns
                    if self._synced_changes.get(path) != changed_ns:
                        sync_file(descriptor)
                    if changed_ns < settled_ns:  # otherwise the next change could get the same time
                        self._synced_changes[path] = changed_ns
                finally:
                    os.close(descriptor)
            except FileNotFoundError:  # another thread has just removed this directory
                continue
            except OSError as cause:
                raise SyncFailed(f"{path}: sync failed: {cause.strerror}") from cause

    async def sync_names_in_background(self) -> None:
        """Like `sync_names`, in the sync thread."""
        await asyncio.get_running_loop().run_in_executor(self._syncer, self.sync_names)

    def free_bytes(self) -> int:
        """Return the free space available to an unprivileged process."""
        facts = os.statvfs(self.directory)
        return facts.f_bavail * facts.f_frsize

    def close(self) -> None:
        """Wait for running syncs, and release the sync thread."""
        if self._syncer is not None:
            self._syncer.shutdown(wait=True)
            self._syncer = None
