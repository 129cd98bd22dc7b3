"""Tells a restored dump from its original, when both are used with the same cluster and name.

A dump has the binding of its original, but another system identifier. So has the successor of a server after a major
upgrade, which must need no command. The two differ only in whether the original is still in use. So the cluster records
the identifier of the original, and the processes that use it keep renewing a key. Another server

- becomes the original at once if both are the sides of one move, of which only one accepts writes;
- is a copy while that key exists;
- stays one if it has been seen beside the original for a minute, so that it cannot take over while that is upgraded;
- otherwise becomes the original. For an hour the former one can return, in case only its workers were stopped.

A failover keeps the identifier, and so does a physical copy; see `rivals.py`.
"""

import contextlib
from typing import Final, NamedTuple

from quorate.base.common.ticket_reports import REPORT_PREFIX
from quorate.client import Database, Transaction
from quorate.kernel.errors import Denied
from quorate.services.tickets import statements
from quorate.services.tickets.interruptions import sqlstate_of
from quorate.services.tickets.sources import SourceError, SourceLink

IN_USE_S: Final = 15
_RENEW_BELOW_MS: Final = 11_000
BESIDE_S: Final = 60
_RETURN_S: Final = 3_600
_FOR_GOOD: Final = b"copy"
# The role may not call the function, or the server lacks it.
_UNAVAILABLE_STATES: Final = ("42501", "42883", "0A000")


class Server(NamedTuple):
    """What a database says about its server."""

    # Empty if it does not tell.
    system: bytes = b""
    # The id of the move in which it is; empty if it is in none.
    move: bytes = b""


async def read_server(link: SourceLink) -> Server:
    """Ask a database."""
    try:
        [[system, move]] = await link.fetch(statements.READ_SYSTEM)
    except SourceError as error:
        if sqlstate_of(error.__cause__ or error) not in _UNAVAILABLE_STATES:
            raise
        return Server()
    return Server(str(system).encode(), str(move or "").encode())


class OriginalRecord:
    """What the cluster knows of the servers that have one database."""

    def __init__(self, db: Database, database: str) -> None:
        self._db = db
        self._prefix = REPORT_PREFIX + f"~systems 1/{{{database}}}/".encode()
        self._original, self._in_use, self._former = (self._prefix + part for part in (b"original", b"used", b"former"))

    async def is_copy(self, server: Server) -> bool:
        """Record that a server is in use, and return whether it is a copy."""
        with contextlib.suppress(Denied):  # tickets need no permission beyond those for their queues
            if await self._db.get(self._original) != server.system:
                return await self._db.run(lambda tx: self._judge(tx, server))
            if await self._db.executor.read([b"PTTL", self._in_use], "linearizable") < _RENEW_BELOW_MS:
                await self._db.put(self._in_use, server.move, ttl=IN_USE_S)
        return False

    async def adopt(self, server: Server) -> None:
        """Make a server the original, as a person has decided."""
        async with self._db.transaction() as tx:
            self._make_original(tx, server)
            tx.delete(self._former)

    async def _judge(self, tx: Transaction, server: Server) -> bool:
        system = server.system
        newcomer_key = self._prefix + system
        original, first_seen = await tx.get(self._original), await tx.get(newcomer_key)
        if original == system:
            return False
        if first_seen == _FOR_GOOD:
            return True
        is_other_side = bool(server.move) and await tx.get(self._in_use) == server.move
        if original is None or is_other_side or await tx.get(self._former) == system:
            self._make_original(tx, server)
            tx.delete(self._former)
            return False
        if await tx.get(self._in_use) is None:
            self._make_original(tx, server)
            tx.put(self._former, original, ttl=_RETURN_S)
            return False
        now_s = self._db.executor.env.clock.wall_ns() // 1_000_000_000
        if first_seen is not None and now_s - int(first_seen) >= BESIDE_S:
            tx.put(newcomer_key, _FOR_GOOD)
        else:
            tx.put(newcomer_key, first_seen or now_s, ttl=IN_USE_S)
        return True

    def _make_original(self, tx: Transaction, server: Server) -> None:
        tx.put(self._original, server.system)
        tx.put(self._in_use, server.move, ttl=IN_USE_S)
        tx.delete(self._prefix + server.system)
