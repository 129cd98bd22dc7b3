"""How pairs are stored in the rows of a state file.

Keys. LMDB supports keys of 1 to 511 bytes, but a base supports any length. So every stored key has a one-byte prefix,
and a key of more than 480 bytes is stored as its first 480 bytes and a digest, with the whole key before the value.
Long keys that share their first 480 bytes are adjacent but not in order, so a scan sorts each such run in memory.

Checksums. LMDB has none, so every stored value, and `meta`, ends in a CRC-32C of the stored key and the value. Every
read verifies it. For the checksums of pages, see `lmdbsums`.

Values apart (format 3). A checkpoint rewrites each page that gets a new key. So a value of more than 96 bytes is
appended to a second table, and the row of its key has only its address, followed by the inverted checksum. Then a page
holds about a hundred keys, and scattered keys share the cost. A value keeps its address while it stays that long.

Orphans. The values of an erased span may lie in all pages of their table, and LMDB holds changed pages in the heap. So
an erasure only lists their addresses, in rows below the first address, and later transactions remove them in order.
"""

import hashlib
import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple

import google_crc32c
import lmdb

from quorate.kernel import marks
from quorate.kernel.errors import Corrupt
from quorate.node.storage.base import Erasure
from quorate.node.storage.lmdbpages import PageTree, damaged

PREFIX_BYTES: Final = 480
CRC_BYTES: Final = 4
INLINE_BYTES_MAX: Final = 96
SWEEP_COUNT: Final = 8_192
"""After this many orphans, a transaction takes no further list."""

_LONG_VALUE_BYTES: Final = 64 << 10
_CRC: Final = struct.Struct("<I")
_INVERTED: Final = 0xFFFF_FFFF
_ADDRESS: Final = struct.Struct(">Q")
_REFERENCE_BYTES: Final = _ADDRESS.size + CRC_BYTES
_FIRST_ADDRESS: Final = 1 << 56
# The key of a list of orphans is the upper bits of their addresses; its value has the lower ones.
_LOW_BIT_COUNT: Final = 12
_LOW: Final = struct.Struct("<H")


class Tables(NamedTuple):
    """The two tables of one state, for writing."""

    keys: Any
    values: Any


class Trees(NamedTuple):
    """The two tables of one state as of one commit, for reading."""

    keys: PageTree
    values: PageTree


def open_tables(environment: lmdb.Environment, transaction: Any, name: bytes) -> Tables:
    """Return the tables with a name. A write transaction creates them."""
    keys = environment.open_db(name, txn=transaction)
    return Tables(keys, environment.open_db(name + b"-values", txn=transaction))


def _is_long(stored: bytes) -> bool:
    return len(stored) > 1 + PREFIX_BYTES


def encode_key(key: bytes) -> bytes:
    """Return the key of the row of a key."""
    if len(key) <= PREFIX_BYTES:
        return b"\1" + key
    return b"\1" + key[:PREFIX_BYTES] + hashlib.blake2b(key, digest_size=16).digest()


def _encode_value(key: bytes, value: bytes) -> bytes:
    return value if len(key) <= PREFIX_BYTES else len(key).to_bytes(4, "big") + key + value


def _checksum(stored: bytes, data: bytes) -> int:
    # One call is faster for a short value; copying a long one would hold the interpreter's lock.
    is_long = len(data) > _LONG_VALUE_BYTES
    crc: int = (
        google_crc32c.extend(google_crc32c.value(stored), data) if is_long else google_crc32c.value(stored + data)
    )
    return crc


def seal(stored: bytes, data: bytes) -> bytes:
    """Return the data with its checksum appended."""
    return data + _CRC.pack(_checksum(stored, data))


def _damaged(path: Path, stored: bytes, how: str) -> Corrupt:
    return damaged(path, f"the value stored under {stored[:100]!r} is damaged ({how})")


def unseal(path: Path, stored: bytes, sealed: bytes) -> bytes:
    """Return the data of a sealed value; raise Corrupt if the checksum of key and data does not match."""
    data = sealed[:-CRC_BYTES]
    if sealed[-CRC_BYTES:] != _CRC.pack(_checksum(stored, data)):
        raise _damaged(path, stored, "wrong checksum")
    return data


def _reference(stored: bytes, address: bytes) -> bytes:
    return address + _CRC.pack(google_crc32c.value(stored + address) ^ _INVERTED)


def _address_in(stored: bytes, row: bytes | None) -> bytes | None:
    """Return the address that the row of a key holds instead of a value, if any."""
    if row is None or len(row) != _REFERENCE_BYTES:
        return None
    address = row[:-CRC_BYTES]
    return address if row == _reference(stored, address) else None


