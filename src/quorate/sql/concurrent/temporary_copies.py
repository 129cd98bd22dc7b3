"""Keeps a transaction that moves rows through a temporary copy from removing the newer rows of others.

Programs for SQLite change a table so: they copy it, drop it, create it again and copy the rows back. They rely on being
the only writer. But most temporary copies are for reports, so a copy does not lock its source.

The race is a commit to the source between the copy and the removal. The removal has its locks, so no further commit
can change its rows. Unless the coordinator knows that the source is unchanged, it then compares two committed versions:
that of the copy and the current one. Neither has the transaction's own changes. A statement with a log compares only
the rows that it has removed, and any other the whole table.

A copy counts even after its temporary table is dropped, because its rows may have been passed on. A later copy of
the same source takes its place only if no temporary table had a row, as between two batches.

Others may move the rows of the source to another name, and SQLite has no lasting id for a table. So once a definition
has locked the source, each table that is new or was locked too is an *heir*. It counts as if it had been copied too.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import zip_longest
from typing import Final, NamedTuple

import apsw

from quorate.kernel import marks
from quorate.kernel.errors import HistoryCollected
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.plans import Plan
from quorate.sql.concurrent.side_views import side_view
from quorate.sql.concurrent.spooled import RowLog
from quorate.sql.concurrent.temporary_names import means_temporary
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.commits import records_between
from quorate.sql.databases.errors import not_serializable
from quorate.sqlcore import (
    TERMS_PREFIX,
    Head,
    SchemaListing,
    TableFacts,
    Tokens,
    Values,
    View,
    folded,
    identity_of,
    messages,
    quoted,
    read_row,
)

_KEEPS_VALUES: Final = ("constraint", "default", "not", "identity", "expression", "index", "trigger", "view")
# The tables in which FTS and R*Tree have an entry for each row.
_ROWS_OF_VIRTUAL: Final = ("_content", "_rowid")
_RECORD_COUNT: Final = 1_000

_Reader = Callable[[apsw.Connection], Iterable[object]]


class TemporaryCopy(NamedTuple):
    """A transaction has filled a temporary table from a stored one, which it had not locked."""

    source: str
    # The virtual table whose rows the source has, or else the source.
    owner: str
    copied_version: Head
    # The latest one in which the source is known to be the same.
    version: Head
    # The folded names of its heirs in the schema with this tag.
    heirs: frozenset[str] = frozenset()
    checked_schema: bytes = b""


def copies_by(space: Workspace, plan: Plan) -> Iterator[TemporaryCopy]:
    """Yield those that a statement makes. Its plan does not say which virtual tables it reads."""
    for table in plan.tables:
        if table != messages.DATABASE and not table.startswith(TERMS_PREFIX):
            yield TemporaryCopy(table, table, space.head, space.head)
    for entry in space.schema.entries.values() if plan.has_virtual_tables else ():
        if entry.name.endswith(_ROWS_OF_VIRTUAL) and (owner := space.schema.owner_of(entry.name)):
            yield TemporaryCopy(entry.name, owner, space.head, space.head)


def has_temporary_rows(space: Workspace) -> bool:
    """Return whether an earlier copy may still be there."""
    schema = space.schema_of("temp")
    tables = (name for name, one in schema.entries.items() if one.kind == "table" and not name.startswith("sqlite_"))
    return any(space.engine.execute(f"SELECT 1 FROM temp.{quoted(name)} LIMIT 1").fetchall() for name in tables)


def dropped_names(engine: apsw.Connection, text: str) -> list[str]:
    """Return the names of the stored tables that a definition may drop or rename, or whose column it does that to."""
    tokens = Tokens(text)
    for place, word in enumerate(tokens.words if tokens[0] in ("alter", "drop") else ()):
        if word in ("drop", "rename") and tokens[place + 1] not in _KEEPS_VALUES:
            places = range(place if tokens[0] == "alter" else len(tokens))
            return [tokens.name(at) for at in places if not means_temporary(engine, tokens, at)]
    return []


@contextmanager
def watched_removals(engine: apsw.Connection) -> Iterator[set[str]]:
    """Collect the stored tables that lose rows, also through triggers, cascades and REPLACE."""
    tables: set[str] = set()

    def record(update: apsw.PreUpdate) -> None:
        if update.opcode == apsw.SQLITE_DELETE and update.database_name == "main":
            tables.add(update.table_name)

    engine.preupdate_hook(record, id=record)
    try:
        yield tables
    finally:
        engine.preupdate_hook(None, id=record)


def _tables_in(space: Workspace, version: Head) -> set[str]:
    with side_view(space.session, View(version)) as engine:
        return {name for name, one in SchemaListing.read(engine).by_name.items() if one.kind == "table"}


def _redefined_since(space: Workspace, version: Head) -> set[str] | None:
    """Return the folded tables that definitions have locked; None if a commit does not say what it was."""
    session = space.session
    names: set[str] = set()
    for start in range(version.sequence, space.head.sequence, _RECORD_COUNT):
        end = min(space.head.sequence, start + _RECORD_COUNT)
        records = session.runner.run(records_between(session.store.pages, start, end)).values()
        known = [one for one in records if one.transactions or one.logs or one.tables is not None]
        if len(known) != end - start:
            return None
        names.update(folded(name) for one in known for name in one.tables or ())
    return names


def _with_heirs(space: Workspace, copy: TemporaryCopy) -> TemporaryCopy:
    if space.head.schema in (copy.copied_version.schema, copy.checked_schema):
        return copy
    own = {folded(copy.source), folded(copy.owner)}
    redefined = _redefined_since(space, copy.copied_version)
    heirs: set[str] = set()
    if redefined is None:
        heirs = _tables_in(space, space.head)
    elif own & redefined:
        heirs = _tables_in(space, space.head) - (_tables_in(space, copy.copied_version) - redefined)
    return copy._replace(heirs=frozenset(heirs - own), checked_schema=space.head.schema)


def _whole_table(name: str, engine: apsw.Connection) -> Iterable[object]:
    return engine.execute(f"SELECT * FROM {quoted(name)} NOT INDEXED")


def _removed_identities(table: TableFacts, changes: RowLog) -> Iterator[Values]:
    """A row that gets another identity counts too, because no later check would find it."""
    for one in changes:
        if one.table == table.name and one.old is not None and not one.is_lock:
            identity = identity_of(table, one.old_rowid, one.old)
            if one.new is None or identity != identity_of(table, one.new_rowid, one.new):
                yield identity


def _removed_rows(table: TableFacts, changes: RowLog, engine: apsw.Connection) -> Iterable[object]:
    return map(partial(read_row, engine.cursor(), table), _removed_identities(table, changes))


class RemovalCheck:
    """Raises SerializationFailure if a statement, which has its locks, removes what a copy lacks."""

    def __init__(self, space: Workspace, copies: list[TemporaryCopy], locks: LockHolder | None) -> None:
        self._space = space
        self._copies = copies
        # Each source, folded, with the place of the copy that counts.
        self._latest = {folded(one.source): place for place, one in enumerate(copies)}
        # None during a turn, when the coordinator does not answer and the shown version is the current one.
        self._locks = locks

    def of_tables(self, tables: Iterable[str]) -> None:
        """Check a statement that has no log. If it passes, the next one need not compare these tables again."""
        names = set(map(folded, tables))
        for name in sorted(names):
            self._check_heir(name, partial(_whole_table, name))
        for source, place in self._latest.items():
            copy = self._copies[place]
            if source in names or folded(copy.owner) in names:
                self._copies[place] = copy._replace(version=self._check(copy, partial(_whole_table, source)))

    def of_rows(self, changes: RowLog) -> None:
        """Check one that has."""
        for name in changes.tables:
            table = self._space.planner.schema.table(self._space.engine, name)
            if any(_removed_identities(table, changes)):
                self._check_heir(name, partial(_removed_rows, table, changes))
                if (place := self._latest.get(folded(name))) is not None:
                    self._check(self._copies[place], partial(_removed_rows, table, changes))

    def _check_heir(self, name: str, read: _Reader) -> None:
        for place in self._latest.values():
            copy = self._copies[place] = _with_heirs(self._space, self._copies[place])
            if folded(name) in copy.heirs:
                version = copy.copied_version
                self._check(TemporaryCopy(name, name, version, version), read, f"renamed {copy.owner}")

    def _check(self, copy: TemporaryCopy, read: _Reader, event: str = "") -> Head:
        """Return a version in which the source is current."""
        current = self._space.head
        if self._locks is not None:
            answer = self._locks.ask(messages.LockRequest(snapshot=copy.version.tag, tables=(copy.owner,)))
            if answer.changed == {}:
                return copy.version
            current = self._space.session.store.pages.to_head(answer.head or None)
        if current.tag != copy.version.tag and not self._are_equal(copy.version, current, read):
            event = event or f"changed {copy.owner}"
            raise not_serializable(
                f"another transaction may have {event} since it was copied into a temporary table;"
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
