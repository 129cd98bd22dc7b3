"""Work: a transaction whose writes can be undone to any earlier point, for savepoints and failed statements.

Its cache holds only values of the snapshot, which never change; each read lays the writes over it.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Any, Final, Literal, TypeAlias

import msgspec
from msgspec import msgpack
from sortedcontainers import SortedDict

from quorate.api import SyncRangeTransaction
from quorate.base.common.range_messages import KEY_BYTES_MAX, KEY_COUNT_MAX
from quorate.base.common.sql_errors import DataError
from quorate.kernel.errors import TooLarge
from quorate.sql.databases.keys import Step

Writes: TypeAlias = dict[bytes, bytes | None]
Page: TypeAlias = dict[bytes, bytes]

SCHEMA_KEY: Final = b"sql:schema"
NOTICE_KEY: Final = b"sql:notice"
JOURNAL: Final = (b"sql:journal:", b"sql:journal;")
# The first page is small, because a query with LIMIT conflicts with writes to all rows that it fetched.
_FIRST_PAGE_COUNT: Final = 16
_PAGE_COUNT_MAX: Final = 1_000
_CACHE_BYTES_MAX: Final = 32 << 20
_ITEM_BYTES: Final = 200
"""About what Python needs for a cached pair, apart from its bytes."""
_ARRAY_OF_TWO: Final = b"\x92"


class Lock(msgspec.Struct, frozen=True, tag=2, tag_field="format"):
    """The value of `SCHEMA_KEY` during a large commit; see `commits`. Older clients fail to decode it, as they must."""

    owner: bytes
    stage: Literal["preparing", "committed", "aborted"]
    # How long other writers wait before they abort it.
    patience_s: float
    schema: bytes | None

    @staticmethod
    def from_stored(stored: bytes | None) -> "Lock | None":
        """Return the lock in a value of `SCHEMA_KEY`; None if that is a plain schema."""
        return None if stored is None or stored[:1] == _ARRAY_OF_TWO else msgpack.decode(stored, type=Lock)


class _Cache:
    """The most recently used results of reads, up to `_CACHE_BYTES_MAX`."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._items: OrderedDict[object, tuple[Any, int]] = OrderedDict()

    def get(self, request: object) -> tuple[Any, int] | None:
        if (item := self._items.get(request)) is not None:
            self._items.move_to_end(request)
        return item

    def add(self, request: object, result: object, size_bytes: int) -> None:
        if size_bytes <= _CACHE_BYTES_MAX and request not in self._items:
            self._items[request] = (result, size_bytes)
            self.size_bytes += size_bytes
            while self.size_bytes > _CACHE_BYTES_MAX:
                self.size_bytes -= self._items.popitem(last=False)[1][1]


