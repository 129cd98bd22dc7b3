"""SCAN, KEYS and DBSIZE in a leaderless keyspace.

Keys are listed by buckets, which are ranges of their checksums, and a cursor is the number of a bucket. So it means
the same on every node, whatever has changed. A page merges the cells that several nodes have in the same buckets.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Final, TypeAlias

import msgspec
from xxhash import xxh32_intdigest

from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.commands.arguments import ScanOptions
from quorate.protocols.leaderless import Rule

LISTINGS: Final = (b"SCAN", b"KEYS", b"DBSIZE")
KEYS_COUNT_MAX: Final = 100_000
BUCKET_COUNT: Final = 1 << 16
_PAGE_KEY_COUNT, _PAGE_BYTES = 2_000, 1 << 20


class Page(msgspec.Struct, array_like=True):
    """The cells of one node, including tombstones, in some buckets."""

    # The first bucket after them.
    end: int
    # Bucket, key and cell.
    rows: list[tuple[int, bytes, bytes]]


Fetch: TypeAlias = Callable[[int, int], Awaitable[list[Page]]]
"""Takes a bucket and a number of keys, and returns pages that start there, from enough nodes for every key."""


class Buckets:
    """The keys of a node by bucket. It is filled in steps, and must be told about every change."""

    def __init__(self, cells: Mapping[bytes, bytes]) -> None:
        self._cells = cells
        self._waiting = list(cells)
        self._buckets: list[dict[bytes, None] | None] = [None] * BUCKET_COUNT

    def fill(self, key_count: int) -> bool:
        """Add some of the keys that existed at the start; return whether all are added."""
        for _ in range(min(key_count, len(self._waiting))):
            self.update(self._waiting.pop())
        return not self._waiting

    def update(self, key: bytes) -> None:
        """Handle a change of a key."""
        number = xxh32_intdigest(key) % BUCKET_COUNT
        bucket = self._buckets[number] = self._buckets[number] or {}
        if key in self._cells:
            bucket[key] = None
        else:
            bucket.pop(key, None)

    def page(self, first: int, key_count: int, holds: Callable[[bytes], bool]) -> Page:
        """Return whole buckets with about this many keys; only the keys that this node owns."""
        rows: list[tuple[int, bytes, bytes]] = []
        size_bytes, left_count = 0, min(key_count, _PAGE_KEY_COUNT)
        for number in range(first, BUCKET_COUNT):
            if bucket := self._buckets[number]:
                if left_count <= 0 or size_bytes > _PAGE_BYTES:
                    return Page(number, rows)
                left_count -= len(bucket)
                for key in filter(holds, bucket):
                    rows.append((number, key, cell := self._cells.get(key, b"")))
                    size_bytes += len(key) + len(cell)
        return Page(BUCKET_COUNT, rows)


def _living(pages: Iterable[Page], end: int, rule: Rule) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys before a bucket that a read of all these copies finds, with their cells."""
    merged: dict[bytes, bytes] = {}
    for page in pages:
        for number, key, cell in page.rows:
            if number < end and cell and merged.setdefault(key, cell) != cell:
                merged[key] = rule.merge(merged[key], cell)
    return ((key, cell) for key, cell in merged.items() if rule.deleted_at_ms(cell) is None)


def _type_of(cell: bytes, rule: Rule) -> str:
    kind = rule.seen(cell).kind
    return "string" if kind == "counter" else kind


async def run_listing(args: list[bytes], rule: Rule, fetch: Fetch) -> Reply:
    """Run one of `LISTINGS`. Raise CommandError, and what `fetch` raises."""
    is_scan = args[0] == b"SCAN"
    options = ScanOptions(args[1:] if is_scan else [b"0", b"MATCH", *(args[1:] or [b"*"])], 0, takes_type=True)
    first = options.cursor if options.cursor < BUCKET_COUNT else 0  # starting again loses no key
    found: list[Reply] = []
    count = 0
    while first < BUCKET_COUNT:
        pages = await fetch(first, options.count if is_scan else _PAGE_KEY_COUNT)
        first, wanted = min(page.end for page in pages), options.type_name
        keys = [key for key, cell in _living(pages, first, rule) if wanted is None or _type_of(cell, rule) == wanted]
        count += len(keys)
        if args[0] != b"DBSIZE":
            found += options.matching(keys)
        if is_scan:
            return [b"%d" % (first % BUCKET_COUNT), found]
        if len(found) > KEYS_COUNT_MAX:
            raise CommandError("TOOLARGE", f"KEYS may return {KEYS_COUNT_MAX:,} keys; use SCAN")
    return count if args[0] == b"DBSIZE" else found
