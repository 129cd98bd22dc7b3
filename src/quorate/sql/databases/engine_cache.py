"""Sizes SQLite's own cache, for connections with an isolation level.

A page that SQLite lacks costs a call into Python, and a join may need each page thousands of times. So queries get
half of the size of the client's cache. Writes keep SQLite's default, because they would fill any size with changes.

SQLite allocates this memory as it reads, for each connection. So the connections of a client count what they hold. One
that finds the sum too large frees its own pages. It never frees those of another, which another thread may be using.
"""

from typing import Final

import apsw

from quorate.sql.databases.page_cache import PageCache
from quorate.sql.databases.pragmas import Pragmas

_DEFAULT_BYTES: Final = 2_000 << 10


class EngineCache:
    """The cache of one connection."""

    def __init__(self, shared: PageCache, pragmas: Pragmas) -> None:
        self._shared = shared
        self._pragmas = pragmas
        self._size_bytes = _DEFAULT_BYTES
        self._small_bytes = _DEFAULT_BYTES
        self._uncounted_bytes = 0

    def make_room_for_schema(self, text_length: int) -> None:
        """Keep the pages of a large schema too, because SQLite searches them in each definition."""
        self._small_bytes = _DEFAULT_BYTES * (1 + 3 * text_length // _DEFAULT_BYTES)

    def enlarge(self, engine: apsw.Connection, file_bytes: int) -> None:
        """Prepare for a query of a database of this size."""
        if file_bytes > 2 * _DEFAULT_BYTES:
            self._resize(engine, max(self._shared.size_bytes // 2, self._small_bytes))

    def shrink(self, engine: apsw.Connection) -> None:
        """Prepare for a write or a pragma."""
        self._resize(engine, self._small_bytes)

    def _resize(self, engine: apsw.Connection, size_bytes: int) -> None:
        settings = self._pragmas.settings
        if size_bytes == self._size_bytes or "cache_size" in settings or engine.authorizer is not None:
            return
        try:
            engine.execute(f"PRAGMA cache_size = -{size_bytes >> 10}", can_cache=False)
        finally:
            settings.pop("cache_size", None)  # the application has not chosen it
        self._size_bytes = size_bytes
        self.forget()

    def note_read(self, engine: apsw.Connection, size_bytes: int) -> None:
        """Count a page that SQLite is reading."""
        self._uncounted_bytes += size_bytes
        if self._uncounted_bytes >= _DEFAULT_BYTES and self._size_bytes > self._small_bytes:
            held = self._shared.engine_bytes
            held[id(self)] = min(held.get(id(self), 0) + self._uncounted_bytes, self._size_bytes)
            self._uncounted_bytes = 0
            self._limit(engine, 2 * self._size_bytes)

    def note_idle(self, engine: apsw.Connection) -> None:
        """Handle the end of a transaction. Idle connections leave room for one that works."""
        if id(self) in self._shared.engine_bytes:
            self._limit(engine, self._size_bytes)

    def _limit(self, engine: apsw.Connection, total_bytes_max: int) -> None:
        if sum(self._shared.engine_bytes.copy().values()) > total_bytes_max:
            self.release(engine)

    def release(self, engine: apsw.Connection) -> None:
        """Free the pages that no statement is using. SQLite allows that at any time."""
        engine.release_memory()
        self.forget()

    def forget(self) -> None:
        """Note that SQLite has dropped its pages."""
        self._shared.engine_bytes.pop(id(self), None)
        self._uncounted_bytes = 0
