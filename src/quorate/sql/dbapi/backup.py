"""Copies a database page by page."""

import sqlite3
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import apsw

Progress = Callable[[int, int, int], object]


def copy(
    source: apsw.Connection, name: str, target: apsw.Connection, pages: int, progress: Progress | None, sleep: float
) -> None:
    """Replace the main database of the target, in one transaction. While one of the two is locked, wait."""
    backup = target.backup("main", source, name)
    try:
        while not backup.done:
            try:
                status = apsw.SQLITE_DONE if backup.step(pages or -1) else apsw.SQLITE_OK
            except (apsw.BusyError, apsw.LockedError) as error:
                status = apsw.SQLITE_BUSY if isinstance(error, apsw.BusyError) else apsw.SQLITE_LOCKED
            if progress is not None:
                progress(status, backup.remaining, backup.page_count)
            if status in (apsw.SQLITE_BUSY, apsw.SQLITE_LOCKED):
                apsw.sleep(int(sleep * 1000))
    except BaseException:
        backup.close(force=True)
        raise
    backup.finish()


def copy_to_sqlite3(
    source: apsw.Connection, name: str, target: sqlite3.Connection, pages: int, progress: Progress | None, sleep: float
) -> None:
    """Copy through a temporary file, because the target belongs to another SQLite library."""
    with tempfile.TemporaryDirectory() as directory:
        path = str(Path(directory, "copy.db"))
        with closing(apsw.Connection(path)) as between:
            between.pragma("synchronous", "off")
            copy(source, name, between, pages, progress, sleep)
        with closing(sqlite3.connect(path)) as real:
            real.backup(target, sleep=sleep)