class Work:
    """Keeps its writes from the transaction until it commits. `schema` must be its first read."""

    def __init__(self, tx: SyncRangeTransaction) -> None:
        self.tx = tx
        self.writes = SortedDict()
        # The written keys that belong to rows. Only they count towards the limits, so that indexes change no limit.
        self.row_keys: set[bytes] = set()
        # The number of keys that it has asked the nodes for.
        self.read_count = 0
        # The schema in the snapshot, and the large commit that was in progress then.
        self.stored_schema: bytes | None = None
        self.lock: Lock | None = None
        self.has_notice = self._has_schema = False
        # The writes of that commit, if it had committed. Some of them may not have reached their keys.
        self._journal = SortedDict()
        self._cache = _Cache()
        # For each write: the key, whether it was written before, and that value.
        self._undo: list[tuple[bytes, bool, bytes | None] | None] = []
        # What services have added to the commit. Each has a None in the list above.
        self.steps: list[Step] = []

    def schema(self) -> bytes | None:
        """Return the encoded schema."""
        if not self._has_schema:
            stored, notice = self.tx.get_many([SCHEMA_KEY, NOTICE_KEY])
            self.tx.forget_read(NOTICE_KEY)
            self.has_notice = notice is not None
            self.lock = Lock.from_stored(stored)
            self.stored_schema = stored if self.lock is None else self.lock.schema
            if self.lock is not None and self.lock.stage == "committed":
                for _key, part in self.tx.scan(start=JOURNAL[0], end=JOURNAL[1]):
                    self._journal.update(msgpack.decode(part, type=Writes))
            self._has_schema = True
        value: bytes | None = self.writes.get(SCHEMA_KEY, self.stored_schema)
        return value

    def get(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of keys."""
        found: Writes = {}
        missing = []
        for key in keys:
            if key in self.writes:
                found[key] = self.writes[key]
            elif (cached := self._cache.get(key)) is not None:
                found[key] = cached[0]
            else:
                missing.append(key)
        for key, stored in self._fetch(missing) if missing else ():
            value = found[key] = self._journal.get(key, stored)
            self._cache.add(key, value, _ITEM_BYTES + len(key) + len(value or b""))
        return [found[key] for key in keys]

    def _fetch(self, keys: list[bytes]) -> Iterator[tuple[bytes, bytes | None]]:
        """Read keys, with smaller requests if their values are too large for one."""
        self.read_count += len(keys)
        at, count = 0, _PAGE_COUNT_MAX
        while part := keys[at : at + count]:
            try:
                values = self.tx.get_many(part)
            except TooLarge:
                if len(part) == 1:
                    raise
                count = max(1, len(part) // 4)
            else:
                yield from zip(part, values, strict=True)
                at += len(part)

    def pages(self, start: bytes, end: bytes, *, is_reverse: bool = False) -> Iterator[Page]:
        """Yield the pairs of a span in the order of their keys, or in reverse."""
        limit = _FIRST_PAGE_COUNT
        while start < end:
            if not is_reverse:
                page, start = self.page(start, end, limit)
            else:
                stored = self._stored(start, end, limit, is_reverse=True)
                last, end = end, next(reversed(stored)) if len(stored) == limit else start
                page = self._overlaid(stored, end, last, is_reverse=True)
            yield page
            limit = min(limit * 8, _PAGE_COUNT_MAX)

    def page(self, start: bytes, end: bytes, limit: int) -> tuple[Page, bytes]:
        """Return the first pairs of a span in order, and where the rest begins."""
        stored = self._stored(start, end, limit, is_reverse=False)
        reached = next(reversed(stored)) + b"\0" if len(stored) == limit else end
        return self._overlaid(stored, start, reached, is_reverse=False), reached

    def _stored(self, start: bytes, end: bytes, limit: int, *, is_reverse: bool) -> Page:
        request = (start, end, limit, is_reverse)
        if (cached := self._cache.get(request)) is not None:
            page: Page = cached[0]
            return page
        pairs = (self.tx.reverse_page if is_reverse else self.tx.page)(start, end, limit)
        self.read_count += 1 + len(pairs)
        page = dict(pairs)
        size_bytes = sum(map(len, (start, end, *page, *page.values()))) + _ITEM_BYTES * (2 + len(page))
        self._cache.add(request, page, size_bytes)
        return page

    def _overlaid(self, stored: Page, start: bytes, end: bytes, *, is_reverse: bool) -> Page:
        layers = filter(None, (self._journal, self.writes))
        if newer := {key: layer[key] for layer in layers for key in layer.irange(start, end, (True, False))}:
            pairs = sorted((stored | newer).items(), reverse=is_reverse)
            return {key: value for key, value in pairs if value is not None}
        return stored

    def put(self, key: bytes, value: bytes | None, *, is_row: bool = False) -> None:
        """Set a key, or delete it with None."""
        if len(key) >= KEY_BYTES_MAX:  # the bound after it needs one more byte
            raise DataError(
                f"a primary key with the name of its table must be shorter than {KEY_BYTES_MAX} bytes, got {len(key):,}"
            )
        if is_row and key not in self.row_keys:
            self.require_row_count(len(self.row_keys) + 1)
            self.row_keys.add(key)
        self._undo.append((key, key in self.writes, self.writes.get(key)))
        self.writes[key] = value

    def require_row_count(self, row_count: int) -> None:
        """Raise DataError if a transaction cannot write this many rows."""
        if row_count > KEY_COUNT_MAX:
            raise DataError(
                f"a transaction may write {KEY_COUNT_MAX:,} rows; "
                "split it, or run CREATE INDEX and DROP with autocommit"
            )

    def join(self, step: Step) -> None:
        """Add the commands of a service."""
        self.steps.append(step)
        self._undo.append(None)

    def mark(self) -> int:
        """Return the present point, for `undo`."""
        return len(self._undo)

    def undo(self, mark: int) -> None:
        """Forget the writes after a point. The reads are still checked by the commit."""
        while len(self._undo) > mark:
            if (write := self._undo.pop()) is None:
                self.steps.pop()
                continue
            key, was_written, value = write
            if was_written:
                self.writes[key] = value
            else:
                del self.writes[key]
                self.row_keys.discard(key)
