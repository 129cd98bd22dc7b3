"""How a long transaction sees later commits without replaying its own log each time.

While a transaction shares the lock FOLLOW, commits store their row logs in their records. The workspace then stays on
the pages of its *origin*, and replays those logs on top of its own changes. That costs what the others have changed,
whatever the size of the transaction. It commits as a branch (`branches.py`), or replays its log once at the end.

The rows are the same as if the others had come first: this transaction has the locks of all that it has changed, and
each statement was validated against the commits before its locks. If the locks were lost, another transaction may have
changed a row that this one has only locked, or has changed and changed back. The other's log still applies then, and
hides the conflict. So a transaction that has ever lost its locks replays its own log before it commits.

A log that is too large for a record is stored in pages. That pays only if a follower's own log is longer. So each
follower also shares a key for the magnitude of its length, and a large commit asks whether a greater one is in use.

Following only saves time. The workspace replays its own log on the new version, which becomes its origin, if that is
the shorter one. It also does so if a commit has no log: one that came just before the lock was granted, or went
through an earlier coordinator. For changes of the schema, see `foreign_definitions.py`.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from quorate.sql.databases.commits import records_between
from quorate.sql.databases.keys import repeated
from quorate.sql.databases.sessions import Session
from quorate.sqlbase.core import NAME_BYTES, ROW_LOGS, Record, RowChange, messages, page_name

ROW_COUNT_MIN: Final = 100
"""A shorter log is replayed in less time than it takes to fetch those of others."""
FOREIGN_COUNT_MIN: Final = 1_000
"""One move follows at most this many rows, or as many as the own log has. Only longer logs ask for large ones."""
PIECE_BYTES: Final = 256 << 10
_RECORD_COUNT: Final = 64
_LOG_LEVEL: Final = 3
_MAGNITUDE_MAX: Final = 40


class MissingLogError(Exception):
    """A commit has not stored its row logs."""


def keys_of_follower(row_count: int) -> messages.Keys:
    """Return what a transaction with a log of this length shares."""
    if row_count < FOREIGN_COUNT_MIN:
        return {messages.FOLLOW: messages.SHARE}
    return {messages.FOLLOW: messages.SHARE, f"{messages.FOLLOW}{row_count.bit_length()}": messages.SHARE}


def keys_of_longer_logs(row_count: int) -> messages.Keys:
    """Return keys of which one is busy if a follower has twice as many rows, and none unless it has more."""
    return {f"{messages.FOLLOW}{one}": messages.LOCK for one in range(row_count.bit_length() + 1, _MAGNITUDE_MAX)}


def log_pages(parts: Iterable[bytes], tag: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the names and contents of the pages for the parts of a log. A short or empty page ends each part."""
    pieces = (part[at : at + PIECE_BYTES] for part in parts for at in range(0, len(part) + 1, PIECE_BYTES))
    for number, piece in enumerate(pieces):
        yield page_name(_LOG_LEVEL, number, tag), piece


def commits_between(
    session: Session, after: int, until: int, skip: Callable[[list[str]], None] | None = None
) -> Iterator[tuple[int, list[RowChange]]]:
    """Yield the sequence and the changed rows of each commit in a span; a large one in parts. Raise MissingLogError.

    `skip` gets the tables of a commit that has stored only those.
    """
    for start in range(after, until, _RECORD_COUNT):
        end = min(until, start + _RECORD_COUNT)
        records = session.runner.run(records_between(session.store.pages, start, end))
        if len(records) != end - start:
            raise MissingLogError
        for sequence, record in records.items():
            if record.logs is not None:
                yield sequence, _changes_in(record.logs)
            elif _log_names(record):
                yield from ((sequence, _changes_in([part])) for part in _stored_parts(session, record))
            elif skip is not None and record.tables is not None:
                skip(record.tables)
            else:
                raise MissingLogError


def _changes_in(logs: list[bytes]) -> list[RowChange]:
    return [one for log in logs for one in ROW_LOGS.decode(log) if not one.is_lock]


def _log_names(record: Record) -> list[bytes]:
    names = record.replaced
    return [names[at : at + NAME_BYTES] for at in range(0, len(names), NAME_BYTES) if names[at] == _LOG_LEVEL]


def _stored_parts(session: Session, record: Record) -> Iterator[bytes]:
    pages = session.store.pages
    pieces = []
    for name in _log_names(record):
        piece = session.runner.run(repeated(pages.db, partial(pages.keys.get, pages.layout.page(name))))
        if piece is None:
            raise MissingLogError
        pieces.append(piece)
        if len(piece) < PIECE_BYTES:
            yield b"".join(pieces)
            pieces = []
