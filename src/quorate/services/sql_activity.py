"""Asks what the SQL databases of a cluster are doing, and ends transactions. For the command line and the console."""

import re
from collections.abc import AsyncIterator
from functools import partial
from typing import NamedTuple

import msgspec

from quorate.client import Database
from quorate.kernel.errors import Denied, UsageError
from quorate.sqlbase.core import Head, Layout, database_sizes, decode, messages


class ListedDatabase(NamedTuple):
    """A database. The default keyspace has the empty name."""

    keyspace: str
    name: str
    # None if the user may not read it.
    size_bytes: int | None = 0

    @property
    def turn(self) -> bytes:
        """The key by which requests name it."""
        return Layout(self.name).turn(self.keyspace)


async def keyspaces_with_sql(db: Database) -> list[str]:
    """Return the names of the keyspaces that can have databases, sorted."""
    status = msgspec.json.decode(await db.executor.admin([b"STATUS"]))
    return ["", *sorted(one["name"] for one in status.get("keyspaces", ()) if one["by"] == "ranges")]


async def databases_in(db: Database, keyspace: str, after: str = "") -> AsyncIterator[ListedDatabase]:
    """Yield the databases of a keyspace."""
    async for name, size_bytes in database_sizes(partial(_first_in, db, keyspace), after):
        yield ListedDatabase(keyspace, name, size_bytes)


async def _first_in(db: Database, keyspace: str, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    if keyspace:
        return [row async for row in db.ranges(keyspace).scan(start=start, end=end, limit=1)]
    return [(item.key, item.value or b"") async for item in db.scan(start=start, end=end, limit=1)]


async def database_named(db: Database, keyspace: str, name: str) -> ListedDatabase:
    """Return one database, which may be empty."""
    head = await (db.ranges(keyspace) if keyspace else db).get(Layout(name).head)
    return ListedDatabase(keyspace, name, decode(head, Head).size_bytes if head else 0)


async def sql_activity_of(db: Database, database: ListedDatabase) -> messages.Activity:
    """Return the open transactions and the slowest statements."""
    reply = await db.executor.admin([b"SQLINFO", database.turn, messages.encode(messages.Inquiry())])
    return msgspec.msgpack.decode(reply, type=messages.Activity)


async def end_sql_transaction(db: Database, database: ListedDatabase, transaction: str) -> str:
    """End a transaction, and return a sentence that says what has happened. Raise Refused or Denied."""
    if not re.fullmatch(r"[0-9a-f]{16}", transaction):
        raise UsageError(f"the id of a transaction must be 16 hexadecimal digits, got {transaction!r}")
    try:
        request = messages.encode(messages.Termination(transaction))
        reply: bytes = await db.executor.admin([b"SQLINFO", database.turn, request])
    except Denied as refusal:
        try:
            reply = await db.executor.admin([b"SQLKILL", database.turn, transaction.encode()])
        except Denied:
            raise refusal from None
    return reply.decode()
