"""Tables and indexes as keys.

    sql:schema                          see `Schema`
    sql:notice, sql:journal: number     see `commits`
    sql:cursor: index                   the key at which its build or removal continues
    sql: table, primary key             the row, as MessagePack
    sql: index, values [, primary key]  the key of the row; the primary key is left out if the values must be unique

The key of an index entry that would be too long is cut, and ends with a digest. Entries that agree in their first
`ORDERED_BYTES_MAX` bytes are therefore adjacent, but in no order; readers sort them.

Each client has an empty SQLite database with the same schema. It describes the tables, and converts and checks rows.
"""

import hashlib
from collections.abc import Container, Iterable, Iterator
from functools import partial
from itertools import groupby
from typing import Any, Final, NamedTuple, TypeAlias

import apsw
from msgspec import msgpack

from quorate.base.common.range_messages import KEY_BYTES_MAX, Span
from quorate.base.common.range_values import encode_ordered
from quorate.base.common.sql_errors import IntegrityError, InternalError, unsupported
from quorate.sql.tables.work import Work
from quorate.sqlbase.core import quoted

Row: TypeAlias = tuple[Any, ...]

AFTER: Final = b"\xff"
"""Sorts after every encoded value."""
_DIGEST_BYTES: Final = 16
_CUT: Final = AFTER * 2
"""Follows a digest. No encoded value ends like this, so a key that was cut equals no complete one."""
ORDERED_BYTES_MAX: Final = KEY_BYTES_MAX - 1 - _DIGEST_BYTES - len(_CUT)
_ROWS: Final = msgpack.Decoder(tuple[Any, ...])


class Index(NamedTuple):
    """The primary key of a table, or another order of its rows."""

    name: str
    columns: list[int]
    is_unique: bool

    def key(self, values: Iterable[Any] = ()) -> bytes:
        """Return the prefix of the entries that begin with these values."""
        return b"sql:" + encode_ordered([self.name, *values])


class Table:
    """Reads and writes the rows of one table together with their index entries."""

    def __init__(self, model: apsw.Connection, name: str, incomplete: Container[str]) -> None:
        self.name, self._model, self.incomplete = name, model, incomplete
        query = 'SELECT name, type, pk, hidden, "notnull" OR pk FROM pragma_table_xinfo(?)'
        columns: list[Row] = list(model.execute(query, (name,)))
        self.names, declared, ranks, hidden, self.are_required = zip(*columns, strict=True)
        if any(hidden):
            raise unsupported("a generated column")
        if not any(ranks):
            raise unsupported("a table without PRIMARY KEY")
        is_strict = model.execute("SELECT strict FROM pragma_table_list(?)", (name,)).get
        self.affinities = [_affinity("" if is_strict and kind == "ANY" else kind) for kind in declared]
        self.primary = Index(name, [ranks.index(rank + 1) for rank in range(max(ranks))], is_unique=True)
        self.indexes = [self.primary]
        query = "SELECT name, \"unique\", partial FROM pragma_index_list(?) WHERE origin != 'pk'"
        for index, is_unique, is_partial in list(model.execute(query, (name,))):
            places = [place for (place,) in model.execute("SELECT cid FROM pragma_index_info(?)", (index,))]
            if is_partial or min(places) < 0:
                raise unsupported("a partial index" if is_partial else "an index on an expression")
            self.indexes.append(Index(index, list(dict.fromkeys(places)), is_unique))

    def checked(self, row: Row) -> Row:
        """Return a row as SQLite would store it. Enforce types, NOT NULL and CHECK."""
        if any(row[place] is None for place in self.primary.columns):
            raise unsupported(f"NULL or a generated value as the PRIMARY KEY of {self.name}")
        name, marks = quoted(self.name), ",".join("?" * len(row))
        script = f"DELETE FROM {name}; INSERT INTO {name} VALUES ({marks}); SELECT * FROM {name}"
        return self._model.execute(script, row).fetchall()[0]

    def key(self, index: Index, row: Row) -> bytes:
        """Return the key of a row in an index."""
        key = self._whole_key(index, row)
        if len(key) < KEY_BYTES_MAX or index is self.primary:
            return key
        return _shortened(key)

    def _whole_key(self, index: Index, row: Row) -> bytes:
        values = [row[place] for place in index.columns]
        if not index.is_unique or None in values:
            values += [row[place] for place in self.primary.columns]
        return index.key(values)

    def rows(self, work: Work, index: Index, values: list[bytes]) -> list[Row]:
        """Return the rows for the values of index entries."""
        stored = values if index is self.primary else [value for value in work.get(values) if value]
        if len(stored) < len(values):
            raise InternalError(f"the index {index.name} refers to a row that does not exist")
        return list(map(_ROWS.decode, stored))

    def scan(self, work: Work, index: Index, spans: list[Span], *, is_reverse: bool = False) -> Iterator[Row]:
        """Yield at least the rows whose keys in an index, before they were cut, are in some spans. Each comes once."""
        spans = _widened(spans)
        pages = (
            page for span in spans[:: -1 if is_reverse else 1] for page in work.pages(*span, is_reverse=is_reverse)
        )
        if index is self.primary:
            for page in pages:
                yield from map(_ROWS.decode, page.values())
            return
        pairs = (pair for page in pages for pair in zip(page, self.rows(work, index, [*page.values()]), strict=True))
        for start, run in groupby(pairs, lambda pair: pair[0][:ORDERED_BYTES_MAX]):
            rows = (row for _key, row in run)
            if len(start) < ORDERED_BYTES_MAX:
                yield next(rows)
            else:
                yield from sorted(rows, key=partial(self._whole_key, index), reverse=is_reverse)

    def find(self, work: Work, index: Index, keys: list[bytes]) -> list[Row]:
        """Return the rows that have these keys in a unique index."""
        keys = [key if len(key) < KEY_BYTES_MAX else _shortened(key) for key in keys]
        return self.rows(work, index, [value for value in work.get(keys) if value])

    def add(self, work: Work, row: Row, indexes: list[Index], *, is_replacing: bool = False) -> None:
        """Write a row to indexes, and enforce that they stay unique."""
        for index in indexes:
            key = self.key(index, row)
            for other in self.find(work, index, [key]) if index.is_unique else ():
                if not is_replacing:
                    raise self._duplicate(index)
                self.remove(work, other, self.indexes)
            is_row = index is self.primary
            work.put(key, msgpack.encode(row) if is_row else self.key(self.primary, row), is_row=is_row)

    def fill(self, work: Work, index: Index, stored: dict[bytes, bytes]) -> None:
        """Write stored rows to a new index, which may already have some of them."""
        entries = {self.key(index, _ROWS.decode(row)): key for key, row in stored.items()}
        present = zip(entries.values(), work.get(list(entries)), strict=True) if index.is_unique else ()
        if len(entries) < len(stored) or any(other not in (None, key) for key, other in present):
            raise self._duplicate(index)
        for entry, key in entries.items():
            work.put(entry, key)

    def _duplicate(self, index: Index) -> IntegrityError:
        names = ", ".join(f"{self.name}.{self.names[place]}" for place in index.columns)
        return IntegrityError(f"UNIQUE constraint failed: {names}")

    def remove(self, work: Work, row: Row, indexes: list[Index]) -> None:
        """Delete a row from indexes."""
        for index in indexes:
            key = self.key(index, row)
            # In an incomplete unique index, the entry may belong to a duplicate.
            if index.name not in self.incomplete or work.get([key]) == [self.key(self.primary, row)]:
                work.put(key, None, is_row=index is self.primary)

    def update(self, work: Work, old: Row, new: Row) -> None:
        """Replace a row, and those index entries that change."""
        changed = [one for one in self.indexes if self.key(one, old) != self.key(one, new)]
        indexes = self.indexes if self.primary in changed else [self.primary, *changed]
        self.remove(work, old, indexes)
        self.add(work, new, indexes)


