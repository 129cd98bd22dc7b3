"""Keeps pieces of WAL on this machine until the repository has them.

A slot holds the WAL at its full size. Here it is compressed and encrypted as in the repository, so a base backup
outlasts a burst that the link carries only later.
"""

import shutil
import threading
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from quorate.node.backups.postgresql.threads import in_threads
from quorate.node.backups.repository import Repository

_FREE_SHARE_MAX: Final = 0.25


class WalSpool:
    """A folder below TMPDIR. Several threads may use it."""

    def __init__(self, repository: Repository) -> None:
        self._repository = repository
        self._folder = TemporaryDirectory(prefix="quorate-wal-", ignore_cleanup_errors=True)
        self._size_bytes_max = _FREE_SHARE_MAX * shutil.disk_usage(self._folder.name).free
        self._sizes: dict[str, int] = {}
        self._uploading = threading.Lock()

    def close(self) -> None:
        """Delete what is not uploaded."""
        self._folder.cleanup()

    def write(self, name: str, content: bytes) -> None:
        """Keep an object; without room, upload it at once."""
        data = self._repository.packed(name, content)
        if sum(self._sizes.copy().values()) + len(data) <= self._size_bytes_max:
            try:
                self._path_of(name).write_bytes(data)
            except OSError:  # another program has filled the disk
                self._size_bytes_max = 0
            else:
                self._sizes[name] = len(data)
                return
        self._repository.store(name, data)

    def upload(self) -> None:
        """Store all that was written before this call. After OSError, the rest waits for the next call."""
        with self._uploading:
            for name in in_threads(self._upload_one, list(self._sizes)):
                del self._sizes[name]
                self._path_of(name).unlink()

    def _upload_one(self, name: str) -> str:
        self._repository.store(name, self._path_of(name).read_bytes())
        return name

    def _path_of(self, name: str) -> Path:
        return Path(self._folder.name, name.rpartition("/")[2])
