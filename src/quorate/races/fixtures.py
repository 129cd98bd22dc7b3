"""Copies the rows and keys of the test's stores into the simulated cluster. The stores themselves are only read."""

import contextlib
import gc
from collections.abc import Iterator
from typing import Final, TypeVar

import apsw

from quorate.api import SyncDatabase, urls
from quorate.base.common.keys import CACHE_PREFIX
from quorate.base.common.urls import split_url
from quorate.kernel.errors import UsageError
from quorate.races.points import has_django
from quorate.races.simulated_node import has_embedded_tables
from quorate.services import scopes

T = TypeVar("T")

KEY_COUNT_MAX: Final = 10_000
DATABASE_BYTES_MAX: Final = 64 << 20
_HEAP_TYPE: Final = 1 << 9


def instances(kind: type[T]) -> list[T]:
    """Return the objects of a class. `isinstance` would run the code of lazy proxies.

    An object of a class in Python refers to that class. To look for such references is much faster than to list all
    objects, which after a fork also copies every page of the heap.
    """
    if not kind.__flags__ & _HEAP_TYPE:
        return [one for one in gc.get_objects() if issubclass(type(one), kind)]
    family: list[type] = [kind]
    for member in family:
        family += type.__subclasses__(member)
    return [one for one in gc.get_referrers(*family) if issubclass(type(one), kind)]


def user_keys(db: SyncDatabase) -> Iterator[bytes]:
    """Yield the keys that do not belong to a service, and those of Django's caches."""
    for start, end in ((None, b"quorate:"), (b"quorate;", None)):
        yield from (item.key for item in db.scan(start=start, end=end))
    if scopes.project_of(db._inner).prefix_of_keys():  # the plain keys of tests have a prefix, which the caches lack
        yield from (item.key for item in db.scan(CACHE_PREFIX))


def _can_answer(db: SyncDatabase) -> bool:
    """The clients of an earlier simulation are never closed, but nothing runs their loops."""
    return "_inner" in vars(db) and not db._loop.is_closed and not hasattr(db._loop._loop, "incarnation")


class Fixtures:
    """The clients that the test has open, and the content of those that the code has turned out to use."""

    def __init__(self, *, is_empty: bool) -> None:
        self.copied: set[int] = set()
        self._databases: dict[str, bytes] = {}
        self._keys: dict[bytes, tuple[int, bytes]] = {}
        gc.unfreeze()  # frozen objects are not listed
        self.clients = {id(one): one for one in instances(SyncDatabase) if _can_answer(one)}
        self._places = {
            id(one): [f"{host}:{port}" for host, port in getattr(one._inner.executor, "addresses", ())]
            for one in self.clients.values()
        }
        for key, one in urls._shared.clients.items():
            self._places.get(id(one), []).extend(filter(None, key[:2]))
        # A project on its own servers has no client. If its code opens one, the proof begins again with a node.
        self.needs_node = bool(self.clients) and has_embedded_tables()
        if is_empty:
            self.copied.update(self.clients)
        elif has_django():
            from django.db import connections

            for location in [
                one.location for one in connections.all() if hasattr(one, "_join") and hasattr(one, "location")
            ]:
                self.copy(location.client, location.name)

    def clients_at(self, place: str) -> list[object]:
        """Return the open clients of a directory or of the URL of a cluster."""
        parts = {place, *split_url(place, has_name=False).addresses.rstrip("/").split(",")}
        return [self.clients[key] for key, places in self._places.items() if parts.intersection(places)]

    def copy(self, db: SyncDatabase, *names: str) -> None:
        """Read the keys of a client, and some databases; by default those that it has opened."""
        shared = db._inner.extensions.get("sql")
        for name in names or [name for _, _, name in (shared.stores if shared else ())]:
            self._databases[name] = _content_of(db, name)
        for key in () if id(db) in self.copied else user_keys(db):
            if len(self._keys) >= KEY_COUNT_MAX:
                raise UsageError(f"a proof copies at most {KEY_COUNT_MAX:,} keys; give the tests a store of their own")
            if (value := db.execute("DUMP", key)) is not None:
                self._keys[key] = max(0, db.execute("PTTL", key)), value
        self.copied.add(id(db))

    def write_rows(self, db: SyncDatabase) -> None:
        """Create the databases in another store."""
        import quorate.sql

        for name, content in self._databases.items():
            with (
                contextlib.closing(quorate.sql.open(db, name)) as target,
                contextlib.closing(apsw.Connection("")) as source,
            ):
                if content:
                    source.deserialize("main", content)
                    with target._using() as engine, engine.backup("main", source, "main") as backup:
                        backup.step()

    def write_keys(self, db: SyncDatabase) -> None:
        """Create the keys in another store."""
        for key, (ttl_ms, value) in self._keys.items():
            db.execute("RESTORE", key, ttl_ms, value)


def _content_of(db: SyncDatabase, name: str) -> bytes:
    """Return a database as a file. Test cases keep their fixtures in an open transaction, so its rows are included."""
    import quorate.sql

    with contextlib.closing(quorate.sql.open(db, name)) as fresh:
        size_bytes = fresh.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size").fetchall()[
            0
        ][0]
        if size_bytes > DATABASE_BYTES_MAX:
            raise UsageError(
                f"a proof copies databases of at most {DATABASE_BYTES_MAX:,} bytes, but {name!r} has {size_bytes:,}"
            )
        for one in instances(quorate.sql.Database):
            is_same = getattr(one, "_refusal", True) is None and one._file.session.store is fresh._file.session.store
            if (
                is_same
                and one.in_transaction
                and (one.engine.txn_state() == apsw.SQLITE_TXN_WRITE or (one._driver and one._driver.space.log))
            ):
                return one.serialize()
        return fresh.serialize() if size_bytes else b""
