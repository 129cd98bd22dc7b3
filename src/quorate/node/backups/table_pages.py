"""Counts the rows of one table that differ between two versions of a database, from their pages.

So it covers every way of writing, including triggers and changes of the schema, and costs the writers nothing. Source:
sections 1.3, 1.6, 1.7, 2.1 and 2.6 of SQLite's "Database File Format".
"""

import struct
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from xxhash import xxh3_128_digest

from quorate.node.backups.scratch import DiskMap
from quorate.sqlbase.core import BLOCK_BYTES, FANOUT, HEADER_BYTES, Head, Tokens, block_count, find_block, find_tag
from quorate.sqlbase.core.btrees import INNER, TABLE_INNER, TABLE_LEAF, local_bytes, varint

_FIXED_BYTES: Final = (0, 1, 2, 3, 4, 6, 8, 8, 0, 0, 0, 0)
_ENCODINGS: Final = {2: "utf-16-le", 3: "utf-16-be"}
_MEMORY_PAGE_COUNT_MAX: Final = 1_000


class _Cell(NamedTuple):
    # None in a table without rowids.
    rowid: int | None
    record: bytes
    overflow_pages: list[int]


class _Definition(NamedTuple):
    root: int = 0
    text: str = ""


class StoredFile:
    """One version of a database. `stored` returns its blocks by name. Methods raise LookupError if one is missing."""

    def __init__(self, head: Head, stored: Callable[[bytes], bytes | None]) -> None:
        self.head, self._stored = head, stored
        size = int.from_bytes(head.header[16:18])
        self.page_bytes = 65_536 if size == 1 else size or BLOCK_BYTES

    def _page(self, number: int) -> bytes:
        first, offset = divmod((number - 1) * self.page_bytes, BLOCK_BYTES)
        blocks = [find_block(self.head, first + one, self._stored) for one in range(block_count(self.page_bytes))]
        if None in blocks:
            raise LookupError(f"page {number} is missing")
        return b"".join(filter(None, blocks))[offset : offset + self.page_bytes]

    def changed_pages(self, old: "StoredFile") -> set[int]:
        """Return the pages that may differ from those of a version with the same page size."""

        def differs(level: int, number: int) -> bool:
            return len({find_tag(one.head, level, number, self._stored) for one in (self, old)}) > 1

        blocks, size = {*self.head.recent, *old.head.recent}, self.page_bytes
        if self.head.roots != old.head.roots:
            runs = range(block_count(max(self.head.size_bytes, old.head.size_bytes)) // FANOUT + 1)
            blocks.update(run * FANOUT + place for run in runs if differs(1, run) for place in range(FANOUT))
        offsets = (block * BLOCK_BYTES for block in blocks if differs(0, block))
        return {1 + at // size for offset in offsets for at in range(offset, offset + BLOCK_BYTES, size)}

    def node(self, number: int) -> tuple[list[int], Iterator[_Cell]]:
        """Return the children and the rows of a page of a tree."""
        page, start = self._page(number), HEADER_BYTES * (number == 1)
        kind, count = struct.unpack_from(">BxxH", page, start)
        is_inner = kind in INNER
        places = struct.unpack_from(f">{count}H", page, start + 8 + 4 * is_inner)
        children = [int.from_bytes(page[at : at + 4]) for at in (*places, start + 8) if is_inner]
        return children, (self._cell(page, at + 4 * is_inner, kind) for at in places if kind != TABLE_INNER)

    def _cell(self, page: bytes, at: int, kind: int) -> _Cell:
        size, at = varint(page, at)
        rowid, at = varint(page, at) if kind == TABLE_LEAF else (None, at)
        usable = self.page_bytes - self.head.header[20]
        end = at + local_bytes(size, usable, kind)
        if end == at + size:
            return _Cell(rowid, page[at:end], [])
        record, link, chain = bytearray(page[at:end]), page[end : end + 4], []
        while len(record) < min(size, self.head.size_bytes):
            chain.append(int.from_bytes(link[:4]))
            record += (link := self._page(chain[-1]))[4:usable]
        return _Cell(rowid, bytes(record[:size]), chain)

    def definition(self, table: str) -> _Definition:
        """Return the entry of a table in the schema; an empty one if there is none."""
        encoding = _ENCODINGS.get(int.from_bytes(self.head.header[56:60]), "utf-8")
        for number in _walk(1 if self.head.size_bytes else 0, lambda number: self.node(number)[0]):
            for cell in self.node(number)[1]:
                kind, name, _, root, text = (value for _type, value in _fields(cell.record))
                if (kind.decode(encoding), name.decode(encoding).lower()) == ("table", table.lower()):
                    return _Definition(int.from_bytes(root), text.decode(encoding, "replace"))
        return _Definition()


class TableHistory:
    """Follows one table through the versions of its database. It reads the table once, and then the changed pages."""

    def __init__(self, table: str, file: StoredFile) -> None:
        self._table, self._file, self._definition = table, file, file.definition(table)
        # The children of each page of the tree, and for each overflow page the page of its row.
        self._tree: dict[int, list[int]] = {}
        self._owners: dict[int, int] = {}
        self._read_tree(set())
        for _row in self._rows(file, self._definition, self._tree):
            pass

    def advance(self, file: StoredFile) -> str:
        """Describe what the next version has done to the table; empty if nothing."""
        old, before, old_tree = self._file, self._definition, self._tree
        self._file = file
        after = self._definition = before if file.head.schema == old.head.schema else file.definition(self._table)
        changed = file.changed_pages(old) if old_tree and file.page_bytes == old.page_bytes else set(old_tree)
        # An update that keeps the length of a row may write only its overflow pages.
        changed |= {self._owners.pop(one) for one in changed if one in self._owners}
        gone = come = changed = {one for one in changed if one in old_tree}
        if before.root != after.root or any(old_tree[one] or one == before.root for one in changed):
            self._read_tree(changed)
            gone = changed | (old_tree.keys() - self._tree.keys())
            come = (changed & self._tree.keys()) | (self._tree.keys() - old_tree.keys())
        rows = DiskMap() if len(gone) > _MEMORY_PAGE_COUNT_MAX else dict[bytes, bytes]()
        rows.update(self._rows(old, before, gone))
        counts = Counter(deleted=len(rows), updated=0, inserted=0)
        for key, digest in self._rows(file, after, come):
            if (earlier := rows.get(key)) is None:
                counts["inserted"] += 1
            else:
                counts["deleted"] -= 1
                counts["updated"] += earlier != digest
        verb = "created" if not before.text else "altered" if after.text else "dropped"
        facts = [f"{count:,} row{'s' * (count > 1)} {kind}" for kind, count in counts.items() if count]
        return ", ".join([f"table {verb}"] * (before.text != after.text) + facts)

    def _read_tree(self, changed: set[int]) -> None:
        known, node = self._tree, self._file.node
        self._tree = _walk(self._definition.root, lambda n: known[n] if n in known and n not in changed else node(n)[0])

    def _rows(self, file: StoredFile, definition: _Definition, pages: Iterable[int]) -> Iterator[tuple[bytes, bytes]]:
        """Yield the identity and the digest of each row, and note its overflow pages."""
        # Without rowids, a record begins with the primary key.
        key_count = _key_column_count(definition.text)
        for number in sorted(pages):
            for rowid, record, overflow_pages in file.node(number)[1]:
                self._owners.update(dict.fromkeys(overflow_pages, number))
                key = repr(_fields(record)[:key_count]).encode() if rowid is None else rowid.to_bytes(8, signed=True)
                yield key, xxh3_128_digest(record)


def _key_column_count(definition: str) -> int:
    tokens = Tokens(definition)
    lists = (tokens.items(opening) for opening in tokens.closing if tokens.has(opening - 2, "primary key"))
    return next(map(len, lists), 1)


def _walk(root: int, children: Callable[[int], list[int]]) -> dict[int, list[int]]:
    tree, waiting = dict[int, list[int]](), [root] if root else []
    while waiting:
        if (number := waiting.pop()) not in tree:  # a client can store any bytes, and so a cycle
            tree[number] = children(number)
            waiting += tree[number]
    return tree


def _fields(record: bytes) -> list[tuple[int, bytes]]:
    """Return the serial type and the bytes of each value."""
    header_bytes, at = varint(record, 0)
    start, fields = header_bytes, []
    while at < header_bytes:
        kind, at = varint(record, at)
        end = start + (_FIXED_BYTES[kind] if kind < 12 else (kind - 12) // 2)
        fields.append((kind, record[start:end]))
        start = end
    return fields
