"""Begins the transactions of SQLAlchemy.

`sqlite3` begins a transaction only before INSERT, UPDATE and DELETE, so queries, savepoints and DDL run outside of it.
Here it begins before the first statement that can be part of one.
"""

from typing import Final

from quorate.sql._frameworks import needs_transaction
from quorate.sql.databases import Database
from quorate.sql.dbapi.statements import words_of

LEVELS: Final = ("SERIALIZABLE", "IMMEDIATE", "READ COMMITTED", "READ UNCOMMITTED", "AUTOCOMMIT")
FOR_UPDATE: Final = " /* FOR UPDATE */"

_QUERIES: Final = frozenset(["SELECT", "VALUES", "EXPLAIN"])


def prepare_for(connection: Database, statement: str, level: str) -> None:
    """Begin a transaction if the statement needs one, and make it the writer before a query with FOR UPDATE."""
    # As with `sqlite3`, None means AUTOCOMMIT, or that an event handler sends BEGIN.
    if connection.isolation_level is not None and not connection.in_transaction:
        _begin(connection, statement, level)
    elif FOR_UPDATE in statement and connection.in_transaction:
        connection._expect_write(is_certain=True)
        connection.execute("PRAGMA main.incremental_vacuum(1)").fetchall()  # a write that changes no row


def _begin(connection: Database, statement: str, level: str) -> None:
    if not needs_transaction(statement):
        return
    verb = next(words_of(statement), "").upper()
    if level == "IMMEDIATE" or FOR_UPDATE in statement:
        connection._begin_for_caller("BEGIN IMMEDIATE")
    elif level != "READ COMMITTED":
        connection._begin_for_caller("BEGIN")
    elif verb not in _QUERIES and not (verb == "WITH" and connection(statement).is_readonly):
        connection._begin_for_caller("BEGIN IMMEDIATE")
