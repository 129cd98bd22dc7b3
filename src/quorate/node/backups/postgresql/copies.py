"""Copies a recovered data directory to another node: first all of it, and later what has changed."""

import os
import shutil
from pathlib import Path
from typing import Final

from quorate.node.backups.postgresql.attempts import remove
from quorate.node.backups.postgresql.threads import in_threads
from quorate.node.backups.progress import Progress

_AGE_NS: Final = 60 * 10**9


class Original:
    """A data directory. No server may run on it during a call."""

    def __init__(self, data: Path) -> None:
        self._data = data
        # Each file is dated back, so that a change shows even where the file system has coarse times.
        for path in self._files():
            status = path.stat()
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns - _AGE_NS))
        self._dates = {path: path.stat().st_mtime_ns for path in self._files()}

    def _files(self) -> list[Path]:
        return [Path(folder, name) for folder, _folders, names in os.walk(self._data) for name in names]

    def copy_to(self, target: Path, progress: Progress) -> None:
        """Create a copy; if it exists, it is from an earlier call, and is brought up to date."""
        is_new = not target.exists()
        for folder, folders, names in os.walk(self._data):
            copy = target / Path(folder).relative_to(self._data)
            copy.mkdir(exist_ok=True)
            shutil.copymode(folder, copy)
            for name in set(os.listdir(copy)) - {*folders, *names}:
                remove(copy / name)
        files = [path for path in self._files() if is_new or path.stat().st_mtime_ns != self._dates.get(path)]
        done_bytes, total_bytes = 0, sum(path.stat().st_size for path in files)

        def copy_file(path: Path) -> int:
            shutil.copy(path, target / path.relative_to(self._data))
            return path.stat().st_size

        for size_bytes in in_threads(copy_file, files):
            done_bytes += size_bytes
            progress.tell(f"copying PostgreSQL to {target}", done_bytes, total_bytes, "bytes")