def read_pair(path: Path, trees: Trees, stored: bytes, row: bytes) -> tuple[bytes, bytes]:
    """Return the key and the value of a row. Raise Corrupt."""
    if len(row) == _REFERENCE_BYTES and (address := _address_in(stored, row)):
        row = trees.values.get(address) or b""
        if not row:
            raise _damaged(path, stored, "it is missing")
    data = unseal(path, stored, row)
    if len(stored) <= 1 + PREFIX_BYTES:
        return stored[1:], data
    end = 4 + int.from_bytes(data[:4], "big")
    return data[4:end], data[end:]


def scan_pairs(
    path: Path, trees: Trees, start: bytes, end: bytes | None, *, is_reverse: bool = False
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the pairs with start <= key < end, ordered by key. Raise Corrupt."""
    if end is not None and end <= start:
        return
    run: list[tuple[bytes, bytes]] = []
    run_prefix = b""
    for stored, row in _rows(trees.keys, start, end, is_reverse=is_reverse):
        if not run and len(stored) <= PREFIX_BYTES:  # shorter than any bound that was cut, so it is in the span
            yield read_pair(path, trees, stored, row)
            continue
        prefix = stored[: 1 + PREFIX_BYTES] if _is_long(stored) else b""
        if run and prefix != run_prefix:
            yield from sorted(run, reverse=is_reverse)
            run = []
        key, value = read_pair(path, trees, stored, row)
        if key < start or (end is not None and key >= end):
            continue
        if prefix:
            run_prefix = prefix
            run.append((key, value))
        else:
            yield key, value
    yield from sorted(run, reverse=is_reverse)


def scan_keys(path: Path, trees: Trees, start: bytes, end: bytes | None) -> Iterator[bytes]:
    """Yield the keys with start <= key < end, in order. The checksums of their pages protect them. Raise Corrupt."""
    for stored, _ in _rows(trees.keys, start, end, is_reverse=False):
        if len(stored) > PREFIX_BYTES:  # the rest of a long key is stored with its value
            rest = scan_pairs(path, trees, max(start, stored[1 : 1 + PREFIX_BYTES]), end)
            yield from (key for key, _ in rest)
            return
        yield stored[1:]


def _rows(keys: PageTree, start: bytes, end: bytes | None, *, is_reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows from `start` to at least `end`, or in reverse; runs of long keys are complete."""
    first = b"\1" + start[:PREFIX_BYTES]
    beyond = b"\2"
    if end is not None:
        # All keys that share the first 480 bytes of a long `end` sort before this.
        beyond = b"\1" + (end if len(end) <= PREFIX_BYTES else end[:PREFIX_BYTES] + b"\xff" * 17)
    return keys.rows(first, beyond, is_reverse=is_reverse)


def _sealed_pairs(pairs: dict[bytes, bytes | None]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the pairs that have a value, as stored. Sealing copies a value, so only one at a time is sealed."""
    checksum, pack = google_crc32c.value, _CRC.pack
    for key in sorted(pairs):
        value = pairs[key]
        if value is None:
            continue
        # The same without calls, which would take a third of the time.
        if len(key) <= PREFIX_BYTES and len(value) <= _LONG_VALUE_BYTES:
            stored = b"\1" + key
            yield stored, value + pack(checksum(stored + value))
        else:
            stored = encode_key(key)
            yield stored, seal(stored, _encode_value(key, value))


def orphan_lists(trees: Trees) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows that are the work of `Writer.sweep`."""
    return trees.values.rows(b"", _ADDRESS.pack(_FIRST_ADDRESS))


class Writer:
    """Changes the pairs of one state, within one write transaction.

    In a damaged tree, LMDB may miss a key and change nothing, which no later check would notice. So the pages on the
    way to each key are verified first, and spans are listed from the verified trees.
    """

    def __init__(self, path: Path, transaction: Any, tables: Tables, before: Trees, *, keeps_apart: bool) -> None:
        """Begin. `before` has the same tables as of the last commit."""
        self._path = path
        self._transaction = transaction
        self._tables = tables
        self._before = before
        self._verified: set[int] = set()
        before.values.verify_paths([b"", b"\xff"], self._verified)
        with transaction.cursor(tables.values) as cursor:
            # Whether a row of a key may have an address.
            self.has_addresses = bool(cursor.last())
            # Orphans keep their rows until they are swept, so their addresses are not used again before.
            self._next_address = max(_FIRST_ADDRESS, int.from_bytes(cursor.key()) + 1)
        self._keeps_apart = keeps_apart or self.has_addresses
        self._orphans: defaultdict[int, bytearray] = defaultdict(bytearray)

    def put_all(self, pairs: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Store pairs. None removes the key; the last pair of a key wins."""
        # Sorted, so that adjacent keys use the same pages; `putmulti` loops in C.
        latest = dict(pairs)
        self._before.keys.verify_paths(sorted(map(encode_key, latest)), self._verified)
        removed = sorted(key for key, value in latest.items() if value is None)
        self._put_values({address: None for key in removed if (address := self._remove(encode_key(key)))})
        with self._transaction.cursor(self._tables.keys) as cursor:
            if self._keeps_apart:
                self._put_apart(cursor, _sealed_pairs(latest))
            else:
                cursor.putmulti(_sealed_pairs(latest))

    def _put_values(self, values: dict[bytes, bytes | None]) -> None:
        """Replace or remove values by their addresses."""
        addresses = sorted(values)
        self._before.values.verify_paths(addresses, self._verified)
        for address in addresses:
            if (sealed := values[address]) is None:
                self._transaction.delete(address, db=self._tables.values)
            else:
                self._transaction.put(address, sealed, db=self._tables.values)

    def _put_apart(self, cursor: Any, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Store pairs as if all keys were new, which needs no lookups. Then handle the keys that were not."""
        rows, values = [], {}
        for stored, sealed in pairs:
            if len(sealed) <= INLINE_BYTES_MAX + CRC_BYTES:
                rows.append((stored, sealed))
            else:
                address = _ADDRESS.pack(self._next_address)
                self._next_address += 1
                values[address] = sealed
                rows.append((stored, _reference(stored, address)))
        if cursor.putmulti(rows, overwrite=not self.has_addresses)[1] < len(rows):
            self._replace(rows, values)
        with self._transaction.cursor(self._tables.values) as appender:
            if appender.putmulti(values.items(), append=True)[1] < len(values):
                raise _damaged(self._path, min(values), "its table is out of order")
        self.has_addresses |= bool(values)

    def _replace(self, rows: list[tuple[bytes, bytes]], values: dict[bytes, bytes]) -> None:
        """Store the rows whose keys exist. A long value that replaces another one is taken from `values`."""
        transaction, tables = self._transaction, self._tables
        replaced: dict[bytes, bytes | None] = {}
        for stored, row in rows:
            if (old_row := transaction.get(stored, None, tables.keys)) == row:
                continue
            old_address = _address_in(stored, old_row)
            if old_address and (address := _address_in(stored, row)):
                replaced[old_address] = values.pop(address)
                continue
            transaction.put(stored, row, db=tables.keys)
            if old_address:
                replaced[old_address] = None
        self._put_values(replaced)

    def _remove(self, stored: bytes) -> bytes | None:
        """Remove the row of a key, and return the address of its value if that is apart."""
        if self.has_addresses:
            return _address_in(stored, self._transaction.pop(stored, db=self._tables.keys))
        self._transaction.delete(stored, db=self._tables.keys)
        return None

    def erase(self, span: Erasure, count: int) -> Erasure | None:
        """Erase the first keys of a span, and return its rest. This precedes `put_all`, and `finish` must follow."""
        keys, erased = [], []
        end = b"\2" if span.end is None else b"\1" + span.end
        for stored, row in islice(self._before.keys.rows(b"\1" + span.start, end), count + 1):
            keys.append(stored)
            if len(keys) > count or (span.covers is not None and not span.covers(stored[1:])):
                continue
            erased.append(stored)
            if span.dependent is not None:
                other = span.dependent(*read_pair(self._path, self._before, stored, row))
                if other is not None:
                    erased.append(encode_key(other))
        self._before.keys.verify_paths(sorted(erased), self._verified)
        for stored in erased:
            self._orphan(stored)
        return span._replace(start=keys[count][1:]) if len(keys) > count else None

    def _orphan(self, stored: bytes) -> None:
        if address := self._remove(stored):
            high, low = divmod(int.from_bytes(address), 1 << _LOW_BIT_COUNT)
            self._orphans[high] += _LOW.pack(low)

    def finish(self) -> None:
        """Store the lists of orphans."""
        for high, lows in sorted(self._orphans.items()):
            name = _ADDRESS.pack(high)
            self._transaction.put(name, seal(name, self._pop_list(name) + lows), db=self._tables.values)

    def _pop_list(self, name: bytes) -> bytes:
        self._before.values.verify_paths([name], self._verified)
        sealed = self._transaction.pop(name, db=self._tables.values)
        return b"" if sealed is None else unseal(self._path, name, sealed)

    def sweep(self) -> None:
        """Remove some orphans."""
        marks.hit("lmdb: orphans were swept")
        addresses: list[bytes] = []
        for name, sealed in orphan_lists(self._before):
            first, lows = int.from_bytes(name) << _LOW_BIT_COUNT, unseal(self._path, name, sealed)
            addresses += [name, *(_ADDRESS.pack(first + low) for (low,) in _LOW.iter_unpack(lows))]
            if len(addresses) >= SWEEP_COUNT:
                break
        self._put_values(dict.fromkeys(addresses))
