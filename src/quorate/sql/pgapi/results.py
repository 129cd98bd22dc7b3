"""The result of one statement, with psycopg's descriptions of its columns."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from types import SimpleNamespace
from typing import Any

import psycopg
from psycopg import pq

from quorate.sql.pgapi.session import unconnected
from quorate.sql.port.statements import PortStatement
from quorate.sql.typed.prepared import parse
from quorate.sql.typed.wire.values import WireColumn
from quorate.sqlbase.syntax.plain_statements import COMPILED_VERBS, plain_statements


@dataclass(slots=True)
class PgResult:
    """The rows that have not been fetched, and the number of all rows that were found or changed."""

    statement: str
    columns: tuple[WireColumn, ...]
    rows: Iterator[Any]
    count: int

    def tag(self) -> str | None:
        """Return PostgreSQL's report of the completion; None for an empty statement."""
        if (plain := next(iter(plain_statements(self.statement)), None)) is None:
            return None
        if plain.verb == "copy":
            return f"COPY {self.count}"
        if plain.verb in COMPILED_VERBS:
            return PortStatement(plain, "compiled", parse(plain.text)).tag(self.count).format(self.count)
        return PortStatement(plain, "other").tag(self.count)


@lru_cache(1024)
def described(columns: tuple[WireColumn, ...]) -> tuple[Any, list[psycopg.Column]]:
    """Return a `PGresult` without rows, which psycopg's row factories read, and the `description`."""
    result = unconnected().make_empty_result(pq.ExecStatus.TUPLES_OK if columns else pq.ExecStatus.COMMAND_OK)
    result.set_attributes([pq.PGresAttDesc(one.name.encode(), 0, 0, pq.Format.TEXT, *one.numbers) for one in columns])
    cursor: Any = SimpleNamespace(pgresult=result, _encoding="utf-8", adapters=psycopg.adapters)
    return result, [psycopg.Column(cursor, place) for place in range(len(columns))]
