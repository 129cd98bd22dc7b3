"""Keeps pages in memory. A page never changes, so none is ever wrong, but most are of no use once they are replaced.

Threads share all of this without a lock. Each operation on a dictionary is atomic, and a race can only lose a page.
"""

import contextlib
from collections import OrderedDict
from collections.abc import Iterator
from typing import Final

from quorate.sqlbase.core import BLOCK_BYTES, FANOUT, NO_TAG, TAG_BYTES, page_name

CACHE_BYTES: Final = 64 << 20
_REPLACED_SHARE: Final = 16
_CHANGED_COUNT_MAX: Final = 4_096
# A request takes about as much processor time as this many pages in it.
_PAGES_PER_REQUEST: Final = 20
_GAIN_MAX: Final = 256


class PageCache:
    """The pages of all databases of a client."""

    def __init__(self, size_bytes: int = CACHE_BYTES) -> None:
        self.size_bytes = size_bytes
        # Database, level and number → the name and content of the version that came last. Least recently used first.
        self.latest: OrderedDict[bytes, tuple[bytes, bytes]] = OrderedDict()
        # Other versions by name, for transactions that began earlier. They compete only with each other.
        self.replaced: OrderedDict[bytes, bytes] = OrderedDict()
        # What SQLite holds besides, for each connection that holds much. See `engine_cache.py`.
        self.engine_bytes: dict[int, int] = {}

    @property
    def has_room(self) -> bool:
        """Whether a new page would push out no other."""
        count = self.size_bytes // BLOCK_BYTES
        return len(self.latest) < count - count // _REPLACED_SHARE

    def trim(self) -> None:
        """Remove what exceeds the size."""
        count = self.size_bytes // BLOCK_BYTES
        while len(self.replaced) > count // _REPLACED_SHARE + 1:
            self.replaced.popitem(last=False)
        while len(self.latest) > count - count // _REPLACED_SHARE:
            self.latest.popitem(last=False)


class CachedPages:
    """The part of the cache that belongs to one database."""

    def __init__(self, shared: PageCache, database: bytes) -> None:
        self.shared = shared
        self._database = database
        # For levels 0 and 1, the numbers whose tags differed between two versions of the page above them.
        self._changed: tuple[dict[int, None], ...] = ({}, {})

    def get(self, name: bytes) -> bytes | None:
        """Return a page, or None."""
        latest, place = self.shared.latest, self._database + name[:-TAG_BYTES]
        try:
            found, page = latest[place]
            if found == name:
                latest.move_to_end(place)
                return page
        except KeyError:
            pass
        return self.shared.replaced.get(name)

    def put(self, name: bytes, page: bytes) -> None:
        """Add a page."""
        shared, place = self.shared, self._database + name[:-TAG_BYTES]
        old_name, old = shared.latest.pop(place, (name, page))
        shared.latest[place] = (name, page)
        if old_name != name:
            shared.replaced[old_name] = old
            if (level := name[0]) and len(changed := self._changed[level - 1]) < _CHANGED_COUNT_MAX:
                pairs = zip(memoryview(old).cast("Q"), memoryview(page).cast("Q"), strict=True)
                first = int.from_bytes(name[1:-TAG_BYTES]) * FANOUT
                changed.update({number: None for number, (one, other) in enumerate(pairs, first) if one != other})
        shared.trim()

    def evict_first(self, number: int) -> None:
        """Make a block the next one to go, unless it is used again before that."""
        with contextlib.suppress(KeyError):
            self.shared.latest.move_to_end(self._database + page_name(0, number, NO_TAG)[:-TAG_BYTES], last=False)

    def is_outdated(self, level: int, number: int, tag: bytes) -> bool:
        """Return whether the cache lacks a page, but has another version of it."""
        name = page_name(level, number, tag)
        found = self.shared.latest.get(self._database + name[:-TAG_BYTES])
        return found is not None and found[0] != name and tag != NO_TAG and name not in self.shared.replaced

    def take_changed(self, level: int) -> Iterator[int]:
        """Yield and forget the numbers of pages that may be outdated, the last changes first."""
        with contextlib.suppress(KeyError):
            while True:
                yield self._changed[level].popitem()[0]


class Renewals:
    """Finds out whether it pays to fetch the new versions of cached blocks before they are needed.

    With many writers it does not, because most of these blocks change again before this client reads them.
    """

    def __init__(self) -> None:
        self.unread: set[int] = set()
        # The time that it has saved lately, counted in pages.
        self.gain = 0

    def note_fetched(self, number: int) -> None:
        """Note that a block is renewed."""
        if number in self.unread or len(self.unread) >= _CHANGED_COUNT_MAX:
            self.gain = max(self.gain - 1, -_GAIN_MAX)
        if len(self.unread) >= _CHANGED_COUNT_MAX:
            self.unread.pop()
        self.unread.add(number)

    def note_read(self, number: int, *, was_cached: bool) -> None:
        """Note that a block of `unread` is needed."""
        self.unread.discard(number)
        self.gain = min(self.gain + _PAGES_PER_REQUEST, _GAIN_MAX) if was_cached else max(self.gain - 1, -_GAIN_MAX)
