"""What the connections of one client share: a store for each database, and one cache."""

import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.client import Database, fork_count
from quorate.sql.concurrent.plans import Planner
from quorate.sql.concurrent.presence import Presence
from quorate.sql.databases.collector import Collector
from quorate.sql.databases.conflicts import HandlerConflicts
from quorate.sql.databases.keys import DefaultKeys, Keys, RangeKeys, Write, repeated
from quorate.sql.databases.page_cache import PageCache
from quorate.sql.databases.pages import Pages
from quorate.sql.databases.turn import Busy
from quorate.sql.databases.writers import Writers
from quorate.sqlbase.core import Changes, Head, SchemaListing, database_sizes

_KEPT_COUNT: Final = 1_000


class Store:
    """One database, as one client in one process uses it."""

    def __init__(self, db: Database, keyspace: str, name: str, cache: PageCache) -> None:
        self.name = name
        self.fork_count = fork_count()
        self.pages = Pages(db, _keys(db, keyspace), name, cache)
        self.collector = Collector(self.pages)
        self.writers = Writers(self.pages, self._on_commit)
        self.is_checked = False
        self.conflicts = HandlerConflicts(db.executor.env.clock.now)
        # For transactions with row locks: a version and when it was current, and the plans for a schema.
        self.latest: tuple[Head, int] = (Head(), 0)
        self.planner: tuple[bytes, Planner] | None = None
        # With the tag of its schema; see `concurrent/known_listings.py`.
        self.listing: tuple[bytes, SchemaListing] | None = None
        # For typed connections: a `TypedSchema` for each source of hints.
        self.typed_schemas: dict[object, Any] = {}
        # By table; see `concurrent/estimates.py`.
        self.estimates: dict[str, Any] = {}
        # The times in the lock note whose holders are known to have ended; see `concurrent/read_locks.py`.
        self.ended_locks: dict[str, int] = {}
        self.presence = Presence(self.pages, self.writers.grants)
        # All background work refers to the pages, and so keeps the store in the table of its client.
        self.pages.owner = self

    def _on_commit(self) -> None:
        self.collector.start()

    def note_commit(self, call_soon: Callable[[Callable[[], object]], None]) -> None:
        """Have the pages removed that a commit has replaced. Any thread may call it."""
        if not (self.collector.is_running and self.collector._has_work):
            call_soon(self._on_commit)

    async def check(self) -> None:
        """Raise the error of a client that cannot read the database. Remove what earlier clients have left."""
        await self.pages.read_head()
        self.is_checked = True
        self.collector.start()

    async def drop(self, timeout_s: float) -> None:
        """Commit an empty file, and remove all pages. The head stays, so that the sequence never begins again."""
        try:
            ticket = await self.writers.begin(timeout_s, is_alone=True)
        except Busy as busy:
            raise await self.presence.with_holder(busy, self.pages.new_tag()) from None
        head = ticket.view.head
        if head.size_bytes:
            changes = Changes(head.size_bytes, head.header)
            changes.truncate(0)
            changes.header = b""
            await self.writers.commit(ticket, changes)
        self.writers.end(ticket)
        notes = [self.pages.layout.origin, self.pages.layout.lock_note]
        await repeated(self.pages.db, partial(self.pages.keys.write, Write(deletes=notes)))
        for _ in range(3):  # another collector may be at work
            if not await repeated(self.pages.db, partial(self.collector.collect, 0)):
                return


class _Shared:
    def __init__(self) -> None:
        self.cache = PageCache()
        self.stores: weakref.WeakValueDictionary[tuple[int, str, str], Store] = weakref.WeakValueDictionary()
        # Programs open a connection for each request, so the latest stores stay although nothing uses them.
        self.latest: deque[Store] = deque(maxlen=_KEPT_COUNT)


def cache_of(db: Database) -> PageCache:
    """Return the cache of a client."""
    return _shared(db).cache


def _shared(db: Database) -> _Shared:
    shared: _Shared = db.extensions.get("sql") or db.extensions.setdefault("sql", _Shared())
    return shared


def store_of(db: Database, keyspace: str, name: str) -> Store:
    """Return the store of a database. A child process gets its own, but keeps the cache."""
    shared, key = _shared(db), (fork_count(), keyspace, name)
    if (store := shared.stores.get(key)) is None:
        store = shared.stores.setdefault(key, Store(db, keyspace, name, shared.cache))
        shared.latest.append(store)
    return store


def _keys(db: Database, keyspace: str) -> Keys:
    return RangeKeys(db.ranges(keyspace)) if keyspace else DefaultKeys(db)


async def list_names(db: Database, keyspace: str) -> list[str]:
    """Return the names of the databases that are not empty."""
    scan = _keys(db, keyspace).scan
    sizes = database_sizes(lambda start, end: repeated(db, partial(scan, start, end, 1)))
    return sorted([name async for name, _ in sizes])
