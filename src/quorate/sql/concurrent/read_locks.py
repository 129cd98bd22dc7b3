"""Keeps the readers of a table apart from LOCK TABLE in the mode ACCESS EXCLUSIVE.

In PostgreSQL each query shares a lock on its tables. Here that would cost two requests. So a statement shares the key
READERS of a table only if it makes a request anyway, or if that table was locked recently. The holder stores that time
in the *lock note* of the database before LOCK returns, and typed connections read the note together with the head.

One race remains. A transaction reads a table without the key, and only then another one locks the table, which would
have to wait in PostgreSQL. The holder first gives such readers a moment to end. A slower one fails if the holder has
committed before it reads that table again, or commits a write. The coordinator knows whether that has happened. If it
has forgotten the snapshot, a new time in the note is reason enough.
"""

import asyncio
import contextlib
from collections.abc import Iterable
from functools import partial
from typing import Final

from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.pinned_sessions import LockNote, PinnedSession
from quorate.sql.databases.errors import not_serializable
from quorate.sql.databases.keys import Unexpected, Write, repeated
from quorate.sql.databases.pages import Pages
from quorate.sqlbase.core import decode, encode, messages

# A wrong clock only causes more requests, or more failed readers.
_RECENT_MS: Final = 60_000
_GRACE_S: Final = 0.5


def reader_keys(tables: Iterable[str], *owned: messages.Keys) -> messages.Keys:
    """Return the keys for reading some tables, unless one of the owned keys keeps ACCESS EXCLUSIVE out already.

    A LOCK that waits for such a key has READERS, so to ask for that would be a deadlock.
    """
    keys = {}
    for table in tables:
        enough = (table, table + messages.REFERENCES, table + messages.READERS)
        if table != messages.DATABASE and all(one.keys().isdisjoint(enough) for one in owned):
            keys[table + messages.READERS] = messages.SHARE
    return keys


def is_recently_locked(session: PinnedSession, table: str) -> bool:
    """Return whether transactions lock a table to read it."""
    return table in session.lock_times and abs(session.store.pages.wall_ms() - session.lock_times[table]) < _RECENT_MS


def may_be_locked(session: PinnedSession, table: str) -> bool:
    """Return whether this client has yet to see that the last holder of a table has ended."""
    return table in session.lock_times and session.store.ended_locks.get(table) != session.lock_times[table]


async def _write_note(pages: Pages, tables: list[str]) -> tuple[dict[str, int], dict[str, int]]:
    """Give some tables a time that they have never had. Return the old and the new times."""
    key = pages.layout.lock_note
    while True:
        stored = await repeated(pages.db, partial(pages.keys.get, key))
        old = decode(stored, LockNote).times if stored else {}
        new = {table: max(pages.wall_ms(), old.get(table, 0) + 1) for table in tables}
        # As a cleanup, because the transaction may be about to free space.
        write = Write({key: stored or b""}, {key: encode(LockNote(old | new))}, [pages.layout.cleanup])
        with contextlib.suppress(Unexpected):
            await repeated(pages.db, partial(pages.keys.write, write))
            return old, new


class UnlockedReads:
    """The tables that one transaction has read without a lock."""

    def __init__(self, session: PinnedSession) -> None:
        # Each with the time that the note had for it then.
        self.tables: dict[str, int | None] = {}
        # The tag of the version of the first read.
        self._snapshot = b""
        self._session = session

    def add(self, table: str, snapshot: bytes) -> None:
        """Note a read."""
        self.tables.setdefault(table, self._session.lock_times.get(table))
        self._snapshot = self._snapshot or snapshot

    def is_doubtful(self, table: str) -> bool:
        """Return whether the latest note shows a LOCK after the read of a table."""
        return table in self.tables and self.tables[table] != self._session.lock_times.get(table)

    def add_to(self, request: messages.LockRequest, held: messages.Keys) -> None:
        """Make a request lock the tables, and ask whether a holder has committed since they were read."""
        if self.tables:
            request.keys = reader_keys(self.tables, held) | request.keys
            request.tables += tuple(table + messages.READERS for table in self.tables)
            request.snapshot = self._snapshot

    def check(self, changed: messages.Keys | None) -> None:
        """Raise SerializationFailure, from `LockAnswer.changed` for such a request."""
        if suspects := [table for table in self.tables if changed is None or table + messages.READERS in changed]:
            self._session.latest_view()
            for table in filter(self.is_doubtful, suspects):
                raise not_serializable(f"another transaction has run LOCK TABLE on {table} after this one had read it")

    def confirm(self, locks: LockHolder) -> None:
        """Make such a request, and check its answer."""
        if self.tables:
            self.add_to(request := messages.LockRequest(), locks.held)
            self.check(locks.ask_or_release(request).changed)

    def warn_readers(self, tables: list[str]) -> None:
        """Make new transactions lock some tables to read them, and give the others time to end."""
        if not all(is_recently_locked(self._session, table) for table in tables):
            self.announce_lock(tables)
            self._session.runner.run(asyncio.sleep(_GRACE_S))

    def announce_lock(self, tables: list[str]) -> None:
        """Write the note for a LOCK of this transaction, which casts no doubt on its own reads."""
        old, new = self._session.runner.run(_write_note(self._session.store.pages, tables))
        for table in tables:
            if table in self.tables and self.tables[table] == old.get(table):
                self.tables[table] = new[table]
