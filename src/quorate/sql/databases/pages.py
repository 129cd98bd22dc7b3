"""Reads the head and the pages of one database, through a cache."""

from collections.abc import Collection, Iterable, Iterator
from functools import cached_property, partial
from itertools import chain, islice
from typing import Final

from quorate.client import Database
from quorate.client.store_time import store_time_ms
from quorate.kernel.errors import HistoryCollected
from quorate.sql.databases.disk_cache import DiskCache, disk_cache_of
from quorate.sql.databases.keys import Keys, repeated
from quorate.sql.databases.page_cache import CachedPages, PageCache, Renewals
from quorate.sqlbase.core import (
    EMPTY_NODE,
    FANOUT,
    NO_TAG,
    TAG_BYTES,
    ZEROS,
    BlockIndex,
    Head,
    Layout,
    decode,
    find_block,
    find_tag,
    page_name,
)

_NO_HEAD: Final = Head()
_REACH_COUNT_MAX: Final = 16
# A database that takes less of the cache in memory is fetched only once, so its rows stay off the disk.
_DISK_SHARE_MIN: Final = 1 / 2


class Pages(BlockIndex):
    """The stored form of one database. In the default keyspace, its coroutines may be direct calls."""

    def __init__(self, db: Database, keys: Keys, name: str, cache: PageCache) -> None:
        self.db = db
        self.keys = keys
        self.layout = Layout(name)
        self.cache = CachedPages(cache, f"{keys.name}/{name}".encode())
        self.renewals = Renewals()
        self.owner: object = None
        self._last = _NO_HEAD
        # How far this client's clock was behind the time of the store, when they were last compared.
        self._behind_ms = 0

    def new_tag(self) -> bytes:
        """Return a tag for a commit."""
        return (self.db.executor.rng.getrandbits(8 * TAG_BYTES) | 1).to_bytes(TAG_BYTES)

    def wall_ms(self) -> int:
        """Return the time for records. A wrong clock can make pages go too early or too late, but nothing else."""
        return self.db.executor.env.clock.wall_ns() // 1_000_000 + self._behind_ms

    async def correct_clock(self) -> None:
        """Make `wall_ms` agree with the store."""
        time_ms = await store_time_ms(self.db, self.layout.prefix)
        self._behind_ms += time_ms - self.wall_ms()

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

    async def blocks(
        self, head: Head, numbers: Collection[int], renewed_count: int = 0, reach_count: int = 0
    ) -> dict[int, bytes]:
        """Return blocks, with at most one request for each level. Raise HistoryCollected.

        A client that finds one of its pages replaced usually needs other replaced ones soon. So the request for such a
        page also renews about `renewed_count` others. A page of the index comes with `reach_count` on each side.
        """
        for level in (2, 1, 0):
            wanted = (number // FANOUT**level for number in numbers if not level or number not in head.recent)
            tags = await self.tags(head, level, dict.fromkeys(wanted))
            others: Iterable[bytes] = ()
            if renewed_count and any(self.cache.is_outdated(level, *pair) for pair in tags.items()):
                others = islice(self._outdated(head, level, min(numbers)), renewed_count + level * _REACH_COUNT_MAX)
            elif level == 1 and tags and (reach := min(reach_count, _REACH_COUNT_MAX)):
                around = self._known_tags(head, 1, range(max(0, min(tags) - reach), min(tags) + reach))
                others = (name for pair in around if self.cache.get(name := page_name(1, *pair)) is None)
            elif level == 0 and (disk := self.disk_for(head)) is not None:
                return await self._load_through(disk, tags)
            found = await self.load(level, tags, others)
        return found

    def disk_for(self, head: Head) -> DiskCache | None:
        """Return the cache on disk, if a version uses it."""
        if head.size_bytes < self.cache.shared.size_bytes * _DISK_SHARE_MIN:
            return None
        return self._disk

    def is_on_disk(self, head: Head, number: int) -> bool:
        """Return whether a block that was just fetched has arrived there."""
        disk = self.disk_for(head)
        tag = find_tag(head, 0, number, self.cache.get)
        return bool(disk and tag and disk.read([page_name(0, number, tag)]))

    @cached_property
    def _disk(self) -> DiskCache | None:
        return disk_cache_of(self.db, self.keys.name, self.layout.prefix)

    async def _load_through(self, disk: DiskCache, tags: dict[int, bytes]) -> dict[int, bytes]:
        """Like `load` for blocks, but fetch only those that the disk lacks, and store them there."""
        names = {page_name(0, number, tag): number for number, tag in tags.items() if tag != NO_TAG}
        missing = [name for name in names if self.cache.get(name) is None]
        stored = disk.read(missing)
        for name, block in stored.items():
            self.cache.put(name, block)
        found = {names[name]: block for name, block in stored.items()}
        found |= await self.load(0, {number: tag for number, tag in tags.items() if number not in found})
        if fetched := {name: found[names[name]] for name in missing if name not in stored}:
            disk.write(fetched)
        return found

    def _known_tags(self, head: Head, level: int, numbers: Iterable[int]) -> Iterator[tuple[int, bytes]]:
        return ((number, tag) for number in numbers if (tag := find_tag(head, level, number, self.cache.get)))

    def _outdated(self, head: Head, level: int, block: int) -> Iterator[bytes]:
        """Yield names to fetch together with an outdated page on the way to a block."""
        pairs: Iterable[tuple[int, bytes]]
        if level == 2:
            # The pages below it that the same commit wrote have the same tag. Trying that tag often saves a request.
            level, run, tag = 1, block // FANOUT, head.roots[block // FANOUT**2]
            pairs = ((run ^ distance, tag) for distance in range(16))
        else:
            numbers = (number for number in self.cache.take_changed(level) if level or number not in head.recent)
            changed = self._known_tags(head, level, numbers)
            pairs = changed if level else chain(head.recent.items(), changed)
        for number, tag in pairs:
            if (level or number != block) and self.cache.is_outdated(level, number, tag):
                if not level:
                    self.renewals.note_fetched(number)
                yield page_name(level, number, tag)

    async def load(self, level: int, tags: dict[int, bytes], others: Iterable[bytes] = ()) -> dict[int, bytes]:
        """Return pages of one level by their number, with at most one request. Raise HistoryCollected.

        If there is a request, it also brings the pages with the names `others` into the cache, if they exist.
        """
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
            names = dict.fromkeys(chain(missing.values(), others))
            keys = [self.layout.page(name) for name in names]
            pages = await repeated(self.db, partial(self.keys.get_many, keys))
            for name, page in zip(names, pages, strict=True):
                if page is not None:
                    self.cache.put(name, page)
            for number, page in zip(missing, pages, strict=False):
                if page is None:
                    raise HistoryCollected(
                        "the version that this transaction reads no longer exists: the transaction is too old, or "
                        "the database was dropped or restored; run it again"
                    )
                found[number] = page
        return found
