"""What a connection remembers about the text of a statement."""

import re
import sqlite3

import apsw

Columns = tuple[tuple[str, str | None], ...]
"""The name and the declared type of each column of a result."""

_BLANK = r"(?:[ \t\n\r\f]+|--[^\n]*|/\*.*?(?:\*/|\Z))*+"
_ONLY_BLANK = re.compile(_BLANK, re.DOTALL)
_CHANGES_ROWS = re.compile(_BLANK + "(?:insert|update|delete|replace)", re.DOTALL | re.IGNORECASE)
_QUOTED_OR_END = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]?|--[^\n]*|/\*.*?(?:\*/|\Z)|;""", re.DOTALL)
_ALL_COLUMNS = re.compile(r"(?<![(/])\*(?!/)")


class Statement:
    """Holds one statement, without the comments after it."""

    __slots__ = ("changes_rows", "columns", "is_prepared", "is_readonly", "text")

    def __init__(self, engine: apsw.Connection, sql: str) -> None:
        check_text(engine, sql, sqlite3.ProgrammingError)
        self.text = _only_statement(sql) if ";" in sql else sql
        self.changes_rows = _CHANGES_ROWS.match(sql) is not None
        self.is_prepared = False
        self.is_readonly = False
        self.columns: Columns = ()

    def prepare(self, engine: apsw.Connection) -> None:
        """Ask SQLite about the statement without running it."""
        from apsw.ext import query_info

        found = query_info(engine, self.text)
        self.columns, self.is_readonly, self.is_prepared = found.description, found.is_readonly, True

    def columns_follow_schema(self) -> bool:
        """Return whether the statement may contain a `*` that stands for all columns of a table."""
        return bool(self.columns) and _ALL_COLUMNS.search(self.text) is not None


def check_text(engine: apsw.Connection, sql: str, null_error: type[Exception]) -> None:
    """Refuse a text that SQLite cannot take."""
    if not isinstance(sql, str):
        raise TypeError(f"the SQL must be str, not {type(sql).__name__}")
    if (len(sql) if sql.isascii() else len(sql.encode())) > engine.limit(apsw.SQLITE_LIMIT_SQL_LENGTH):
        raise sqlite3.DataError("query string is too large")
    if "\0" in sql:
        raise null_error("the query contains a null character")


def _only_statement(sql: str) -> str:
    # The body of a trigger contains semicolons, so SQLite decides which one ends the statement.
    for found in _QUOTED_OR_END.finditer(sql):
        if found[0] == ";" and apsw.complete(sql[: found.end()]):
            if not _ONLY_BLANK.fullmatch(sql, found.end()):
                raise sqlite3.ProgrammingError("You can only execute one statement at a time.")
            return sql[: found.end()]
    return sql
