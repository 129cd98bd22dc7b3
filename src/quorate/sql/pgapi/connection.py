"""A connection with the interface of `psycopg.Connection`."""

import contextlib
import sqlite3
from collections.abc import Callable, Iterator
from datetime import tzinfo
from typing import Any, Self

import psycopg
from psycopg.adapt import AdaptersMap
from psycopg.conninfo import make_conninfo
from psycopg.pq import ConnStatus, PipelineStatus, TransactionStatus

from quorate.sql import databases
from quorate.sql.pgapi.cursor import PgCursor
from quorate.sql.pgapi.errors import as_psycopg_error
from quorate.sql.pgapi.options import SessionOptions
from quorate.sql.pgapi.session import PgSession
from quorate.sqlbase.values import zone_named


class PgConnection(PgSession):
    """See the module."""

    Warning, Error, InterfaceError = psycopg.Warning, psycopg.Error, psycopg.InterfaceError
    DatabaseError, DataError, OperationalError = psycopg.DatabaseError, psycopg.DataError, psycopg.OperationalError
    IntegrityError, InternalError = psycopg.IntegrityError, psycopg.InternalError
    ProgrammingError, NotSupportedError = psycopg.ProgrammingError, psycopg.NotSupportedError
    broken = False
    cursor_factory = PgCursor

    def __init__(self, database: databases.Database, options: SessionOptions, adapters: AdaptersMap) -> None:
        super().__init__(database, adapters)
        for name, value in options.settings.items():
            self.settings.start_with(name, value)

    @property
    def info(self) -> "PgConnectionInfo":
        """Facts about the connection."""
        return PgConnectionInfo(self)

    def cursor(self, name: str = "", *, row_factory: Any = None, **_transport: object) -> PgCursor:
        """Return a cursor. One with a name reads its rows as they are fetched, also after the transaction."""
        self.check_open()
        return self.cursor_factory(self, name, row_factory)

    def execute(self, query: Any, params: Any = None, **_transport: object) -> PgCursor:
        """Run a statement on a new cursor."""
        return self.cursor().execute(query, params)

    def cancel(self) -> None:
        """Abort the statement that is running. Any thread may call this."""
        if not self.closed:
            self.database.interrupt()

    cancel_safe = cancel

    def add_notice_handler(self, callback: Callable[[Any], object]) -> None:
        """Call a function with each notice of RAISE."""
        self.database._typed.driver.companion.routines.notice_handlers.append(callback)

    def remove_notice_handler(self, callback: Callable[[Any], object]) -> None:
        """Stop calling it."""
        self.database._typed.driver.companion.routines.notice_handlers.remove(callback)

    def close(self) -> None:
        """Close the connection. An open transaction is rolled back."""
        self.database.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with contextlib.closing(self):
            if kind is None and not self.closed:
                self.commit()


class PgConnectionInfo:
    """The counterpart of `psycopg.ConnectionInfo`."""

    vendor = "PostgreSQL"
    encoding = "utf-8"
    pipeline_status = PipelineStatus.OFF

    def __init__(self, session: PgSession) -> None:
        self._session = session
        self.dbname = session.database.name
        self.user = session.settings.user
        self.backend_pid: int = session.database._typed.driver.companion.backend_pid
        # An embedded store has no address.
        addresses: Any = getattr(session.database._file.session.store.pages.db.executor, "_addresses", ())
        first: tuple[str, int] = next(((one.host, one.port) for one in addresses), ("", 0))
        self.host, self.port = first

    @property
    def status(self) -> ConnStatus:
        """Whether the connection is open."""
        return ConnStatus.BAD if self._session.closed else ConnStatus.OK

    @property
    def transaction_status(self) -> TransactionStatus:
        """Whether a transaction is open, and whether it has failed."""
        if self._session.closed:
            return TransactionStatus.UNKNOWN
        if not self._session.database.in_transaction:
            return TransactionStatus.IDLE
        return TransactionStatus.INERROR if self._session.database._is_aborted else TransactionStatus.INTRANS

    @property
    def server_version(self) -> int:
        """The version of PostgreSQL whose answers it gives."""
        return int(self._session.settings.show("server_version_num"))

    @property
    def timezone(self) -> tzinfo:
        """The zone of the session."""
        return zone_named(self._session.settings.time_zone or "UTC")

    @property
    def dsn(self) -> str:
        """The parameters as one text."""
        return make_conninfo("", **self.get_parameters())

    def get_parameters(self) -> dict[str, str]:
        """Return the place and the user."""
        return {"host": self.host, "port": str(self.port), "dbname": self.dbname, "user": self.user}

    def parameter_status(self, name: str) -> str | None:
        """Return a setting, if it exists."""
        return self._session.settings.find(name)


@contextlib.contextmanager
def opening(options: SessionOptions) -> Iterator[dict[str, Any]]:
    """Yield the keywords of `quorate.sql.open` for a `PgConnection`, and give the errors psycopg's classes."""
    try:
        yield options.keywords | {"dialect": "postgresql", "isolation_level": None, "check_same_thread": False}
    except sqlite3.Error as error:
        raise as_psycopg_error(error) from error.__cause__


def connect(source: Any, name: str | None, options: SessionOptions, adapters: AdaptersMap) -> PgConnection:
    """Open a database; see `quorate.sql.open`."""
    with opening(options) as keywords:
        return PgConnection(databases.open(source, name, **keywords), options, adapters)
