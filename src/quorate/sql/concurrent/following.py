"""How a long transaction sees later commits without replaying its own log each time.

While a transaction shares the lock FOLLOW, commits store their row logs in their records. The workspace then stays on
the pages of its *origin*, and replays those logs on top of its own changes. That costs what the others have changed,
whatever the size of the transaction. It commits as a branch (`branches.py`), or replays its log once at the end.

The rows are the same as if the others had come first: this transaction has the locks of all that it has changed, and
each statement was validated against the commits before its locks. If the locks were lost, another transaction may have
changed a row that this one has only locked, or has changed and changed back. The other's log still applies then, and
hides the conflict. So a transaction that has ever lost its locks replays its own log before it commits.

Following only saves time. A commit has no log if it is large itself, came just before the lock was granted, or went
through an earlier coordinator. The workspace then replays its own log on the new version, which becomes its origin.
"""

from collections.abc import Iterator
from typing import Final

from quorate.sql.databases.commits import records_between
from quorate.sql.databases.sessions import Session
from quorate.sqlcore import ROW_LOGS, RowChange

ROW_COUNT_MIN: Final = 100
"""A shorter log is replayed in less time than it takes to fetch those of others."""
_RECORD_COUNT: Final = 64


class MissingLogError(Exception):
    """A commit has not stored its row logs."""


def commits_between(session: Session, after: int, until: int) -> Iterator[tuple[int, list[RowChange]]]:
    """Yield the sequence and the changed rows of each commit in a span. Raise MissingLogError."""
    for start in range(after, until, _RECORD_COUNT):
        end = min(until, start + _RECORD_COUNT)
        records = session.runner.run(records_between(session.store.pages, start, end))
        commits = [(sequence, one.logs) for sequence, one in records.items() if one.logs is not None]
        if len(commits) != end - start:
            raise MissingLogError
        for sequence, logs in commits:
            yield sequence, [one for log in logs for one in ROW_LOGS.decode(log) if not one.is_lock]
