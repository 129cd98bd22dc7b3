"""Begins the transactions of SQLAlchemy, and lets one that has read go on to write.

`sqlite3` begins a transaction only before INSERT, UPDATE and DELETE, so queries, savepoints and DDL run outside of it.
Here it begins before the first statement that can be part of one.

SQLite refuses the first write of a transaction if any other one has committed since its snapshot, and nearly every
session reads before it writes. So after such a refusal, the queries so far run again on the old snapshot, and then on
the newest one while this connection is the writer. If all results are equal, the transaction could as well have begun
on the newest snapshot, and it continues there. Only if a result has changed does the caller get the error.
"""

import hashlib
import re
import sqlite3
from collections.abc import Callable
from typing import Any, Final

import apsw

from quorate.sql import dbapi

LEVELS: Final = ("SERIALIZABLE", "IMMEDIATE", "READ COMMITTED", "READ UNCOMMITTED", "AUTOCOMMIT")
FOR_UPDATE: Final = " /* FOR UPDATE */"
TAKE_TURN: Final = "PRAGMA main.incremental_vacuum(1)"
"""Makes the connection the writer, and changes no row."""

_REPEATED_ROW_COUNT_MAX: Final = 100_000
_WORDS: Final = re.compile(r"(?:\s+|--[^\n]*|/\*.*?(?:\*/|\Z))*+(\w*)\s*(?:\w+\.)?(\w*)", re.DOTALL)
# SQLite refuses or ignores these inside a transaction.
_OUTSIDE: Final = frozenset(["BEGIN", "COMMIT", "END", "ROLLBACK", "VACUUM", "ATTACH", "DETACH", "PRAGMA"])
_PRAGMAS_INSIDE: Final = frozenset(["USER_VERSION", "APPLICATION_ID", "DEFER_FOREIGN_KEYS", "INCREMENTAL_VACUUM"])
_QUERIES: Final = frozenset(["SELECT", "VALUES", "EXPLAIN"])
_SAVEPOINTS: Final = re.compile(r"\s*+(?:SAVEPOINT|RELEASE|ROLLBACK\s++TO)\s", re.IGNORECASE)


class Transactions:
    """The isolation level of one connection, and the state of its transaction."""

    def __init__(self) -> None:
        self.level = "SERIALIZABLE"
        self._failure: sqlite3.Error | None = None  # why the transaction was lost; SQLAlchemy has yet to end it

    def set_level(self, connection: dbapi.Connection, level: str) -> None:
        """Choose how later transactions begin."""
        connection.isolation_level = None if level == "AUTOCOMMIT" else ""
        self.level = level

    def end(self, connection: dbapi.Connection, *, commits: bool) -> None:
        """Commit or roll back."""
        self._failure = connection._recorded = None
        if commits:
            connection.commit()
        else:
            connection.rollback()

    def run(self, cursor: dbapi.Cursor, statement: str, execute: Callable[[dbapi.Cursor], object]) -> None:
        """Call `execute`, which runs the statement, inside the transaction."""
        connection = cursor.connection
        if self._failure is not None:
            if _SAVEPOINTS.match(statement):
                return
            raise self._failure
        if connection.isolation_level is None:
            execute(cursor)
            return
        if not connection.in_transaction:
            self._begin(connection, statement)
        if FOR_UPDATE in statement:
            self._write(cursor, lambda cursor: cursor.execute(TAKE_TURN).fetchall())
        self._write(cursor, execute)

    def _begin(self, connection: dbapi.Connection, statement: str) -> None:
        words = _WORDS.match(statement)
        verb, second = (words[1].upper(), words[2].upper()) if words else ("", "")
        connection._recorded = None
        if verb in _OUTSIDE and not (verb == "PRAGMA" and second in _PRAGMAS_INSIDE):
            return
        if self.level == "READ COMMITTED" and FOR_UPDATE not in statement and _is_query(connection, verb, statement):
            return
        if self.level in ("IMMEDIATE", "READ COMMITTED") or FOR_UPDATE in statement:
            connection._run("BEGIN IMMEDIATE")
        else:
            connection._run("BEGIN")
            connection._recorded = []

    def _write(self, cursor: dbapi.Cursor, execute: Callable[[dbapi.Cursor], object]) -> None:
        connection = cursor.connection
        recorded = connection._recorded
        count = len(recorded or ())
        try:
            execute(cursor)
        except sqlite3.OperationalError as error:
            is_outdated = getattr(error, "sqlite_errorcode", 0) == apsw.SQLITE_BUSY_SNAPSHOT
            if not is_outdated or recorded is None or connection._recorded is None or not connection.in_transaction:
                raise
            connection._recorded = None
            if not self._renew(connection, recorded[:count], error):
                raise
            execute(cursor)
        if recorded is not None and not cursor._statement.is_readonly:
            connection._recorded = None

    def _renew(self, connection: dbapi.Connection, earlier: list[tuple[Any, Any]], error: sqlite3.Error) -> bool:
        """Move the transaction to the newest snapshot, as its writer. Return whether its queries agree there."""
        if not all(one.is_readonly and (one.columns or _SAVEPOINTS.match(one.text)) for one, _ in earlier):
            return False
        before = _digest(connection, [(one, values) for one, values in earlier if one.columns])
        if before is None:
            return False
        self._failure = error
        try:
            connection._run("ROLLBACK")
            connection._run("BEGIN IMMEDIATE")
            if _digest(connection, earlier) == before:
                self._failure = None
        finally:
            if self._failure is not None:
                connection.rollback()
        return self._failure is None


def _is_query(connection: dbapi.Connection, verb: str, statement: str) -> bool:
    return verb in _QUERIES or (verb == "WITH" and connection(statement).is_readonly)


def _digest(connection: dbapi.Connection, statements: list[tuple[Any, Any]]) -> bytes | None:
    """Return a hash of all results, or None if they are too long or a statement fails."""
    digest, row_count = hashlib.blake2b(), 0
    try:
        with connection._using() as engine:
            for statement, values in statements:
                digest.update(b";" * bool(statement.columns))
                for row in engine.execute(statement.text, values):
                    digest.update(repr(row).encode())
                    row_count += 1
                    if row_count > _REPEATED_ROW_COUNT_MAX:
                        return None
    except (sqlite3.Error, UnicodeDecodeError):
        return None
    return digest.digest()
