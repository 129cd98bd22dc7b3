"""Local indexes: each node indexes the versions that it stores, below ranges and replication.

    "b" field           the row at which the build continues; empty while the index is being dropped
    "i" field term row  nothing

Entries follow the rows of the table, so splits, merges, moves and recovery need not know about them. They only make
scans faster: while an index is incomplete, the node reads all rows instead.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from quorate.node.storage import Base, Table
from quorate.protocols.transactions import TERM_BYTES_MAX, encode_ordered, term_of

DATA: Final = b"d"
"""The first byte of the rows of `Versions`."""
_DATA_END: Final = DATA + b"\xff" * 9
_CURSOR, _ENTRY = b"b", b"i"
STEP_ROW_COUNT: Final = 200


class IndexedTable(Table):
    """A table with local indexes on some fields."""

    def __init__(self, base: Base, fields: Sequence[str]) -> None:
        super().__init__(base)
        self._fields = fields
        # Where the removal of a dropped index continues.
        self._erased: bytes | None = None
        self._cursors = {name[1:].decode(): cursor for name, cursor in self.scan(_CURSOR, _CURSOR + b"\xff")}
        for field in self._cursors:
            if field not in fields:
                self._set_cursor(field, b"")
        for field in fields:
            self._set_cursor(field, self._cursors.get(field, DATA))

    def _set_cursor(self, field: str, cursor: bytes | None) -> None:
        self.put(_CURSOR + field.encode(), cursor)
        if cursor is None:
            del self._cursors[field]
        else:
            self._cursors[field] = cursor

    def put(self, key: bytes, value: bytes | None) -> None:
        """Set or remove a row, and its entries."""
        if self._fields and key[:1] == DATA:
            old = self.get(key)
            for field in self._fields:
                if self._cursors[field]:
                    self._put_entry(field, key, old, None)
                    self._put_entry(field, key, value, b"")
        Table.put(self, key, value)

    def _put_entry(self, field: str, name: bytes, row: bytes | None, entry: bytes | None) -> None:
        if row and (term := term_of(row[8:], field)):
            Table.put(self, _prefix(field, term) + name, entry)

    def entry_prefix(self, field: str, term: bytes) -> bytes | None:
        """Return the prefix of the entries for a term; None if the field has no complete index."""
        return _prefix(field, term) if self._cursors.get(field) == _DATA_END else None

    def maybe_build(self) -> bool:
        """Build or drop a small part of an index; return whether there was such work."""
        field = next((field for field, cursor in self._cursors.items() if cursor != _DATA_END), None)
        if field is None:
            return False
        if self._cursors[field]:
            rows = list(islice(self.scan(self._cursors[field], _DATA_END), STEP_ROW_COUNT))
            for name, row in rows:
                self._put_entry(field, name, row, b"")
            self._set_cursor(field, rows[-1][0] + b"\0" if rows else _DATA_END)
        else:
            self._erased = self.erase(self._erased or _prefix(field, b""), _prefix(field, b"\xff"), STEP_ROW_COUNT)
            if self._erased is None:
                self._set_cursor(field, DATA if field in self._fields else None)
        return True


def _prefix(field: str, term: bytes) -> bytes:
    return _ENTRY + encode_ordered([field]) + term[:TERM_BYTES_MAX]
