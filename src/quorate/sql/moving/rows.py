"""Rows as lines in the text format of COPY. Both sides print the same lines, so their digests verify a copy."""

import hashlib
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from quorate.base.common.sql_errors import DatabaseError
from quorate.sql.typed.schema.columns import typed_column
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, listed
from quorate.sqlbase.values import DYNAMIC, FORMS, Converter, converter

_CHUNK_BYTES: Final = 1 << 18
_NULL: Final = "\\N"
_ESCAPES: Final = dict(zip("\\\b\f\n\r\t\v", (r"\\", r"\b", r"\f", r"\n", r"\r", r"\t", r"\v"), strict=True))
_UNESCAPES: Final = {escape: character for character, escape in _ESCAPES.items()}
_SPECIAL: Final = re.compile(r"[\\\x08-\r]")
_ESCAPE: Final = re.compile(r"\\.")


def _timestamp(text: str) -> str:
    text = text.removesuffix("+00")
    return text.ljust(26, "0") if "." in text else text


# What PostgreSQL has printed needs no checks, and is often the form already.
_QUICK_READERS: Final[dict[str, Converter]] = {
    **dict.fromkeys(("text", "bpchar", "numeric", "date", "interval", "json", "jsonb", "tsvector"), str),
    **dict.fromkeys(("int2", "int4", "int8"), int),
    **dict.fromkeys(("timestamp", "timestamptz"), _timestamp),
    "float8": float,
}


class RowDigest(NamedTuple):
    """The number of some lines and the sum of their hashes, which does not depend on their order."""

    row_count: int = 0
    total: int = 0

    def plus(self, lines: Sequence[bytes]) -> "RowDigest":
        """Add lines."""
        added = sum([int.from_bytes(hashlib.blake2b(line, digest_size=16).digest()) for line in lines])
        return RowDigest(self.row_count + len(lines), self.total + added)

    def verify(self, table: str, found: "RowDigest") -> None:
        """Raise an error unless the target has the same rows."""
        if found != self:
            counts = f"{self.row_count:,} rows were sent, and {found.row_count:,} are there"
            raise DatabaseError(
                f"the copy of {table} differs from the source ({counts}); compare the types of its columns"
            )


def chunks(lines: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Yield lists of a bounded size."""
    chunk, size_bytes = [], 0
    for line in lines:
        chunk.append(line)
        size_bytes += len(line)
        if size_bytes >= _CHUNK_BYTES:
            yield chunk
            chunk, size_bytes = [], 0
    if chunk:
        yield chunk


def their_value(theirs: ColumnDefinition, ours: ColumnDefinition) -> str:
    """Return the SQL with which PostgreSQL prints a column as we do. SQLite stores minus zero as zero."""
    value = quoted(theirs.name) + f"::{ours.type}" * (theirs.type != ours.type)
    return value + " + '0'" * (ours.type.name in {"float4", "float8"})


def _printer(column: ColumnDefinition) -> Converter:
    show = FORMS[column.type.name].show
    if column.is_typed or not (convert := converter(DYNAMIC, column.type._replace(modifiers=()), "implicit")):
        return show
    return lambda value: show(convert(value))


def _read_column(read: Converter, fields: Sequence[str]) -> Iterable[Any]:
    if "\\" not in "".join(fields):
        return map(read, fields)
    return [None if one == _NULL else read(_ESCAPE.sub(lambda match: _UNESCAPES[match[0]], one)) for one in fields]


class RowCodec:
    """Some columns of one of our tables. Its statements are those of SQLite, so that no row needs the compiler."""

    def __init__(self, table: str, columns: Sequence[ColumnDefinition]) -> None:
        forms = {quoted(one.name): typed_column(one).form for one in columns}
        written = ", ".join(form.write.format("?") if form else "?" for form in forms.values())
        read = ", ".join(form.read.format(name) if form else name for name, form in forms.items())
        self.target = f"{quoted(table)} {listed(one.name for one in columns)}"
        self.insert = f"INSERT OR ABORT INTO {self.target} VALUES ({written})"
        self.select = f"SELECT {read} FROM {quoted(table)}"
        self._readers = [_QUICK_READERS.get(one.type.name) or FORMS[one.type.name].parse for one in columns]
        self._printers = list(map(_printer, columns))

    def rows(self, lines: list[bytes]) -> Iterator[tuple[Any, ...]]:
        """Return the parameters of `insert`."""
        fields, step = b"".join(lines).decode()[:-1].replace("\n", "\t").split("\t"), len(self._readers)
        return zip(*(_read_column(read, fields[at::step]) for at, read in enumerate(self._readers)), strict=True)

    def line(self, row: Sequence[Any]) -> bytes:
        """Return the line for a row of `select`."""
        fields = [one if one is None else show(one) for show, one in zip(self._printers, row, strict=True)]
        if _SPECIAL.search("".join(filter(None, fields))):
            fields = [one and _SPECIAL.sub(lambda match: _ESCAPES[match[0]], one) for one in fields]
        return ("\t".join([_NULL if one is None else one for one in fields]) + "\n").encode()
