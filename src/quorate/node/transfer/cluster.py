"""A cluster as the target of an import or the source of an export."""

from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from typing import Any, Final, NamedTuple, Self

import msgspec

from quorate.client import RemoteExecutor
from quorate.kernel.errors import Denied, Refused
from quorate.node.store import Limits, needs_format, place_of
from quorate.node.transfer.keyspaces import KEY_ERRORS, Found, Keyspace, Leaderless, NamedRanges, Ordered
from quorate.node.transfer.pieces import Name, Piece, Place

SERVICE_PREFIX: Final = b"quorate:"
SQL_PREFIX: Final = SERVICE_PREFIX + b"sql:{"
_TABLE_PREFIX: Final = b"sql:"
_FORMAT: Final = 3
_DATABASE_COUNT: Final = Limits().database_count
KEY_BYTES_MAX: Final = Limits().key_bytes_max


class Route(NamedTuple):
    """Where a key is. Keys with the same route can share a request."""

    keyspace: Keyspace
    group: int


class Cluster:
    """The keyspaces of a cluster. Use it with `async with`."""

    def __init__(self, executor: RemoteExecutor) -> None:
        self.executor = executor
        self._databases = [executor.in_database(number) for number in range(_DATABASE_COUNT)]
        # The declared keyspaces come first.
        self.keyspaces: dict[Place, list[Keyspace]] = {
            number: [Ordered(one, number)] for number, one in enumerate(self._databases)
        }
        self._group_count = 1
        self.has_etcd_data = False

    async def __aenter__(self) -> Self:
        status = msgspec.json.decode(await self.executor.admin([b"STATUS"]))
        self._group_count = status["counters"].get("groups", 1)
        self.has_etcd_data = status.get("has_etcd_data", False)
        if status.get("format", 1) < _FORMAT:
            raise Refused(needs_format("this command", _FORMAT).text)
        for described in await self.executor.admin([b"KEYSPACES"]):
            if described[b"by"] != b"raft":
                self._declare(described)
        return self

    async def __aexit__(self, *_cause: object) -> None:
        for executor in self._databases:
            await executor.close()

    def _declare(self, described: dict[bytes, Any]) -> None:
        name, db, prefix = described[b"name"].decode(), described[b"database"], described[b"prefix"]
        is_in_ranges = described[b"by"] == b"ranges"
        if db is None and not prefix:
            self.keyspaces[name] = [(NamedRanges if is_in_ranges else Leaderless)(self.executor, name, name)]
            return
        db = db or 0
        keyspace = (Ordered if is_in_ranges else Leaderless)(self._databases[db], db, name, prefix)
        self.keyspaces[db] = [keyspace, *self.keyspaces[db]] if prefix else [keyspace]

    def is_service_key(self, name: Name) -> bool:
        """Return whether a key belongs to queues, workflows, locks or another service, or to an SQL database."""
        # An SQL database that moves into ranges keeps its keys.
        return bool(self.sql_keyspace(name)) or (name.place == 0 and name.key.startswith(SERVICE_PREFIX))

    def is_spared(self, name: Name) -> bool:
        """Return whether a key stays although the source lacks it: it belongs to a service or to an SQL table."""
        keyspace = self.route(name).keyspace
        is_in_ranges = bool(keyspace.name) and not isinstance(keyspace, Leaderless)
        return self.is_service_key(name) or (is_in_ranges and name.key.startswith(_TABLE_PREFIX, len(keyspace.prefix)))

    def sql_keyspace(self, name: Name) -> str:
        """Return the keyspace with which the SQL database of a key is opened; empty for other keys."""
        keyspace = self.route(name).keyspace
        return keyspace.name if name.key.startswith(SQL_PREFIX, len(keyspace.prefix)) else ""

    async def has(self, name: Name) -> bool:
        """Return whether a key exists."""
        return not self.refusal(name) and [found async for _name, found in self.first_pieces([name])] != [None]

    def refusal(self, name: Name) -> str:
        """Return why the cluster cannot have a key; empty if it can."""
        if name.place not in self.keyspaces:
            if isinstance(name.place, str):
                return "the cluster has no such keyspace without a database and a prefix"
            return f"the cluster has databases 0 to {_DATABASE_COUNT - 1}; choose one with --database"
        keyspace = self.route(name).keyspace
        if len(name.key) - len(keyspace.prefix) > KEY_BYTES_MAX and not isinstance(keyspace, Leaderless):
            return f"the key is longer than {KEY_BYTES_MAX} bytes"
        return "keys that begin with quorate: belong to services" if self.is_service_key(name) else ""

    def route(self, name: Name) -> Route:
        """Return the route of a key whose place exists."""
        keyspace = next(one for one in self.keyspaces[name.place] if name.key.startswith(one.prefix))
        # This includes keyspaces in ranges, whose keys are in the groups until they have moved.
        is_grouped = self._group_count > 1 and keyspace.is_ordered
        return Route(keyspace, place_of(name.key, self._group_count) if is_grouped else 0)

    def by_route(self, names: Iterable[Name]) -> dict[Route, list[bytes]]:
        """Return keys by their routes."""
        routes: dict[Route, list[bytes]] = {}
        for name in names:
            routes.setdefault(self.route(name), []).append(name.key)
        return routes

    async def names(self, place: Place) -> AsyncGenerator[list[Name], None]:
        """Yield the keys of a place in pages."""
        for keyspace in self.keyspaces.get(place, ()):
            if keyspace.is_ordered and keyspace.prefix:
                continue  # the scan of its database has these keys
            async for page in keyspace.keys():
                names = (Name(place, key) for key in page)
                yield [name for name in names if self.route(name).keyspace.is_ordered == keyspace.is_ordered]

    async def first_pieces(self, names: Iterable[Name]) -> AsyncIterator[tuple[Name, Found | None]]:
        """Yield keys, in another order, with their first pieces. One that cannot be read has a refusal."""
        for (keyspace, _group), keys in self.by_route(names).items():
            done_count, step_count = 0, len(keys)
            while done_count < len(keys):
                asked = keys[done_count : done_count + step_count]
                try:
                    found = await keyspace.read(asked)
                except Denied:
                    raise
                except KEY_ERRORS as cause:
                    if len(asked) > 1:
                        step_count = 1
                        continue
                    found = [Found(Piece(Name(keyspace.place, asked[0]), "string", 0, [], refusal=str(cause)))]
                for key, one in zip(asked, found, strict=False):
                    yield Name(keyspace.place, key), one
                # A gateway fetches all keys of a request, even if the reply has room for few of them.
                done_count, step_count = done_count + len(found), 2 * len(found)

    async def pieces(self, first: Found) -> AsyncIterator[Piece]:
        """Yield all pieces of a key. They end early if the key changes meanwhile."""
        name = first.piece.name
        found: Found | None = first
        while found is not None and found.version == first.version:
            yield found.piece
            if found.piece.is_last:
                return
            (found,) = await self.route(name).keyspace.read([name.key], found.following)

    async def delete(self, names: Iterable[Name]) -> None:
        """Delete keys."""
        for route, keys in self.by_route(names).items():
            await route.keyspace.delete(keys)
