"""Finds where a recovery to a time must stop.

PostgreSQL would go on to the first commit after that time. But some statements act before their commit: DROP DATABASE
removes the files, and a sequence keeps what `setval` has done. So a recovery ends with the last earlier commit.
"""

from quorate.node.backups.postgresql.wal_feed import Wal
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES
from quorate.postgresql.wal_records import commits_in


def last_commit_before(wal: Wal, time_us: int, *, after_lsn: int) -> int | None:
    """Return the position of the commit before the first one with a time or a later one; None if it is too early.

    This reads backwards from the end of the WAL. Concurrent commits may be slightly out of order, so it goes on until a
    whole segment has only earlier ones.
    """
    found_lsn, following = None, b""
    starts = [start for start in reversed(wal.starts) if start + SEGMENT_BYTES > after_lsn]
    for start, content in wal.segments(starts):
        has_later = False
        for lsn, commit_us in reversed(commits_in(content, start, following)):
            if commit_us >= time_us:
                found_lsn, has_later = None, True
            elif found_lsn is None:
                found_lsn = lsn
        if found_lsn is not None and not has_later:
            break
        following = content
    return found_lsn if found_lsn is not None and found_lsn >= after_lsn else None
