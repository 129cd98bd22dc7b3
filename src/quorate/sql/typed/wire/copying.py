"""COPY between a typed connection and a stream of bytes.

Incoming rows are checked, and wait in a temporary file. At their end, one INSERT reads that file. So COPY is one
statement for foreign keys and triggers, as in PostgreSQL, and a slow sender holds no lock.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext
from dataclasses import replace
from typing import Final

from quorate.sql.databases.connection import Database
from quorate.sql.typed.prepared import parse
from quorate.sql.typed.transaction_commands import refuse_if_aborted
from quorate.sql.typed.wire.copied_rows import CopiedRows
from quorate.sql.typed.wire.copy_formats import CopyFields
from quorate.sql.typed.wire.copy_statements import CopyStatement, parse_copy
from quorate.sql.typed.wire.statements import NO_PARAMETERS, describe, run_stored
from quorate.sql.typed.wire.values import WireColumn, row_reader, row_writer
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.plain_statements import plain_statements
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import form_of, sql_error

_AS_FORMS: Final = ("bool", "int2", "int4", "int8", "float4", "float8", "bytea", "text")
"""The INSERT takes the values of other types as text."""


class _Copy:
    def __init__(self, statement: CopyStatement, columns: Sequence[WireColumn]) -> None:
        self.columns = columns
        self.is_binary = statement.option("format") == "binary"
        # The rows so far.
        self.count = 0
        self._statement = statement
        self._format = statement.format_for([one.name for one in columns])


class CopyOut(_Copy):
    """Yields the data of COPY TO, in one piece for each row."""

    def __init__(self, connection: Database, statement: CopyStatement, query: str) -> None:
        super().__init__(statement, describe(connection, parse(query)).columns)
        if not self.columns:
            raise unsupported("COPY of a statement without columns", "add RETURNING")
        self._rows, columns, _ = run_stored(connection, query, NO_PARAMETERS)
        self._fields = row_writer(columns, [self.is_binary] * len(columns), connection._typed._settings.time_zone)

    def __iter__(self) -> Iterator[bytes]:
        if self._statement.option("header"):
            names = [one.name for one in self.columns]
            unforced = replace(self._statement, options=self._statement.options | {"force_quote": []})
            yield unforced.format_for(names).written([name.encode() for name in names])
        opening = self._format.opening  # clients expect it in one piece with the first row
        for row in self._rows:
            self.count += 1
            yield opening + self._format.written(self._fields(row))
            opening = b""
        if self._format.closing:
            yield opening + self._format.closing


class CopyIn(_Copy):
    """Takes the data of COPY FROM. The database does not change before `finish`."""

    def __init__(self, connection: Database, statement: CopyStatement, query: str) -> None:
        connection._typed._settings.require_writable("COPY FROM")
        super().__init__(statement, describe(connection, parse(query)).columns)
        self._connection = connection
        self._forms = row_reader(
            self.columns, [self.is_binary] * len(self.columns), connection._typed._settings.time_zone
        )
        names = [one.type.name for one in self.columns]
        self._as_texts = [(place, form_of(name).show) for place, name in enumerate(names) if name not in _AS_FORMS]
        self._line_number = 1
        self._file = CopiedRows()

    def write(self, data: bytes, *, is_last: bool = False) -> None:
        """Take a piece of any size. After an error, call `abort`."""
        try:
            for fields in self._format.read(data, is_last=is_last):
                if self._line_number == 1 and self._statement.option("header"):
                    self._check_header(fields)
                else:
                    self._add(fields)
                self._line_number += 1
        except sqlite3.Error as error:
            error.add_note(f"COPY {self._statement.table}, line {self._line_number}")
            raise

    def _check_header(self, fields: CopyFields) -> None:
        names = [one.name for one in self.columns]
        if self._statement.option("header").lower() == "match" and fields != [name.encode() for name in names]:
            raise sql_error("22P04", f"the header line must have the names {', '.join(names)}")

    def _add(self, fields: CopyFields) -> None:
        if len(fields) > len(self.columns):
            raise sql_error("22P04", "extra data after last expected column")
        if len(fields) < len(self.columns):
            raise sql_error("22P04", f'missing data for column "{self.columns[len(fields)].name}"')
        values = self._forms(fields)
        for place, show in self._as_texts:
            if values[place] is not None:
                values[place] = str(show(values[place]))
        self._file.append(values)
        self.count += 1

    def abort(self) -> None:
        """Forget the rows."""
        self._file.close()

    def finish(self) -> int:
        """Insert all rows or none, and return their number."""
        connection = self._connection
        typed = connection._typed
        with closing(self._file), connection._using():
            self.write(b"", is_last=True)
            connection._before_driven(is_write=True, is_rows=True)
            with nullcontext() if typed.driver.tx else typed._as_one(typed.driver.level):
                offsets = typed.driver.companion.copied_rows.extend(self._file)
                self.count = int(typed.execute(self._insert(), offsets).changed_count)
        return self.count

    def _insert(self) -> str:
        names = ", ".join(quoted(one.name) for one in self.columns)
        values = ", ".join(f"quorate_copied(start, {place})" for place in range(1, len(self.columns) + 1))
        following = "CAST(quorate_copied(start, 0) AS int8)"
        return (
            f"INSERT INTO {self._statement.target} ({names}) OVERRIDING SYSTEM VALUE "
            "WITH RECURSIVE quorate_rows (start) AS (SELECT CAST($1 AS int8) WHERE $1 < $2 "
            f"UNION ALL SELECT {following} FROM quorate_rows WHERE {following} < $2) "
            f"SELECT {values} FROM quorate_rows"
        )


def _query_of_table(connection: Database, statement: CopyStatement) -> str:
    with connection._using():
        table = connection._typed.with_schema(lambda schema: schema.relation(folded(statement.table)))
    if table is None:
        raise sql_error("42P01", f'relation "{statement.table}" does not exist')
    generated = {name for name, column in table.columns.items() if column.is_generated}
    if generated.intersection(map(folded, statement.column_names)):
        raise sql_error("42P10", "generated columns cannot be used in COPY")
    names = statement.column_names or [column.name for column in table.columns.values() if not column.is_generated]
    return f"SELECT {', '.join(map(quoted, names))} FROM {statement.target}"


def start_copy(connection: Database, text: str) -> CopyIn | CopyOut:
    """Begin a COPY. After an error here or later, the caller aborts the transaction."""
    statements = plain_statements(text)
    if len(statements) != 1:
        raise sql_error("42601", "COPY must be the only statement")
    refuse_if_aborted(connection, statements[0])
    with connection._using():
        statement = parse_copy(connection._typed.with_short_names(statements[0].text))
    kind = CopyIn if statement.is_input else CopyOut
    return kind(connection, statement, statement.query or _query_of_table(connection, statement))
