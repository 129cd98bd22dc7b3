"""Replaces a whole database by an earlier state, and moves the ids of a restored cluster ahead."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final, NamedTuple

import apsw
import msgspec

from quorate import client
from quorate.api import BorrowedLoop
from quorate.kernel.errors import QuorateError
from quorate.services import sql_activity
from quorate.sql import dbapi
from quorate.sql.databases import Database
from quorate.sql.databases.keys import Write
from quorate.sql.databases.sessions import Session
from quorate.sql.databases.store import store_of
from quorate.sql.files import Progress, copy_database, snapshot
from quorate.sql.undo.positions import Positions, advance_to, noted_ids, read_positions, reserve_ids, skip_ahead
from quorate.sqlbase.core import Head, decode, encode
from quorate.sqlbase.values import library

LOCK_TIMEOUT_S: Final = 60


class CopyOrigin(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The database and the version that a copy was made from. It holds only while the copy has this tag."""

    name: str
    sequence: int
    copy_tag: bytes


class Replacement(NamedTuple):
    """What `replace_database` has done."""

    # None if the source is not known to be an earlier state of the target.
    discarded_count: int | None
    notes: list[str]


def _seen_head(database: Database) -> Head:
    """Return the version that a connection has last read or committed."""
    return database._file.view.head


def note_origin(source: Database, copy: Database) -> None:
    """Record which version a copy has, right after it was made. A later undo counts the commits from there."""
    session = copy._file.session
    origin = CopyOrigin(source.name, _seen_head(source).sequence, _seen_head(copy).tag)
    pages = session.store.pages
    with suppress(QuorateError):  # the copy has committed, and is of use without the note
        session.runner.run(pages.keys.write(Write(puts={pages.layout.origin: encode(origin)})))


def later_commit_count(past: Database, present: Database) -> int | None:
    """Return the number of commits between the versions that two connections have last read, if that is known."""
    sequence = _seen_head(past).sequence
    if past.name != present.name:
        session = past._file.session
        stored = session.runner.run(session.store.pages.keys.get(session.store.pages.layout.origin))
        if stored is None:
            return None
        origin = decode(stored, CopyOrigin)
        if origin.name != present.name or origin.copy_tag != _seen_head(past).tag:
            return None
        sequence = origin.sequence
    count = _seen_head(present).sequence - sequence
    return count if count >= 0 else None


@contextmanager
def keeping_turn(database: Database) -> Iterator[None]:
    """Make all other writers wait until the connection commits, or the block ends."""
    file = database._file
    file.keeps_turn = True
    try:
        database.execute("BEGIN IMMEDIATE")
        database.execute("ROLLBACK")
        yield
    finally:
        file.keeps_turn = False
        file.session.stop_writing()


def replace_database(source: dbapi.Connection, target: Database, progress: Progress | None = None) -> Replacement:
    """Make the target a copy of the source in one transaction, except that its ids and sequences continue.

    SQLite commits a copy of pages by itself, so the positions are set beforehand, in a temporary file. The turn is
    kept from reading them to the commit. If it is lost and another client writes, the commit fails.
    """
    with closing(dbapi.Connection(apsw.Connection(""))) as staged:
        library.install(staged.engine)
        copy_database(source, staged, None)
        with keeping_turn(target):
            with snapshot(target), target._using() as engine:
                used = read_positions(engine)
                noted = noted_ids(engine)
            count = later_commit_count(source, target) if isinstance(source, Database) else None
            with staged._using() as engine:
                notes = [*_unmatched(read_positions(engine), used), *advance_to(engine, used)]
                reserve_ids(engine, used, noted)
            copy_database(staged, target, progress)
    return Replacement(count, notes)


def _unmatched(earlier: Positions, used: Positions) -> Iterator[str]:
    for key, (table, _, last) in used.ids.items():
        if key not in earlier.ids and last:
            yield f"the table {table.name} is gone; if you create it again, check that its ids start above {last}"
    for name, row in used.sequences.items():
        if name not in earlier.sequences and row.is_called:
            yield f"the sequence {name} is gone; if you create it again, start it after {row.last}"
    returning = [one.table.name for key, one in earlier.ids.items() if key not in used.ids]
    returning += [name for name in earlier.sequences if name not in used.sequences]
    if returning:
        yield f"{', '.join(returning)} came back; numbers that were given between that time and a DROP may repeat"


async def skip_all_ids(db: client.Database, count: int, report: Callable[[str], None]) -> None:
    """Leave out this many values of the ids and sequences of all databases of a cluster."""
    runner = BorrowedLoop(asyncio.get_running_loop())

    def skip(listed: sql_activity.ListedDatabase) -> list[str]:
        session = Session(runner, store_of(db, listed.keyspace, listed.name), LOCK_TIMEOUT_S)
        with closing(Database(session, isolation_level=None)) as database:
            database.execute("BEGIN IMMEDIATE")
            with database, database._using() as engine:
                return skip_ahead(engine, count)

    for keyspace in await sql_activity.keyspaces_with_sql(db):
        async for listed in sql_activity.databases_in(db, keyspace):
            notes = await asyncio.to_thread(skip, listed)
            report(f"the ids and sequences of the database {listed.name!r} skip {count:,} values")
            for note in notes:
                report(f"warning: {note}")