def _shortened(key: bytes) -> bytes:
    return key[:ORDERED_BYTES_MAX] + hashlib.blake2b(key, digest_size=_DIGEST_BYTES).digest() + _CUT


def _widened(spans: list[Span]) -> list[Span]:
    """Return sorted spans that do not overlap, and that include the keys of these spans even if they were cut."""
    joined: list[Span] = []
    for start, end in sorted(span for span in spans if span[0] < span[1]):
        first = start[:ORDERED_BYTES_MAX]
        last = end if len(end) <= ORDERED_BYTES_MAX else end[:ORDERED_BYTES_MAX].ljust(KEY_BYTES_MAX, AFTER)
        if joined and first <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(joined[-1][1], last))
        else:
            joined.append((first, last))
    return joined


def _affinity(declared: str) -> str:
    """Return how a column converts the values that it is compared with; see sqlite.org/datatype3.html."""
    for affinity, words in (
        ("INTEGER", [b"INT"]),
        ("TEXT", [b"CHAR", b"CLOB", b"TEXT"]),
        ("BLOB", [b"BLOB"]),
        ("REAL", [b"REAL", b"FLOA", b"DOUB"]),
    ):
        if any(word in declared.encode().upper() for word in words):  # SQLite knows the case only of ASCII
            return affinity
    return "NUMERIC" if declared else "BLOB"


class Schema(NamedTuple):
    """The value of `SCHEMA_KEY`."""

    statements: list[str]
    # The indexes that are being built (True), and the indexes and tables whose keys are being removed (False).
    pending: dict[str, bool]

    @staticmethod
    def from_stored(stored: bytes | None) -> "Schema":
        """Decode a schema."""
        return msgpack.decode(stored, type=Schema) if stored else Schema([], {})

    def to_stored(self) -> bytes | None:
        """Encode the schema. An empty one has no key."""
        return msgpack.encode(self) if self.statements or self.pending else None

    def to_model(self) -> apsw.Connection:
        """Return an empty database with this schema."""
        model = apsw.Connection(":memory:")
        model.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)  # a stored statement must not reach the files of this client
        for statement in self.statements:
            model.execute(statement)
        return model


def tables_of(model: apsw.Connection, incomplete: Container[str] = ()) -> list[Table]:
    """Return the tables of a database. Raise NotSupportedError if one cannot be stored."""
    if list(model.execute("SELECT 1 FROM sqlite_temp_schema")):
        raise unsupported("a TEMP table")
    return [
        Table(model, name, incomplete)
        for (name,) in model.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")
    ]
