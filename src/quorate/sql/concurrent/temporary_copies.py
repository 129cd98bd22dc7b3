"""Keeps a table that is rebuilt through a temporary copy from losing the rows of others.

Programs for SQLite change a table so: they copy it, drop it, create it again and copy the rows back. They rely on being
the only writer. But most temporary copies are for reports, so a copy does not lock its source.

The race is a commit to the source between the copy and the DROP. The DROP has locked the table, so no further commit
can come. It then asks the coordinator whether there was one, and fails if there was or if that is no longer known.
DELETE without WHERE, which is SQLite's TRUNCATE, asks after it has locked its rows. It does not remove later ones.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.databases.errors import not_serializable
from quorate.sqlcore import Tokens, folded, messages

_KEEPS_VALUES: Final = ("constraint", "default", "not", "identity", "expression", "index", "trigger", "view")


class TemporaryCopy(NamedTuple):
    """The first time that a transaction has filled a temporary table from a stored one, which it had not locked."""

    source: str
    # The tag of the version that it has read.
    snapshot: bytes


def _removed_names(text: str) -> set[str]:
    """Return the names of the tables that a statement may drop, empty or rename, or whose column it does that to."""
    tokens = Tokens(text)
    if tokens[0] == "delete" and tokens.find(("where",)) == len(tokens):
        return {_table_at(tokens, 2)}
    if tokens[0] not in ("alter", "drop", "truncate"):
        return set()
    for place, word in enumerate(tokens.words):
        if word in ("drop", "rename", "truncate") and tokens[place + 1] not in _KEEPS_VALUES:
            return set(map(tokens.name, range(place if tokens[0] == "alter" else len(tokens))))
    return set()


def _table_at(tokens: Tokens, place: int) -> str:
    return tokens.name(place + 2 if tokens[place + 1] == "." else place)


def _is_current(copy: TemporaryCopy, locks: LockHolder) -> bool:
    return locks.ask(messages.LockRequest(snapshot=copy.snapshot, tables=(copy.source,))).changed == {}


def renewed(copies: Iterable[TemporaryCopy], locks: LockHolder, tag: bytes) -> list[TemporaryCopy]:
    """Give the tag of the latest version to the copies whose sources have not changed."""
    return [one._replace(snapshot=tag) if _is_current(one, locks) else one for one in copies]


def check_copies(copies: Iterable[TemporaryCopy], locks: LockHolder, text: str, turn_tag: bytes | None) -> None:
    """Raise SerializationFailure if a statement, which has its locks, would remove what a copy lacks.

    The coordinator does not answer during a turn. So the copies are `renewed` before it, and compared with its version.
    """
    for copy in copies:
        if copy.snapshot == turn_tag or folded(copy.source) not in _removed_names(text):
            continue
        if turn_tag is not None or not _is_current(copy, locks):
            raise not_serializable(
                f"another transaction may have changed {copy.source} since it was copied into a temporary table;"
                " BEGIN IMMEDIATE makes others wait"
            )
