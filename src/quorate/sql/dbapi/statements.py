"""What a connection remembers about the text of a statement."""

import re
from collections.abc import Iterator
from typing import Any, Protocol

import apsw

from quorate.base.common.sql_errors import DataError, ProgrammingError
from quorate.sqlbase.core import SQLITE, LexicalRules, lex, split_script

Columns = tuple[tuple[str, str | None], ...]
"""The name and the declared type of each column of a result."""

_ROW_VERBS = frozenset(["insert", "update", "delete", "replace"])
_CONTROL_VERBS = frozenset(["begin", "commit", "end", "rollback", "savepoint", "release"])
_NAMES_TABLE = re.compile(r"\b(?:from|in|pg_catalog)\b", re.IGNORECASE)
# All other pragmas are about the connection.
_CONTENT_PRAGMAS = re.compile(
    r"(?:table|index|foreign_key)_\w+|\w+_(?:check|count)(?<!max_page_count)|(?:user|schema)_version|application_id"
)
_ALL_COLUMNS = re.compile(r"(?<![(/])\*(?!/)")


class StatementWatch:
    """Is told when the statements of a connection run. This one does nothing."""

    def start(self, text: str) -> None:
        """Note that a statement begins, or continues to produce rows."""

    def stop(self) -> None:
        """Note that the application has control again."""


class Steps(Protocol):
    """Runs a write for which SQLite needs several statements."""

    # Whether it writes a part of a larger statement, which checks the foreign keys at its own end.
    postpones_keys: bool

    def __call__(self, text: str, parameters: Any, /) -> tuple[Any, int]:
        """Run the text and what belongs to it. Return the `CollectedRows`, and the number of changed rows."""


class Statement:
    """Holds one statement, without the comments after it."""

    __slots__ = (
        "changes_rows",
        "columns",
        "has_effects",
        "is_control",
        "is_prepared",
        "is_readonly",
        "kind",
        "planned_tables",
        "pragma",
        "reads_content",
        "shown",
        "steps",
        "text",
        "verb",
    )

    def __init__(self, engine: apsw.Connection, sql: str) -> None:
        check_text(engine, sql, ProgrammingError)
        self.text = _only_statement(sql) if ";" in sql[:-1] else sql
        # What the application has written, if `text` was compiled from that.
        self.shown = self.text
        words = words_of(sql)
        self.verb = next(words, "")
        self.changes_rows = self.verb in _ROW_VERBS and not sql.startswith("\ufeff")  # as in sqlite3
        self.is_control = self.verb in _CONTROL_VERBS
        self.pragma = ""
        if self.verb == "pragma":
            self.pragma = ["", *words][-1]
        # Whether its rows can depend on what the database contains, if it is a query.
        self.reads_content = bool(_CONTENT_PRAGMAS.fullmatch(self.pragma) if self.pragma else _NAMES_TABLE.search(sql))
        # For the driver of the connection, if it has one.
        self.kind: object = None
        # Whether the rows that it reads decide effects which no rollback takes back, such as those of `nextval`.
        self.has_effects = False
        # The tables whose statistics may decide its plan.
        self.planned_tables: frozenset[str] = frozenset()
        self.steps: Steps | None = None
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
        raise DataError("query string is too large")
    if "\0" in sql:
        raise null_error("the query contains a null character")


def words_of(sql: str, rules: LexicalRules = SQLITE) -> Iterator[str]:
    """Yield the keywords, names and dots at the start of a statement, in lower case and without quotes."""
    for kind, text, _, _ in lex(sql, rules):
        if kind == "word" or text == ".":
            yield text.lower()
        elif kind in ("name", "string"):
            yield text[1:-1].lower()
        else:
            return


def _only_statement(sql: str) -> str:
    first = next(split_script([sql], SQLITE))
    if any(lex(sql, SQLITE, len(first))):
        raise ProgrammingError("You can only execute one statement at a time.")
    return first
