"""Reads the head and the pages of one database, through a cache."""

from functools import partial
from itertools import islice
from typing import Final

from quorate.client import Database
from quorate.kernel.errors import HistoryCollected
from quorate.sql.databases.keys import Keys, repeated
from quorate.sqlcore import (
    BLOCK_BYTES,
    EMPTY_NODE,
    NO_TAG,
    TAG_BYTES,
    ZEROS,
    BlockIndex,
    Head,
    Layout,
    decode,
    find_block,
    page_name,
)

CACHE_BYTES: Final = 64 << 20
_NO_HEAD: Final = Head()
_TOGETHER_COUNT_MAX: Final = 16


class PageCache:
    """Pages by name, for all databases and threads of a client. A page never changes, so none is ever stale.

    A page that is used moves to the young half. When that is full, the old half is dropped. This needs no lock.
    """

    def __init__(self, size_bytes: int = CACHE_BYTES) -> None:
        self.size_bytes = size_bytes
        self._young: dict[bytes, bytes] = {}
        self._old: dict[bytes, bytes] = {}

    def get(self, name: bytes) -> bytes | None:
        """Return a page, or None."""
        page = self._young.get(name)
        if page is None and (page := self._old.get(name)) is not None:
            self.put(name, page)
        return page

    def put(self, name: bytes, page: bytes) -> None:
        """Add a page."""
        if len(self._young) * 2 * BLOCK_BYTES >= self.size_bytes:
            self._old, self._young = self._young, {}
        self._young[name] = page

    def discard(self, name: bytes) -> None:
        """Remove a page that was replaced, so that a busy writer does not fill the cache with old versions."""
        self._young.pop(name, None)
        self._old.pop(name, None)


class Pages(BlockIndex):
    """The stored form of one database. Only `cached` and `read_head` may run outside of the event loop."""

    def __init__(self, db: Database, keys: Keys, name: str, cache: PageCache) -> None:
        self.db = db
        self.keys = keys
        self.layout = Layout(name)
        self.cache = cache
        self.owner: object = None
        self._last = _NO_HEAD

    def new_tag(self) -> bytes:
        """Return a tag for a commit."""
        return (self.db.executor.rng.getrandbits(8 * TAG_BYTES) | 1).to_bytes(TAG_BYTES)

    def wall_ms(self) -> int:
        """Return the time for records. A wrong clock can make pages go too early or too late, but nothing else."""
        return self.db.executor.env.clock.wall_ns() // 1_000_000

    async def read_head(self) -> Head:
        """Return the current version."""
        return self.to_head(await repeated(self.db, partial(self.keys.get, self.layout.head)))

    def to_head(self, data: bytes | None) -> Head:
        """Return the version in the value of the head."""
        if data is None:
            return _NO_HEAD
        head = self._last  # other threads replace it
        if not head.sequence or not data.startswith(head.stamp):
            head = self._last = decode(data, Head)
        return head

    def cached(self, head: Head, number: int) -> bytes | None:
        """Return a block; None if it, or a page of the index above it, has to be fetched."""
        return find_block(head, number, self.cache.get)

    async def block(self, head: Head, number: int, ahead_count: int = 0) -> bytes:
        """Return a block, and bring some of the following ones into the cache, and those that were written with it.

        A client that needs one page of a recent commit usually needs the others, such as those of the table's indexes.
        """
        tags = await self.tags(head, 0, range(number, number + 1 + ahead_count))
        tags.update(islice((pair for pair in head.recent.items() if pair[1] == tags[number]), _TOGETHER_COUNT_MAX))
        return (await self.load(0, tags))[number]

    async def load(self, level: int, tags: dict[int, bytes]) -> dict[int, bytes]:
        """Return pages of one level by their number, with at most one request. Raise HistoryCollected."""
        found: dict[int, bytes] = {}
        missing: dict[int, bytes] = {}
        for number, tag in tags.items():
            name = page_name(level, number, tag)
            if tag == NO_TAG:
                found[number] = EMPTY_NODE if level else ZEROS
            elif (page := self.cache.get(name)) is not None:
                found[number] = page
            else:
                missing[number] = name
        if missing:
            keys = [self.layout.page(name) for name in missing.values()]
            pages = await repeated(self.db, partial(self.keys.get_many, keys))
            for (number, name), page in zip(missing.items(), pages, strict=True):
                if page is None:
                    raise HistoryCollected(
                        "the version that this transaction reads no longer exists: the transaction is too old, or "
                        "the database was dropped or restored; run it again"
                    )
                self.cache.put(name, page)
                found[number] = page
        return found
