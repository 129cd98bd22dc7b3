"""Reads and copies rows in the database of a search. That is done in SQL, so it is the same for each framework."""

import contextlib
import itertools
import uuid
from collections.abc import Collection, Mapping
from typing import Final, TypeAlias

from quorate.races.finder.schema import Column, Query, Table, read_tables
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import literal

# The text of each column, and the "ctid".
Row: TypeAlias = dict[str, str | None]

_ROW_COUNT_MAX: Final = 20
# A text of this length may be a token. That keeps its beginning, by which some libraries look it up.
_TOKEN_LENGTH_MIN: Final = 16
_TAIL_LENGTH: Final = 6
# One for each copy of this process.
numbers: Final = itertools.count(1)


class Database:
    """See the module."""

    def __init__(self, query: Query) -> None:
        self._query = query
        self.tables = read_tables(query)

    def rows(self, table: Table, condition: str) -> list[Row]:
        """Return the first few rows for which a condition holds."""
        names = ["ctid", *(column.name for column in table.columns)]
        texts = ", ".join(f"{quoted(name)}::text" for name in names)
        rows = self._query(
            f"SELECT {texts} FROM {table.sql} t WHERE {condition} ORDER BY t.ctid LIMIT {_ROW_COUNT_MAX}"
        )
        return [dict(zip(names, row, strict=True)) for row in rows]

    def rows_with(self, table: Table, values: Mapping[str, str | None]) -> list[Row]:
        """Return the first few rows with some values."""
        tests = [f"{quoted(name)}::text = {literal(value)}" for name, value in values.items()]
        return self.rows(table, " AND ".join(tests) or "true")

    def copy(
        self, table: Table, row: Row, changes: Mapping[str, str | None], number: int, unique: Collection[Column] = ()
    ) -> Row:
        """Insert a row like another one. It gets `fresh` values in its unique columns, and in those of `unique`."""
        terms = {}
        for column in [column for column in table.columns if not column.is_generated]:
            name, old = quoted(column.name), row[column.name]
            if column.name in changes:
                terms[name] = f"{literal(changes[column.name])}::{column.type}"
            elif not old or column.parent_table or not (column.unique_count == 1 or column in unique):
                terms[name] = name
            elif column.category == "N":  # a fixture may have chosen an id that the sequence has not reached
                drawn = f"nextval(pg_get_serial_sequence({literal(table.sql)}, {literal(column.name)}))"
                terms[name] = f"greatest({drawn}, (SELECT max({name}) + 1 FROM {table.sql}))"
            else:
                is_text = column.category == "S" or column.type == "uuid"
                terms[name] = f"{literal(fresh(old, number))}::{column.type}" if is_text else name
        [(place,)] = self._query(
            f"INSERT INTO {table.sql} ({', '.join(terms)}) OVERRIDING SYSTEM VALUE SELECT {', '.join(terms.values())} "
            f"FROM {table.sql} WHERE ctid = {literal(row['ctid'])} RETURNING ctid::text"
        )
        return self.rows(table, f"ctid = {literal(place)}")[0]


def fresh(value: str, number: int) -> str:
    """Return another text of the same form. A cast to the type of its column cuts it if it is too long."""
    with contextlib.suppress(ValueError):
        other = uuid.uuid5(uuid.UUID(value), str(number))
        return str(other) if "-" in value else other.hex
    if len(value) >= _TOKEN_LENGTH_MIN and "@" not in value:
        return f"{value[:-_TAIL_LENGTH]}{number:0{_TAIL_LENGTH}x}"
    return f"r{number}{value}"
