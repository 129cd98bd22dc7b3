"""An engine for a real PostgreSQL as a source of tickets; see `services/tickets`."""

import asyncio
import contextlib
import functools
from typing import Any, Final

import sqlalchemy as sa
from sqlalchemy import Connection, Engine, event
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.util import await_only, greenlet_spawn

from quorate.api import SyncDatabase
from quorate.client import Database
from quorate.kernel.errors import UsageError
from quorate.postgresql.host_order import detour_s
from quorate.services import TicketRelay, tickets
from quorate.sqlalchemy import internals
from quorate.sqlalchemy.embedded import EmbeddedDialect
from quorate.sqlalchemy.host_order import detours, parameters_of
from quorate.sqlalchemy.ticket_handlers import watch_handlers
from quorate.sqlalchemy.ticket_outbox import in_style, watch_transactions
from quorate.workers.app import App

_DRIVERS: Final = ("psycopg", "psycopg2", "asyncpg")


class _Padding(sa.ColumnElement[str]):
    """The default of the padding. Only a real PostgreSQL has a use for it, and SQLite lacks its function."""

    inherit_cache = True


@compiles(_Padding)
def _compile_padding(_element: _Padding, compiler: Any, **_options: object) -> str:
    return tickets.statements.PADDING if compiler.dialect.driver in _DRIVERS else "NULL"


def ticket_tables(metadata: sa.MetaData) -> None:
    """Add the three tables of tickets to the application's own, for Alembic or `create_all`."""
    if "quorate_tickets" in metadata.tables:
        return
    column = functools.partial(sa.Column, nullable=False)
    table = functools.partial(sa.Table, schema=sa.BLANK_SCHEMA)  # the search path of a new connection leads to them
    ticket_table = table(
        "quorate_tickets",
        metadata,
        column("number", sa.BigInteger),
        column("id", sa.String(22), primary_key=True),
        column("line", sa.String(32)),
        column("call", sa.LargeBinary),
        column("payload", sa.LargeBinary),
        column("state", sa.String(16)),
        column("error", sa.Text),
        column("made_at", sa.DateTime(timezone=True)),
        column("due_at", sa.DateTime(timezone=True)),
        sa.Column("padding", sa.Text, server_default=_Padding()),
        sa.Index("quorate_tickets_due", "state", "due_at"),
        sa.Index("quorate_tickets_new", "number", postgresql_where=sa.text("state = 'new'")),
        sa.Index("quorate_tickets_line", "line", "number", postgresql_where=sa.text("state = 'new' AND line > ''")),
    )
    table(
        "quorate_receipts",
        metadata,
        column("key", sa.String(64), primary_key=True),
        column("owner", sa.Text),
        column("result", sa.LargeBinary),
        column("due_at", sa.DateTime(timezone=True)),
        sa.Index("quorate_receipts_due", "due_at"),
    )
    binding = table(
        "quorate_binding",
        metadata,
        column("id", sa.Integer, primary_key=True, autoincrement=False),
        *(column(name, sa.Text) for name in ("source", "cluster", "name", "database")),
    )
    event.listen(binding, "after_create", _name_database)
    event.listen(ticket_table, "after_create", _separate_payloads)


def _separate_payloads(_table: object, connection: Connection, **_options: object) -> None:
    if connection.dialect.driver in _DRIVERS:
        connection.execute(sa.text(tickets.statements.SEPARATE_PAYLOADS))


def _name_database(_table: object, connection: Connection, **_options: object) -> None:
    if connection.dialect.driver in _DRIVERS:
        connection.execute(sa.text(tickets.statements.CREATE_BINDING))


def _has_moved(engine: Engine) -> bool:
    return isinstance(engine.dialect, EmbeddedDialect) and engine.name == "postgresql"


def use_tickets(engine: Any, cluster: App | SyncDatabase | Database) -> None:
    """Make `connection_of` and `exactly_once` work on an engine for PostgreSQL. This connects to nothing.

    Call it in every process, before its workers start. After the tables have moved into Quorate, it finishes the
    tickets that were open.

    Args:
        engine: An engine for psycopg, psycopg2 or asyncpg, also an asynchronous one.
        cluster: Where its jobs, runs and events go: an `App`, or a client.
    """
    engine = internals.root_of(getattr(engine, "sync_engine", engine))
    if not isinstance(engine, Engine) or not (engine.driver in _DRIVERS or _has_moved(engine)):
        raise UsageError(f"expected an engine for PostgreSQL with one of {', '.join(_DRIVERS)}, got {engine!r}")
    if not isinstance(cluster, App | SyncDatabase | Database):
        raise UsageError(f"cluster must be a quorate.App or a client, got {cluster!r}")
    source = tickets.source_named(engine.dialect)
    if not isinstance(source, EngineSource):
        source = EngineSource(engine)
        tickets.registry.sources.append(source)
    source.use(cluster)


