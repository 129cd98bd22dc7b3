"""Frees the room that sorts and joins have taken, before the lack of it ends all sessions or stops the server.

On a disk that is really full, only the statement fails that writes such files. But the supervisor never lets the disk
become that full, so it has to end that statement itself.

Source: "Database File Layout" in the manual of PostgreSQL, and its fileset.c.
"""

import contextlib
import logging
import re
import shutil
from collections import Counter
from pathlib import Path
from typing import Final

from quorate.postgresql.health.room import margin_bytes
from quorate.postgresql.supervisor.home import Home
from quorate.postgresql.supervisor.instance import Instance

log = logging.getLogger("quorate.postgresql")

_FOLDER: Final = Path("base", "pgsql_tmp")
# A file, or a folder that the workers of a parallel statement share.
_OF_PROCESS: Final = re.compile(r"pgsql_tmp([0-9]+)\.")
# Ordinary statements go on while the disk stays tight for another reason.
_PART_OF_MARGIN: Final = 4
# The signal would undo nothing of a commit that waits for the standbys, but show it early.
_CANCEL: Final = """SELECT pg_cancel_backend(pid) FROM pg_stat_activity
WHERE pid = {} AND state NOT LIKE 'idle%' AND wait_event IS DISTINCT FROM 'SyncRep'"""


def maybe_cancel_largest_writer(instance: Instance) -> bool:
    """Cancel the running statement that has the most temporary files, unless those are few. Raise SqlFailed."""
    least_bytes = margin_bytes(shutil.disk_usage(instance.home.path).total) // _PART_OF_MARGIN
    for pid, size_bytes in _bytes_by_process(instance.home.data / _FOLDER).most_common():
        if size_bytes >= least_bytes and instance.sql.value(_CANCEL.format(pid)) == "t":
            log.warning(
                "the statement of process %d is cancelled, because its %d MiB of temporary files fill the disk",
                *(pid, size_bytes >> 20),
            )
            return True
    return False


def delete_temporary_files(home: Home) -> None:
    """Delete those of a server that was killed. PostgreSQL does that only at its next start, which needs the room."""
    if not (folder := home.data / _FOLDER).is_symlink():  # that would lead to another disk
        home.delete_later(folder)


def _bytes_by_process(folder: Path) -> Counter[int]:
    sizes: Counter[int] = Counter()
    for path in () if folder.is_symlink() else folder.glob("*"):
        if owner := _OF_PROCESS.match(path.name):
            with contextlib.suppress(FileNotFoundError):  # its statement has ended
                sizes[int(owner[1])] += sum(file.lstat().st_size for file in (path, *path.glob("*")))
    return sizes
