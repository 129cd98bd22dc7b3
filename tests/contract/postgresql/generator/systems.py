"""Runs a script on an empty database of PostgreSQL or Quorate, and records each answer."""

import contextlib
import sqlite3
import sys
from datetime import UTC, datetime
from decimal import Context, Decimal
from typing import NamedTuple
from unittest.mock import patch

import psycopg
from psycopg.types.json import set_json_loads

import quorate.sql
import quorate.sync
from quorate.sql.typed import compiler
from tests.contract.postgresql.generator.fragments import is_ordered, text_of
from tests.contract.postgresql.generator.scripts import Role, Step

NOT_SUPPORTED = "0A000"
# The release f88801c7 accepts `::` and PostgreSQL's operators only in a text of this class.
_Text = getattr(sys.modules.get("quorate.sqlbase.syntax.reader"), "Generated", str)


class Answer(NamedTuple):
    names: tuple = ()
    rows: tuple = ()
    count: int | None = None
    sqlstate: str = ""
    message: str = ""

    @property
    def error(self):
        """Return the class of the error. If rows violate several constraints, the plan decides which one is reported."""
        return self.sqlstate[:2]

    def __str__(self):
        if self.sqlstate:
            return f"error {self.sqlstate}: {self.message}"
        parts = ["done"]
        if self.count is not None:
            parts = [f"count {self.count}"]
        if self.names:
            parts += [f"columns ({', '.join(self.names)})", f"rows [{', '.join(self.rows)}]"]
        return ", ".join(parts)


def bound(step, placeholder="?"):
    """Return the text of a step and its parameters."""
    if step.role is not Role.STATEMENT:
        return text_of(step.sql), []
    values = []

    def write(parameter):
        values.append(parameter.value)
        return placeholder.format(len(values))

    return text_of(step.sql, write), values


def _shown(value):
    if isinstance(value, Decimal):
        return f"decimal {value.normalize(Context(prec=200)):f}"
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC).isoformat()
    return repr(value)


def _answer(cursor, step):
    names = tuple(column[0] for column in cursor.description or ())
    rows = [f"({', '.join(map(_shown, row))})" for row in cursor.fetchall()] if names else []
    if not is_ordered(step.sql):
        rows.sort()
    if step.role is not Role.STATEMENT:
        return Answer(names, tuple(rows))
    # As in sqlite3, a query of Quorate has no count.
    return Answer(names, tuple(rows), len(rows) if names and cursor.rowcount == -1 else cursor.rowcount)


class PostgreSQL:
    def __init__(self, url):
        options = {"autocommit": True, "prepare_threshold": None, "cursor_factory": psycopg.RawCursor}
        self.main = psycopg.connect(url, **options)
        self._other = psycopg.connect(url, **options)
        set_json_loads(bytes.decode, self.main)
        self.main.execute("CREATE EXTENSION IF NOT EXISTS pg_trgm SCHEMA pg_catalog")
        self.main.execute("CREATE EXTENSION IF NOT EXISTS unaccent SCHEMA pg_catalog")

    def knows(self, topic):
        return self.main.info.server_version >= topic.version * 10_000

    def close(self):
        self.main.close()
        self._other.close()

    @contextlib.contextmanager
    def empty_database(self):
        self.main.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        yield self.main, self._other

    def ask(self, connection, step):
        text, values = bound(step, "${}")
        try:
            cursor = connection.execute(text, values or None)
        except psycopg.Error as error:
            return Answer(sqlstate=error.sqlstate, message=error.diag.message_primary)
        while cursor.nextset():
            pass
        return _answer(cursor, step)


class Quorate:
    def compiling(self):
        return contextlib.nullcontext()

    @contextlib.contextmanager
    def empty_database(self):
        options = {"dialect": "postgresql", "autocommit": True}
        with (
            quorate.sync.open(":memory:") as db,
            contextlib.closing(quorate.sql.open(db, "app", **options)) as main,
            contextlib.closing(quorate.sql.open(db, "app", **options)) as other,
        ):
            if hasattr(main, "_become_strict"):  # release 0.3.0 has no strict sessions
                main._become_strict()
            main.execute("CREATE EXTENSION pg_trgm")
            main.execute("CREATE EXTENSION unaccent")
            yield main, other

    def ask(self, connection, step):
        text, values = bound(step)
        try:
            with self.compiling():
                return _answer(connection.execute(_Text(text), values), step)
        except sqlite3.Error as error:
            return Answer(sqlstate=getattr(error, "sqlstate", None) or "none", message=str(error))
        except Exception as error:  # a crash is a difference too, and is shrunk like the others
            return Answer(sqlstate="crash", message=repr(error))


class ExactQuorate(Quorate):
    def compiling(self):
        """Turn the fast forms off. An earlier release has none."""
        return patch.object(compiler, "wants_fast_forms", lambda *_: False, create=True)


def all_steps(transaction):
    if not transaction.ending:
        return transaction.steps
    return [Step("BEGIN", Role.TEXT), *transaction.steps, Step(transaction.ending, Role.TEXT)]


def run(system, script, given):
    """Return the answers by their place, which is the number of the transaction and that of the step.

    A step whose answer is among the given ones does not run.
    """
    answers = {}
    with system.empty_database() as (main, other):
        for number, transaction in enumerate(script):
            for at, step in enumerate(all_steps(transaction)):
                connection = other if step.role is Role.PROBE else main
                answer = given.get((number, at)) or system.ask(connection, step)
                answers[number, at] = answer
                if answer.error and transaction.ending:
                    system.ask(main, Step("ROLLBACK", Role.TEXT))
                    break
    return answers