class EngineSource(tickets.TicketSource):
    """It also stands for the engines that `execution_options` derives."""

    relay_class = TicketRelay
    adopt_command = "quorate cluster tickets MODULE --adopt"
    tables_remedy = "create those of `ticket_tables` in a schema on the search path of a new connection"

    def __init__(self, engine: Engine) -> None:
        super().__init__()
        self.alias = engine.dialect
        # The URL names none if the engine has a `creator`, or leaves it to the environment.
        name = engine.url.database
        self.title = f"the database {name!r}" if name else f"the database of the {engine.driver} engine"
        self.is_postgresql = engine.driver in _DRIVERS
        self._engine = engine
        if self.is_postgresql:
            self.detour_s = detour_s(parameters_of(engine))
            self.address = tickets.address_in(parameters_of(engine))
            watch_handlers(engine)
            watch_transactions(engine)

    def use(self, cluster: App | SyncDatabase | Database) -> None:
        """Set the cluster."""
        self._cluster = cluster
        if isinstance(cluster, Database):
            self._loop = asyncio.get_running_loop()

    def cluster(self) -> tuple[Database, asyncio.AbstractEventLoop]:
        """See `TicketSource`."""
        if isinstance(self._cluster, Database):
            return self._cluster, self._loop
        db = self._cluster.sync if isinstance(self._cluster, App) else self._cluster
        return db._inner, db._loop.event_loop

    def new_link(self) -> tickets.SourceLink:
        """See `TicketSource`."""
        own = _UnpooledConnection(self._engine)
        if self._engine.dialect.is_async:
            return _GreenletLink(own)
        return tickets.ThreadLink(own.run, own.close)

    def run_on_new_connection(self, statement: str, *parameters: object) -> tickets.Rows:
        """See `TicketSource`."""
        if self._engine.dialect.is_async and not internals.can_await():
            work = greenlet_spawn(self.run_on_new_connection, statement, *parameters)
            return asyncio.run_coroutine_threadsafe(work, self.cluster()[1]).result()
        with contextlib.closing(_UnpooledConnection(self._engine)) as own:
            return own.run(statement, *parameters)


def _run_in_psycopg(connection: Any, text: str, parameters: tuple[object, ...]) -> tickets.Rows:
    """Return the rows of the last statement of a text. Only client cursors allow several, and they prepare none."""
    import psycopg

    is_async = isinstance(connection, psycopg.AsyncConnection)
    cursor: Any
    if is_async:
        cursor = await_only(psycopg.AsyncClientCursor(connection).execute(text, parameters))
    else:
        cursor = psycopg.ClientCursor(connection).execute(text, parameters)
    while cursor.nextset():
        pass
    if not cursor.description:
        return []
    return list(await_only(cursor.fetchall()) if is_async else cursor.fetchall())


class _UnpooledConnection:
    """A connection beside the pool, which the handlers may exhaust, and which may belong to another event loop."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._connection: Any = None

    def run(self, statement: str, *parameters: object, schema: str = "") -> tickets.Rows:
        if self._connection is None:
            self._connect()
        if self._engine.driver not in _DRIVERS:
            return self._execute(statement, *parameters)
        return self._run(statement, *parameters, schema=schema)

    def _connect(self) -> None:
        engine = self._engine
        self._connection = internals.connect_beside(engine.pool)
        if self._connection.driver_connection in detours:
            self.close()
            self._connection = internals.connect_beside(engine.pool)
        self._connection.commit()  # what a listener for new connections has begun
        adapted = self._connection.dbapi_connection
        engine.dialect.set_isolation_level(adapted, "AUTOCOMMIT")
        # Behind PgBouncer, a prepared statement must not outlast its transaction. asyncpg prepares each one.
        if engine.driver == "asyncpg":
            internals.keep_no_statements(adapted)
        if engine.driver in _DRIVERS:
            self._run = tickets.in_read_committed(self._execute, needs_transactions=engine.driver == "asyncpg")

    def _execute(self, statement: str, *parameters: object) -> tickets.Rows:
        if self._engine.driver == "asyncpg" and statement.startswith(("BEGIN", "COMMIT", "ROLLBACK")):
            await_only(self._connection.driver_connection.execute(statement))  # which is not prepared
            return []
        if self._engine.driver == "psycopg":
            return _run_in_psycopg(self._connection.driver_connection, statement, parameters)
        with contextlib.closing(self._connection.cursor()) as cursor:
            cursor.execute(in_style(self._engine.dialect, statement), parameters)
            return list(cursor.fetchall()) if cursor.description else []

    def close(self) -> None:
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.invalidate()


class _GreenletLink:
    """A `SourceLink` through an asynchronous driver."""

    def __init__(self, connection: _UnpooledConnection) -> None:
        self._connection = connection
        self._turn = asyncio.Lock()

    async def fetch(self, statement: str, *parameters: object, schema: str = "") -> tickets.Rows:
        async with self._turn:
            try:
                return await greenlet_spawn(self._connection.run, statement, *parameters, schema=schema)
            except Exception as cause:
                await greenlet_spawn(self._connection.close)
                raise tickets.SourceError(f"{type(cause).__name__}: {cause}") from cause

    async def close(self) -> None:
        async with self._turn:
            await greenlet_spawn(self._connection.close)
