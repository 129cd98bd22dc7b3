"""Tells a restored dump from its original, when both are used with the same cluster and name.

A dump has the binding of its original, but another system identifier. So has the successor of a server after a major
upgrade, which must need no command. That the original is not in use proves nothing: a deployment stops its processes
too. So the cluster records the identifier of the original, and what a successor would inherit from it. Another server

- becomes the original at once if it has the writes of the original's move, from a later switch;
- becomes the original if that is no longer in use, and it has the original's address or the files that `pg_upgrade` has
  converted. For an hour the former one can return, in case the upgrade was a rehearsal;
- is a copy otherwise. It stays one if it has been seen beside the original for a minute.

A failover keeps the identifier, and so does a physical copy; see `rivals.py`.
"""

import contextlib
import hashlib
import os
import socket
from collections.abc import Mapping
from typing import Any, Final

import msgspec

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
_ADDRESS_COUNT_MAX: Final = 8
# The role may not call the function, or the server lacks it.
_UNAVAILABLE_STATES: Final = ("42501", "42883", "0A000")


class MoveState(msgspec.Struct, frozen=True):
    """A part of the record of a move; see `postgresql/moves/record.py`."""

    id: str
    phase: str
    turn: int

    def follows(self, earlier: "MoveState") -> bool:
        """Return whether a switch or an operator has opened this side since. A dump has the state of its time."""
        return self.id == earlier.id and (self.phase == "alone", self.turn) > (earlier.phase == "alone", earlier.turn)


class Server(msgspec.Struct, frozen=True, tag="original 1", tag_field="format"):
    """What processes know of the server of a database. The cluster has that of the original, as JSON."""

    system: str
    major: int
    # The OID of the binding's table, and the transaction of its row. `pg_upgrade` keeps both, and a dump does not.
    files: str
    # Digests, the latest first. Processes may reach one server in several ways.
    addresses: tuple[str, ...]
    move: MoveState | None = None

    def has_writes_of(self, original: "Server") -> bool:
        """Return whether a move has handed the writes over to this server."""
        return self.move is not None and original.move is not None and self.move.follows(original.move)

    def may_succeed(self, original: "Server") -> bool:
        """Return whether it can be what an upgrade has made of the original."""
        is_converted = self.files == original.files and self.major > original.major
        return is_converted or not set(self.addresses).isdisjoint(original.addresses)


def address_in(parameters: Mapping[str, Any]) -> str:
    """Return a digest of the place to which a driver connects.

    A socket, loopback or a name such as `db` leads elsewhere on each machine, so then the machine is a part of it.
    """
    place = {name: str(parameters.get(name) or os.environ.get(f"PG{name.upper()}", "")) for name in ("host", "port")}
    hosts = place["host"].split(",")
    is_global = all(("." in host or ":" in host) and not host.startswith(("/", "127.", "::1")) for host in hosts)
    parts = [*place.values(), str(parameters.get("service", "")), "" if is_global else socket.gethostname()]
    return hashlib.blake2b("\0".join(parts).encode(errors="replace"), digest_size=8).hexdigest()


async def read_server(link: SourceLink, schema: str, address: str) -> Server | None:
    """Ask the database whose tickets are in a schema. Return None if it does not tell."""
    try:
        rows = await link.fetch(statements.READ_SYSTEM, schema=schema)
    except SourceError as error:
        if sqlstate_of(error.__cause__ or error) not in _UNAVAILABLE_STATES:
            raise
        return None
    for system, major, files, move in rows:
        return Server(system, major, files, (address,), _decode(move, MoveState))
    return None


def _decode(data: bytes | str | None, kind: type) -> Any:
    try:
        return msgspec.json.decode(data or b"", type=kind)
    except msgspec.DecodeError, UnicodeError:
        return None


class OriginalRecord:
    """What the cluster knows of the servers that have one database."""

    def __init__(self, db: Database, database: str) -> None:
        self._db = db
        self._prefix = REPORT_PREFIX + f"~systems 1/{{{database}}}/".encode()
        self._original, self._in_use, self._former = (self._prefix + part for part in (b"original", b"used", b"former"))

    async def is_copy(self, server: Server) -> bool:
        """Record that a server is in use, and return whether it is a copy."""
        with contextlib.suppress(Denied):  # tickets need no permission beyond those for their queues
            original = _decode(await self._db.get(self._original), Server)
            if original is None or (original.system, original.move) != (server.system, server.move):
                return await self._db.run(lambda tx: self._judge(tx, server))
            if await self._db.executor.read([b"PTTL", self._in_use], "linearizable") < _RENEW_BELOW_MS:
                return await self._db.run(lambda tx: self._judge(tx, server))
        return False

    async def adopt(self, server: Server) -> None:
        """Make a server the original, as a person has decided."""
        async with self._db.transaction() as tx:
            self._make_original(tx, server)

    async def _judge(self, tx: Transaction, server: Server) -> bool:
        system = server.system.encode()
        original: Server | None = _decode(await tx.get(self._original), Server)
        if original is not None and original.system == server.system:
            self._renew(tx, server, original)
            return False
        first_seen = await tx.get(self._prefix + system)
        if original is None or server.has_writes_of(original) or await tx.get(self._former) == system:
            self._make_original(tx, server)
            return False
        if first_seen == _FOR_GOOD:
            return True
        if await tx.get(self._in_use) is not None:
            self._note_beside(tx, system, first_seen)
            return True
        if not server.may_succeed(original):
            return True
        self._make_original(tx, server)
        tx.put(self._former, original.system, ttl=_RETURN_S)
        return False

    def _note_beside(self, tx: Transaction, system: bytes, first_seen: bytes | None) -> None:
        now_s = self._db.executor.env.clock.wall_ns() // 1_000_000_000
        if first_seen is not None and now_s - int(first_seen) >= BESIDE_S:
            tx.put(self._prefix + system, _FOR_GOOD)
        else:
            tx.put(self._prefix + system, first_seen or now_s, ttl=IN_USE_S)

    def _renew(self, tx: Transaction, server: Server, known: Server) -> None:
        added = [address for address in server.addresses if address not in known.addresses]
        current = msgspec.structs.replace(server, addresses=(*added, *known.addresses)[:_ADDRESS_COUNT_MAX])
        if current != known:
            tx.put(self._original, msgspec.json.encode(current))
        tx.put(self._in_use, b"", ttl=IN_USE_S)

    def _make_original(self, tx: Transaction, server: Server) -> None:
        tx.put(self._original, msgspec.json.encode(server))
        tx.put(self._in_use, b"", ttl=IN_USE_S)
        tx.delete(self._prefix + server.system.encode())
        tx.delete(self._former)
