"""Keeps a transaction that moves rows through a temporary copy from removing the newer rows of others.

Programs for SQLite change a table so: they copy it, drop it, create it again and copy the rows back. They rely on being
the only writer. But most temporary copies are for reports, so a copy does not lock its source.

The race is a commit to the source between the copy and the removal. The removal has its locks, so no further commit
can change its rows. Unless the coordinator knows that the source is unchanged, it then compares two committed versions:
that of the copy and the current one. Neither has the transaction's own changes. A statement with a log compares only
the rows that it has removed, and any other the whole table.

A copy counts even after its temporary table is dropped, because its rows may have been passed on.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import zip_longest
from typing import Final, NamedTuple

import apsw

from quorate.kernel import marks
from quorate.kernel.errors import HistoryCollected
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.side_views import side_view
from quorate.sql.concurrent.spooled import RowLog
from quorate.sql.concurrent.temporary_names import means_temporary
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import not_serializable
from quorate.sqlcore import Head, TableFacts, Tokens, View, folded, identity_of, messages, quoted, read_row

_KEEPS_VALUES: Final = ("constraint", "default", "not", "identity", "expression", "index", "trigger", "view")

_Reader = Callable[[apsw.Connection], Iterable[object]]


class TemporaryCopy(NamedTuple):
    """The first time that a transaction has filled a temporary table from a stored one, which it had not locked."""

    source: str
    version: Head


def _removed_places(tokens: Tokens) -> Iterator[int]:
    """Yield the places of the tables that a statement may drop, empty or rename, as a whole or in part."""
    for place, word in enumerate(tokens.words):
        if tokens[0] in ("alter", "drop", "truncate"):
            if word in ("drop", "rename", "truncate") and tokens[place + 1] not in _KEEPS_VALUES:
                yield from range(place if tokens[0] == "alter" else len(tokens))
                return
        elif tokens[0] != "create" and (tokens.has(place, "delete from") or tokens.has(place, "replace into")):
            yield place + 4 if tokens[place + 3] == "." else place + 2


def _whole_table(name: str, engine: apsw.Connection) -> Iterable[object]:
    return engine.execute(f"SELECT * FROM {quoted(name)} NOT INDEXED")


def _removed_rows(table: TableFacts, changes: RowLog, engine: apsw.Connection) -> Iterator[object]:
    cursor = engine.cursor()
    for one in changes:
        if one.table == table.name and one.old is not None and one.new is None and not one.is_lock:
            yield read_row(cursor, table, identity_of(table, one.old_rowid, one.old))


class RemovalCheck:
    """Raises SerializationFailure if a statement, which has its locks, removes what a copy lacks."""

    def __init__(self, space: Workspace, copies: list[TemporaryCopy], locks: LockHolder | None) -> None:
        self._space = space
        self._copies = copies
        # None during a turn, when the coordinator does not answer and the shown version is the current one.
        self._locks = locks

    def before_text(self, text: str) -> None:
        """Check a statement that has no log. If it passes, the next one need not compare the table again."""
        tokens = Tokens(text)
        places = (at for at in _removed_places(tokens) if not means_temporary(self._space.engine, tokens, at))
        names = set(map(tokens.name, places))
        for number, copy in enumerate(self._copies):
            if folded(copy.source) in names:
                self._copies[number] = copy._replace(version=self._check(copy, partial(_whole_table, copy.source)))

    def after_changes(self, changes: RowLog) -> None:
        """Check one that has."""
        names = {one.table for one in changes if one.new is None and not one.is_lock}
        for copy in self._copies:
            if copy.source in names:
                table = self._space.planner.schema.table(self._space.engine, copy.source)
                self._check(copy, partial(_removed_rows, table, changes))

    def _check(self, copy: TemporaryCopy, read: _Reader) -> Head:
        """Return a version in which the source is current."""
        current = self._space.head
        if self._locks is not None:
            answer = self._locks.ask(messages.LockRequest(snapshot=copy.version.tag, tables=(copy.source,)))
            if answer.changed == {}:
                return copy.version
            current = self._space.session.store.pages.to_head(answer.head or None)
        if current.tag != copy.version.tag and not self._are_equal(copy.version, current, read):
            raise not_serializable(
                f"another transaction may have changed {copy.source} since it was copied into a temporary table;"
                " BEGIN IMMEDIATE makes others wait"
            )
        return current

    def _are_equal(self, old: Head, new: Head, read: _Reader) -> bool:
        """Return False also if a version is gone, or if only the application's connection can read the table."""
        marks.hit("sql: the source of a temporary copy was compared")
        session = self._space.session
        try:
            with side_view(session, View(old)) as before, side_view(session, View(new)) as after:
                return all(one == other for one, other in zip_longest(read(before), read(after)))
        except (apsw.SQLError, UnicodeDecodeError):
            return False
        except sqlite3.Error as error:
            if not isinstance(error.__cause__, HistoryCollected):
                raise
            return False
