"""Work: a transaction whose writes can be undone to any earlier point, for savepoints and failed statements."""

from collections.abc import Iterator
from typing import Final

from sortedcontainers import SortedDict

from quorate.api import SyncRangeTransaction
from quorate.protocols.transactions import KEY_BYTES_MAX, KEY_COUNT_MAX
from quorate.sql.errors import DataError

# The first page is small, because a query with LIMIT conflicts with writes to all rows that it fetched.
_FIRST_PAGE_COUNT: Final = 16
_PAGE_COUNT_MAX: Final = 1_000


class Work:
    """Keeps its writes from the transaction until `flush`."""

    def __init__(self, tx: SyncRangeTransaction) -> None:
        self.tx = tx
        self._writes = SortedDict()
        self._cached: dict[bytes, bytes | None] = {}
        # For each write: the key, whether it was written before, and that value.
        self._undo: list[tuple[bytes, bool, bytes | None]] = []

    def get(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of keys."""
        missing = [key for key in keys if key not in self._writes]
        stored = iter(self.tx.get_many(missing) if missing else ())
        return [self._writes[key] if key in self._writes else next(stored) for key in keys]

    def get_cached(self, key: bytes) -> bytes | None:
        """Return the value of a key that is read often."""
        if key not in self._cached:
            self._cached[key] = self.tx.get(key)
        value: bytes | None = self._writes.get(key, self._cached[key])
        return value

    def pages(self, start: bytes, end: bytes) -> Iterator[list[bytes]]:
        """Yield the values of a span in the order of their keys."""
        limit = _FIRST_PAGE_COUNT
        while start < end:
            page, start = self.page(start, end, limit)
            yield list(page.values())
            limit = min(limit * 8, _PAGE_COUNT_MAX)

    def page(self, start: bytes, end: bytes, limit: int) -> tuple[dict[bytes, bytes], bytes]:
        """Return the first pairs of a span in order, and where the rest begins."""
        stored = self.tx.page(start, end, limit)
        reached = stored[-1][0] + b"\0" if len(stored) == limit else end
        if own := {key: self._writes[key] for key in self._writes.irange(start, reached, (True, False))}:
            stored = [(key, value) for key, value in sorted((dict(stored) | own).items()) if value is not None]
        return dict(stored), reached

    def put(self, key: bytes, value: bytes | None) -> None:
        """Set a key, or delete it with None."""
        if len(key) >= KEY_BYTES_MAX:  # the bound after it needs one more byte
            raise DataError(f"the key of a row or index must be shorter than {KEY_BYTES_MAX} bytes, got {len(key):,}")
        if len(self._writes) == KEY_COUNT_MAX and key not in self._writes:
            raise DataError(
                f"a transaction may write {KEY_COUNT_MAX:,} rows and index entries; "
                "split it, or run CREATE INDEX and DROP with autocommit"
            )
        self._undo.append((key, key in self._writes, self._writes.get(key)))
        self._writes[key] = value

    def mark(self) -> int:
        """Return the present point, for `undo`."""
        return len(self._undo)

    def undo(self, mark: int) -> None:
        """Forget the writes after a point. The reads are still checked by the commit."""
        while len(self._undo) > mark:
            key, was_written, value = self._undo.pop()
            if was_written:
                self._writes[key] = value
            else:
                del self._writes[key]

    def flush(self) -> None:
        """Pass the writes to the transaction."""
        for key, value in self._writes.items():
            self.tx.delete(key) if value is None else self.tx.put(key, value)
