"""Runs the same statements on PostgreSQL and on a typed connection."""

import contextlib
import sqlite3

import psycopg
from psycopg.types.json import set_json_loads

import quorate.sql
import quorate.sync


@contextlib.contextmanager
def empty_pair(postgresql):
    """Yield a connection to an empty database of each system, ours first."""
    set_json_loads(bytes.decode, postgresql)
    postgresql.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as sql,
    ):
        yield sql, postgresql


def outcome(connection, text):
    """Return the rows with their types, or "error" and the code."""
    try:
        cursor = connection.execute(text)
        return repr(cursor.fetchall() if cursor.description else [])
    except (sqlite3.Error, psycopg.Error) as error:
        return f"error {getattr(error, 'sqlstate', None)}"


def differences(pair, script):
    """Return the lines with different outcomes. Exactly those that begin with `!` must fail in PostgreSQL."""
    found = []
    for line in map(str.strip, script.strip().splitlines()):
        ours, theirs = (outcome(one, line.removeprefix("!")) for one in pair)
        assert theirs.startswith("error") == line.startswith("!"), (line, theirs)
        if ours != theirs:
            found.append((line, ours, theirs))
    return found
