"""Versions: the values of keys and their history, as rows of a table.

    prefix "k" key                            → commit time, value      the newest version
    prefix "h" escaped key, time of the next  → commit time, value      an older version
    "x" expiry, name of a newest version      → its key                 see `expired_keys`

A deletion has no value; stored values are never empty. Both halves of a split keep the prefix, so no row moves. A
snapshot arrives under a new prefix. Each replica collects old versions on its own: this changes no response, because
requests before the floor of the history are refused.
"""

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import chain, groupby, islice
from typing import Final, Protocol

from quorate.base.common.range_messages import READ_BYTES_MAX, SCANNED_COUNT_MAX, Keys, Row, Rows, Scan, Span
from quorate.base.common.range_values import EXPIRING, term_of

_PAGE_BYTES: Final = 1 << 20
_PAGE_KEY_COUNT: Final = 5_000
_SWEEP_ROW_COUNT: Final = 500
_DUE: Final = b"x"


Pair = tuple[bytes, bytes]


class Table(Protocol):
    """An ordered map, such as `storage.Table`."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key."""

    def put(self, key: bytes, value: bytes | None) -> None:
        """Set a key, or remove it."""

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Yield the pairs of a span in order, or in reverse."""

    def view(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """Like `scan`, but later changes are allowed and not seen."""


class Versions:
    """The keys under one prefix of a table. `entry_prefix` finds the entries of a local index by field and term."""

    def __init__(
        self, table: Table, prefix: bytes, entry_prefix: Callable[[str, bytes], bytes | None] | None = None
    ) -> None:
        self._entry_prefix = entry_prefix
        self.table = table
        self.prefix = prefix
        self._newest = prefix + b"k"
        # Called with a key, its old value and its new one, if set.
        self.on_put: Callable[[bytes, bytes | None, bytes | None], None] | None = None

    def _older(self, key: bytes) -> bytes:
        return self.prefix + b"h" + key.replace(b"\0", b"\0\1") + b"\0\0"

    def put(self, key: bytes, time: int, value: bytes | None) -> None:
        """Add the newest version of a key."""
        name, stamp = self._newest + key, time.to_bytes(8)
        old = self.table.get(name)
        if old is not None:
            assert old[:8] < stamp, "the times of the versions of a key increase"
            self.table.put(self._older(key) + stamp, old)
            if old[8:9] == EXPIRING:
                self.table.put(_due(name, old), None)
        self._store(name, stamp + (value or b""))
        if self.on_put is not None:
            self.on_put(key, old and old[8:], value)

    def _store(self, name: bytes, data: bytes) -> None:
        self.table.put(name, data)
        if data[8:9] == EXPIRING and name.startswith(self._newest):
            self.table.put(_due(name, data), name[len(self._newest) :])

    def lookup(self, keys: list[bytes], at: int, floor: int) -> Rows:
        """Return the versions of keys at a time, until they exceed `READ_BYTES_MAX`.

        A key without a version gets the floor as its time, because it may have been deleted until then.
        """
        rows, size_bytes = [], 0
        for key in keys:
            newest = self.table.get(self._newest + key)
            rows.append((self._at(_row(key, newest), at) if newest else None) or (key, floor, None))
            size_bytes += len(rows[-1][2] or b"")
            if size_bytes > READ_BYTES_MAX:
                break
        return Rows(at, rows)

    def _at(self, newest: Row, at: int) -> Row | None:
        row = newest if newest[1] <= at else next(self._history(newest, at))
        return row if row[1] <= at else None

    def _history(self, newest: Row, since: int) -> Iterator[Row]:
        """Yield the versions of a key that were not yet replaced at a time, oldest first."""
        older = self._older(newest[0])
        for _name, data in self.table.scan(older + (since + 1).to_bytes(8), older + b"\xff"):
            yield _row(newest[0], data)
        yield newest

    def _rows(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Row]:
        skip, pairs = len(self._newest), self.table.scan(self._newest + start, self._newest + end, reverse=reverse)
        return (_row(name[skip:], data) for name, data in pairs)

    def _candidates(self, scan: Scan) -> Iterator[Row]:
        """Return the newest versions of the keys that a scan may select."""
        entries = scan.where and self._entry_prefix and self._entry_prefix(*scan.where)
        if not entries:
            return self._rows(scan.start, scan.end)
        newest = entries + self._newest
        present = (name[len(newest) :] for name, _ in self.table.scan(newest + scan.start, newest + scan.end))
        keys = (key for key, _ in groupby(merge(present, self._listed_before(entries, scan))))
        return (_row(key, self.table.get(self._newest + key) or b"") for key in keys)

    def _listed_before(self, entries: bytes, scan: Scan) -> Iterator[bytes]:
        """Yield the keys with an index entry for an older version. It skips the other versions of each."""
        start, end = entries + self._older(scan.start), entries + self._older(scan.end)
        while pair := next(self.table.scan(start, end), None):
            older = pair[0][:-8]
            yield older[len(entries + self._newest) : -2].replace(b"\0\1", b"\0")
            start = older + b"\xff"

    def page(self, scan: Scan) -> Rows:
        """Return the first rows of a scan."""
        if scan.is_reverse:
            return self._reverse_page(scan)
        rows: list[Row] = []
        size_bytes, is_plain = 0, scan.since is None and scan.where is None
        for count, newest in enumerate(self._candidates(scan)):
            if count == _PAGE_KEY_COUNT or size_bytes > _PAGE_BYTES:
                return Rows(scan.at, rows, (newest[0], 0))
            if scan.where:  # parsing takes time even if the row is not selected
                size_bytes += len(newest[2] or b"")
            for row in (newest,) if is_plain and newest[2] and newest[1] <= scan.at else self._selected(newest, scan):
                rows.append(row)
                size_bytes += len(row[0]) + len(row[2] or b"")
                if len(rows) == scan.limit or size_bytes > _PAGE_BYTES:
                    return Rows(scan.at, rows, (row[0] + b"\0", 0) if scan.since is None else row[:2])
        return Rows(scan.at, rows, (scan.end, 0))

    def _reverse_page(self, scan: Scan) -> Rows:
        rows: list[Row] = []
        size_bytes = 0
        for count, newest in enumerate(self._rows(scan.start, scan.end, reverse=True), 1):
            for row in self._selected(newest, scan):
                rows.append(row)
                size_bytes += len(row[0]) + len(row[2] or b"")
            if len(rows) == scan.limit or count == _PAGE_KEY_COUNT or size_bytes > _PAGE_BYTES:
                return Rows(scan.at, rows, (newest[0], 0), is_reverse=True)
        return Rows(scan.at, rows, (scan.start, 0), is_reverse=True)

    def _selected(self, newest: Row, scan: Scan) -> Iterable[Row]:
        if scan.since is None:
            row = self._at(newest, scan.at)
            if row is None or row[2] is None:
                return ()
            return (row,) if scan.where is None or term_of(row[2], scan.where[0]) == scan.where[1] else ()
        since = max(scan.since, scan.resume_after) if newest[0] == scan.start else scan.since
        return (row for row in self._history(newest, since) if since < row[1] <= scan.at) if newest[1] > since else ()

    def changed(self, keys: Keys, since: int, floor: int) -> bytes | None:
        """Return one of the keys that was written or deleted after a time, or at which the spans are too large."""
        stamp = since.to_bytes(8)
        for key in keys.points:
            if (self.table.get(self._newest + key) or b"")[:8] > stamp:
                return key
        if not keys.spans:
            return None
        # Deletions up to the floor do not count, because some replicas have already collected them.
        rows = (row for span in keys.spans for row in self._rows(*span) if row[2] or row[1] > floor)
        return next((row[0] for count, row in enumerate(rows) if row[1] > since or count > 2 * SCANNED_COUNT_MAX), None)

    # -- whole ranges --------

    def extents(self, start: bytes, end: bytes) -> list[Span]:
        """Return the spans of the table that hold the keys between two bounds: older versions, then the newest."""
        return [(self._older(start), self._older(end)), (self._newest + start, self._newest + end)]

    def export(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """Return the stored rows between two bounds as they are now, for `load`."""
        views = [self.table.view(*extent) for extent in self.extents(start, end)]
        return ((name[len(self.prefix) :], data) for name, data in chain(*views))

    def load(self, rows: Iterable[Pair]) -> None:
        """Store exported rows."""
        for name, data in rows:
            self._store(self.prefix + name, data)

    def sweep(self, start: bytes, end: bytes, floor: int) -> Iterator[list[tuple[bytes, int]]]:
        """Remove the versions that no read from `floor` on needs, in steps between which the table may change.

        Each step yields the existing keys that it passed, with their sizes in bytes.
        """
        stamp = floor.to_bytes(8)
        for is_newest, (first, last) in enumerate(self.extents(start, end)):
            cursor = first
            while pairs := list(islice(self.table.scan(cursor, last), _SWEEP_ROW_COUNT)):
                cursor = pairs[-1][0] + b"\0"
                sizes = []
                for name, data in pairs:
                    if is_newest and len(data) > len(stamp):
                        sizes.append((name[len(self._newest) :], len(name) + len(data)))
                    elif (data if is_newest else name[-8:]) <= stamp:
                        self.table.put(name, None)
                yield sizes


def expired_keys(table: Table, now_ms: int) -> Iterator[list[bytes]]:
    """Yield the expired keys under all prefixes, in steps between which the table may change."""
    cursor, end = _DUE, _DUE + (now_ms + 1).to_bytes(8)
    while pairs := list(islice(table.scan(cursor, end), _SWEEP_ROW_COUNT)):
        cursor, keys = pairs[-1][0] + b"\0", []
        for due, key in pairs:
            if _due(due[9:], table.get(due[9:]) or b"") == due:
                keys.append(key)
            else:  # the copy of its range was removed
                table.put(due, None)
        yield keys


def _due(name: bytes, data: bytes) -> bytes:
    return _DUE + data[9:17] + name


def _row(key: bytes, data: bytes) -> Row:
    return key, int.from_bytes(data[:8]), data[8:] or None
