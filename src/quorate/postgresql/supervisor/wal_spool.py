"""Receives the primary's WAL during a clone, and while the new copy replays what it has got.

`pg_basebackup` can stream WAL itself, but that stream ends with the copy, and does not survive a broken connection.
A standby streams only after it has replayed all its files. For a large copy that takes so long that the primary has
removed the next WAL by then. So one `pg_receivewal` runs from before the copy until the replay has caught up.
"""

import contextlib
import re
import shutil
import threading
import time
from pathlib import Path
from typing import Final, Self

from quorate.kernel.errors import Stopped, UsageError
from quorate.postgresql.health import limits
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import run_while
from quorate.postgresql.supervisor.home import sync_directory
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, segment_start

# It gives up after this many attempts in a row that have ended sooner than this.
_FAILURE_COUNT_MAX: Final = 60
_WHOLE_FILE: Final = re.compile(r"[0-9A-F]{24}|[0-9A-F]{8}\.history")


class WalSpool:
    """Receives during a block, into an empty folder that it deletes afterwards.

    Args:
        source: the `conninfo` of the primary.
        slot: the one that keeps the WAL during an interruption, and from which it begins. Without one, it begins now.
    """

    def __init__(self, programs: Programs, folder: Path, source: str, slot: str) -> None:
        # Where the segments that `move_to` has given away begin and end; 0 before the first.
        self.first_lsn = self.end_lsn = 0
        self._programs, self._folder = programs, folder
        self._command = ["pg_receivewal", "-D", str(folder), "-d", source, "--no-loop", "--no-password"]
        self._command += ["--status-interval=1", *([f"--slot={slot}"] if slot else [])]
        self._failure = ""
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="spool", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.stop()
        shutil.rmtree(self._folder, ignore_errors=True)

    def stop(self) -> None:
        """Return when it receives no more."""
        self._is_over.set()
        self._thread.join()

    def check(self) -> None:
        """Raise UsageError if it has given up."""
        if self._failure:
            raise UsageError(self._failure)

    def has_begun(self) -> bool:
        """Return whether it has a place in the WAL."""
        return any(len(path.stem) == 24 for path in self._folder.iterdir())

    def move_to(self, wal: Path) -> None:
        """Move the complete files, which are on disk, into a `pg_wal`."""
        names = sorted(path.name for path in self._folder.iterdir() if _WHOLE_FILE.fullmatch(path.name))
        for name in names:
            (self._folder / name).rename(wal / name)
            if "." not in name:
                self.first_lsn = self.first_lsn or segment_start(name)
                self.end_lsn = max(self.end_lsn, segment_start(name) + SEGMENT_BYTES)
        if names:
            sync_directory(wal)

    def _run(self) -> None:
        failure_count = 0
        while not self._failure and not self._is_over.is_set():
            began_s, error = time.monotonic(), "pg_receivewal of PostgreSQL has ended"
            try:
                with contextlib.suppress(Stopped):
                    run_while(self._programs, self._command, lambda: not self._is_over.is_set())
            except (UsageError, OSError) as cause:
                error = str(cause)
            failure_count = 0 if time.monotonic() - began_s > limits.SPOOL_WORKING_S else failure_count + 1
            if "has already been removed" in error or failure_count >= _FAILURE_COUNT_MAX:
                self._failure = error
            self._is_over.wait(limits.RETRY_S)
