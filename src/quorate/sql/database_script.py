"""Runs a script on a database, with the reports of `Script`."""

import sqlite3
from collections.abc import Callable
from typing import Any, cast

from quorate.base.common.sql_errors import CommitUnknown, DatabaseError, ProgrammingError
from quorate.sql import dbapi
from quorate.sql.script import Script
from quorate.sqlbase.core import lex


def reported(error: sqlite3.Error) -> DatabaseError:
    """Return the error as one of Quorate, whose exit status says whether the commit may have happened."""
    return error if isinstance(error, DatabaseError) else DatabaseError(str(error))


class Shell:
    """Runs statements and shows their rows. SQLite computes rows while they are read, so both can fail."""

    def __init__(self, connection: dbapi.Connection, show: Callable[[dbapi.Cursor], None]) -> None:
        self._connection, self._show = connection, show
        self._rules = connection._lexical_rules

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._connection.in_transaction

    def execute(self, statement: str) -> None:
        """Run one statement."""
        changed_count, commits = self._connection.total_changes, not self.in_transaction
        try:
            self._show(self._connection.execute(statement))
        except sqlite3.Error as cause:
            if commits and isinstance(cause, sqlite3.IntegrityError) and self._connection.total_changes > changed_count:
                # With FAIL, SQLite keeps the earlier rows. It also counts the rows of triggers that it has undone.
                raise CommitUnknown(str(cause)) from cause
            raise reported(cause) from cause.__cause__

    def commit(self) -> None:
        """Commit the open transaction, if there is one."""
        if self.in_transaction:
            self.execute("COMMIT")


class DatabaseScript(Script):
    """Runs any statement of SQLite, also those that tables in ranges refuse or skip."""

    def __init__(self, shell: Shell, name: str, batch_count: int = 0) -> None:
        super().__init__(cast("Any", shell), name, batch_count)
        self._rules = shell._rules

    def _words_of(self, text: str) -> list[str]:
        if "\0" in text:
            raise ProgrammingError(
                "the statement has a zero byte; use UTF-8 for a script, and --import for an SQLite file"
            )
        first = next(token.text for token in lex(text, self._rules) if token.text != ";")
        if first == ".":
            raise ProgrammingError("commands that begin with a dot belong to the program sqlite3; give only SQL")
        return [first.upper()]
