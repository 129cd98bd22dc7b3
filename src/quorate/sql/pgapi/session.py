"""The state of a connection and its transactions: the part of `psycopg.Connection` that cursors need."""

import contextlib
import functools
import itertools
from collections.abc import Iterator
from typing import Any

import psycopg
from psycopg import IsolationLevel, pq
from psycopg.adapt import AdaptersMap
from psycopg.rows import tuple_row

from quorate.sql.databases import Database
from quorate.sql.databases.keys import Step
from quorate.sql.pgapi.errors import as_psycopg_error
from quorate.sql.pgapi.values import session_adapters
from quorate.sql.typed.settings import SessionSettings
from quorate.sqlbase.core import quoted


def unconnected() -> Any:
    """Return a `PGconn` for libpq's quoting and descriptions. Its text is invalid, so libpq opens no socket."""
    return pq.PGconn.connect(b"unconnected")


class PgSession:
    """Begins a transaction before the first statement, unless `autocommit` is set."""

    def __init__(self, database: Database, adapters: AdaptersMap) -> None:
        database._become_strict()
        database._public_error = as_psycopg_error
        self.database = database
        self.settings: SessionSettings = database._typed.driver.companion.settings
        self.adapters = session_adapters(adapters)
        self.row_factory: Any = tuple_row
        # These three hold for the transactions that it begins. None stands for the default of the session.
        self.isolation_level: IsolationLevel | None = None
        self.read_only: bool | None = None
        self.deferrable: bool | None = None
        self._autocommit = False
        self._block_numbers = itertools.count(1)
        self._block_count = 0

    @property
    def connection(self) -> Any:
        """Itself. With `adapters` and `pgconn`, that makes it a context for psycopg's `sql` and `types`."""
        return self

    @functools.cached_property
    def pgconn(self) -> Any:
        """See `unconnected`."""
        return unconnected()

    @property
    def closed(self) -> bool:
        """Whether it was closed. It survives the loss of nodes."""
        return self.database._refusal is not None

    def check_open(self) -> None:
        """Raise psycopg's error for a closed connection."""
        if self.closed:
            raise psycopg.OperationalError("the connection is closed")

    @property
    def autocommit(self) -> bool:
        """Whether each statement commits by itself."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        self.check_open()
        if self.database.in_transaction:
            raise psycopg.ProgrammingError("can't change 'autocommit' now: connection in transaction status INTRANS")
        self._autocommit = bool(value)

    def before_statement(self) -> None:
        """Begin a transaction if one is needed."""
        self.check_open()
        if not self._autocommit and not self.database.in_transaction:
            self._begin()

    def _begin(self) -> None:
        self.database._run("BEGIN")
        modes = []
        if self.isolation_level is not None:
            modes.append("ISOLATION LEVEL " + IsolationLevel(self.isolation_level).name.replace("_", " "))
        if self.read_only is not None:
            modes.append("READ ONLY" if self.read_only else "READ WRITE")
        if self.deferrable:
            modes.append("DEFERRABLE")
        if modes:
            self.database.execute(f"SET TRANSACTION {', '.join(modes)}")

    def commit(self) -> None:
        """Commit the open transaction, or roll it back if a statement has failed."""
        self._check_may_end("commit")
        self.database.commit()

    def rollback(self) -> None:
        """Undo the open transaction."""
        self._check_may_end("rollback")
        self.database.rollback()

    def _check_may_end(self, verb: str) -> None:
        self.check_open()
        if self._block_count:
            raise psycopg.ProgrammingError(f"Explicit {verb}() forbidden within a Transaction context.")

    @contextlib.contextmanager
    def transaction(self, savepoint_name: str | None = None, *, force_rollback: bool = False) -> Iterator[object]:
        """Run a block as a transaction, or with a savepoint inside the open one. `psycopg.Rollback` leaves it."""
        self.check_open()
        if self.database.in_transaction:
            name = quoted(savepoint_name or f"_pg3_{next(self._block_numbers)}")
            self.database.execute(f"SAVEPOINT {name}")
            success = f"RELEASE {name}"
            ending = f"ROLLBACK TO {name}; RELEASE {name}"
        else:
            self._begin()
            success = "COMMIT"
            ending = "ROLLBACK"
        block = object()
        self._block_count += 1
        try:
            yield block
            if not force_rollback:
                ending = success
        except psycopg.Rollback as request:
            if request.transaction not in (None, block):
                raise
        finally:
            self._block_count -= 1
            self.database.execute(ending)

    def _join(self, step: Step) -> None:
        """Add the commands of a service to the transaction, as in `put_in(connection, …)`."""
        self.before_statement()
        self.database._join(step)
