"""The log of the server. A standby that accepts no session says only there how far it has come."""

import os
import shutil
from pathlib import Path

from quorate.postgresql.health import limits
from quorate.postgresql.programs import Programs


class ServerLog:
    """The file `postgresql.log`."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "postgresql.log"
        # Where the lines of the last run begin.
        self._run_offset = 0

    @property
    def size_bytes(self) -> int:
        """Where the next line will begin."""
        return self.path.stat().st_size if self.path.exists() else 0

    def begin_run(self, programs: Programs) -> None:
        """Prepare for a start of the server."""
        self._run_offset = self.size_bytes
        self.path.touch()
        programs.give(self.path)

    def has(self, text: bytes, offset: int) -> bool:
        """Return whether a line after an offset has a text."""
        with self.path.open("rb") as file:
            file.seek(offset)
            return any(text in line for line in file)

    def has_been_consistent(self) -> bool:
        """Return whether the last run has replayed up to the minimum recovery point that it began with."""
        return self.has(b"consistent recovery state reached at", self._run_offset)

    def has_reached_end_of_wal(self) -> bool:
        """Return whether the last run has had to wait for more WAL."""
        return self.has(b"waiting for WAL to become available", self._run_offset)

    def lacks_wal(self) -> bool:
        """Return whether the last run has asked for WAL that its primary has removed."""
        return self.has(b"has already been removed", self._run_offset)

    def limit(self) -> None:
        """Keep it below a size, with one older part."""
        if self.size_bytes > limits.LOG_BYTES_MAX:
            shutil.copyfile(self.path, self.path.with_suffix(".log.1"))
            os.truncate(self.path, 0)
            self._run_offset = 0
