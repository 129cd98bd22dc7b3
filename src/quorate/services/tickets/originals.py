"""Tells a restored dump from its original, when both are used with the same cluster and name.

A dump has the binding of its original, but another system identifier. So has the successor of a server after a major
upgrade, which must need no command. The two differ only in whether the original is still in use. So the cluster records
the identifier of the original, and the processes that use it keep renewing a key. Another server

- is a copy while that key exists;
- stays one if it has been seen beside the original for a minute, so that it cannot take over while that is upgraded;
- otherwise becomes the original. For an hour the former one can return, in case only its workers were stopped.

A failover keeps the identifier, and so does a physical copy; see `rivals.py`.
"""

import contextlib
from typing import Final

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


async def read_system(link: SourceLink) -> bytes:
    """Return the system identifier of a server; empty if it does not tell."""
    try:
        [[system]] = await link.fetch(statements.READ_SYSTEM)
    except SourceError as error:
        if sqlstate_of(error.__cause__ or error) not in _UNAVAILABLE_STATES:
            raise
        return b""
    return str(system).encode()


class OriginalRecord:
    """What the cluster knows of the servers that have one database."""

    def __init__(self, db: Database, database: str) -> None:
        self._db = db
        self._prefix = REPORT_PREFIX + f"~systems 1/{{{database}}}/".encode()
        self._original, self._in_use, self._former = (self._prefix + part for part in (b"original", b"used", b"former"))

    async def is_copy(self, system: bytes) -> bool:
        """Record that a server is in use, and return whether it is a copy."""
        with contextlib.suppress(Denied):  # tickets need no permission beyond those for their queues
            if await self._db.get(self._original) != system:
                return await self._db.run(lambda tx: self._judge(tx, system))
            if await self._db.executor.read([b"PTTL", self._in_use], "linearizable") < _RENEW_BELOW_MS:
                await self._db.put(self._in_use, b"1", ttl=IN_USE_S)
        return False

    async def adopt(self, system: bytes) -> None:
        """Make a server the original, as a person has decided."""
        async with self._db.transaction() as tx:
            self._make_original(tx, system)
            tx.delete(self._former)

    async def _judge(self, tx: Transaction, system: bytes) -> bool:
        newcomer_key = self._prefix + system
        original, first_seen = await tx.get(self._original), await tx.get(newcomer_key)
        if original == system:
            return False
        if first_seen == _FOR_GOOD:
            return True
        if original is None or await tx.get(self._former) == system:
            self._make_original(tx, system)
            tx.delete(self._former)
            return False
        if await tx.get(self._in_use) is None:
            self._make_original(tx, system)
            tx.put(self._former, original, ttl=_RETURN_S)
            return False
        now_s = self._db.executor.env.clock.wall_ns() // 1_000_000_000
        if first_seen is not None and now_s - int(first_seen) >= BESIDE_S:
            tx.put(newcomer_key, _FOR_GOOD)
        else:
            tx.put(newcomer_key, first_seen or now_s, ttl=IN_USE_S)
        return True

    def _make_original(self, tx: Transaction, system: bytes) -> None:
        tx.put(self._original, system)
        tx.put(self._in_use, b"1", ttl=IN_USE_S)
        tx.delete(self._prefix + system)
