"""Keeps a table that is rebuilt through a temporary copy from losing the rows of others.

Programs for SQLite change a table so: they copy it, drop it, create it again and copy the rows back. They rely on being
the only writer. But most temporary copies are for reports, so a copy does not lock its source.

The race is a commit to the source between the copy and the DROP. The DROP has locked the table, so no further commit
can come. It then asks the coordinator whether there was one, and fails if there was or if that is no longer known.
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
    """Return the names in a definition that removes or renames a table, its rows or a column."""
    tokens = Tokens(text)
    if tokens[0] not in ("alter", "drop", "truncate"):
        return set()
    for place, word in enumerate(tokens.words):
        if word in ("drop", "rename", "truncate") and tokens[place + 1] not in _KEEPS_VALUES:
            return set(map(tokens.name, range(len(tokens))))
    return set()


def check_copies(copies: Iterable[TemporaryCopy], locks: LockHolder, text: str) -> None:
    """Raise SerializationFailure if a definition, which has its locks, would remove what a copy lacks."""
    for source, snapshot in copies:
        if folded(source) not in _removed_names(text):
            continue
        if locks.ask(messages.LockRequest(snapshot=snapshot, tables=(source,))).changed != {}:
            raise not_serializable(
                f"another transaction may have changed {source} since it was copied into a temporary table;"
                " BEGIN IMMEDIATE makes others wait"
            )
