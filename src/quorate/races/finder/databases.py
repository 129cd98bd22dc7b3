"""Gives the second process test databases of its own, and lets other connections see the fixtures of a test.

That process runs the fixtures of the suite again, so it must not reach the databases of the suite. Django creates a new
one, and the engines of SQLAlchemy get copies. The drivers refuse a connection to any other database.
"""

import contextlib
import functools
import importlib.util
import os
import secrets
import socket
import sys
import zlib
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final, TypeAlias

from quorate.kernel.errors import UsageError
from quorate.races.finder.actions import NoRival
from quorate.races.finder.alchemy_fixtures import AlchemyFixtures, call_async
from quorate.races.finder.clients import wrap
from quorate.races.finder.database_statements import watch_database_statements
from quorate.races.finder.drivers import guard_sqlite, watch_drivers
from quorate.races.finder.schema import Query, read_tables
from quorate.races.finder.targets import SESSIONS
from quorate.races.finder.throwaway import ENGINE_PREFIX, is_throwaway, wrap_create_engine
from quorate.races.fixtures import instances
from quorate.races.forks import NoVerdict
from quorate.races.patching import when_imported
from quorate.races.points import has_django
from quorate.races.real.access import Login
from quorate.races.real.footprints import Footprint
from quorate.races.real.keeper import Keeper
from quorate.races.real.kept_rows import Control, KeptRows
from quorate.races.source import describe
from quorate.services import tickets
from quorate.sqlbase.core import quoted

# It has the number of each process that searches, from 1.
PROCESS_VARIABLE: Final = "QUORATE_RACES_PROCESS"
# PostgreSQL cuts a name after 63 bytes, which could cut off the suffix.
_STEM_BYTES_MAX: Final = 30
_SUFFIX: Final = "_quorate_races"
_DRIVERS: Final = ("psycopg", "psycopg2")
# A suite connects to one of these in order to create its database.
_FOR_MAINTENANCE: Final = ("postgres", "template1")
# psycopg does not know these arguments of asyncpg and its dialect. Except for the first, they only tune the client.
_OF_ASYNCPG: Final = (
    "server_settings",
    "ssl",
    "timeout",
    "command_timeout",
    "statement_cache_size",
    "prepared_statement_cache_size",
    "prepared_statement_name_func",
)

_TABLE_COUNT: Final = "SELECT count(*) FROM pg_class WHERE relkind = 'r'"
_INDEX: Final = "quorate_races_cure"

_Connector: TypeAlias = Callable[[], Control]


def close_idle_connections() -> None:
    """Close those of SQLAlchemy's pools and of tickets, because PostgreSQL copies only a database without any."""
    for source in tickets.registry.sources:
        if source._relay is not None:
            source._relay.disconnect()
    if sqlalchemy := sys.modules.get("sqlalchemy"):
        for engine in instances(sqlalchemy.engine.Engine):
            if type(engine.pool) is sqlalchemy.pool.QueuePool and engine.driver in _DRIVERS:
                engine.pool.dispose()
            elif type(engine.pool) is sqlalchemy.pool.AsyncAdaptedQueuePool and engine.driver == "psycopg":
                call_async(engine.pool.dispose)
    # These can be closed only by their event loop, which has ended with its test.
    for connection in instances(sys.modules["asyncpg"].Connection) if "asyncpg" in sys.modules else ():
        with contextlib.suppress(AttributeError, OSError):
            descriptor = os.dup(connection._transport.get_extra_info("socket").fileno())
            with socket.socket(fileno=descriptor) as link:
                link.shutdown(socket.SHUT_RDWR)


def why_not_postgresql(vendor: str) -> str:
    """Return why the search cannot use a kind of database, or ""."""
    if vendor == "sqlite":
        return "the tests use SQLite; add --races-postgresql, which runs them on a throw-away PostgreSQL"
    if vendor != "postgresql":
        return f"the tests use {vendor}; run them on PostgreSQL"
    return ""


@functools.cache
def _has_psycopg() -> bool:
    return importlib.util.find_spec("psycopg") is not None


def why_not_copied(dialect: Any, name: str | None, allowed: Collection[str]) -> str:
    """Return why the search cannot have a copy of the database of an engine, or ""."""
    if dialect.driver.startswith("quorate"):
        return "the search cannot give SQLAlchemy a separate database in Quorate; write a test with `race`"
    if dialect.name != "postgresql":
        return why_not_postgresql(dialect.name)
    if dialect.driver == "asyncpg" and not _has_psycopg():
        return "the search runs an engine of asyncpg on psycopg; install psycopg"
    if dialect.driver not in (*_DRIVERS, "asyncpg"):
        return f"the search needs an engine with psycopg, psycopg2 or asyncpg, got {dialect.driver}"
    if "test" not in (name or "").lower() and name not in allowed:
        advice = f"to allow this one, add --races-database={name}"
        return f"the search copies only a database with 'test' in its name, got {name!r}; {advice}"
    return ""


def _separate_name(name: str) -> str:
    if len(encoded := name.encode()) > _STEM_BYTES_MAX:
        name = f"{encoded[:_STEM_BYTES_MAX].decode(errors='ignore')}_{zlib.crc32(encoded):x}"
    # Printed tests may run in several workers at once.
    worker, number = os.environ.get("PYTEST_XDIST_WORKER", ""), os.environ.get(PROCESS_VARIABLE, "1")
    return f"{name}{_SUFFIX}{worker}" if number == "1" else f"{name}{_SUFFIX}{worker}_{number}"


def _control(driver: str, parameters: dict[str, Any], name: str) -> Control:
    """Connect as a framework does, but to a chosen database."""
    module = importlib.import_module(driver)
    make_dsn = module.conninfo.make_conninfo if driver == "psycopg" else module.extensions.make_dsn
    return Control(driver, make_dsn(**_of_libpq(parameters) | {"dbname": name}))


def _of_libpq(parameters: dict[str, Any]) -> dict[str, Any]:
    others = ("database", "prepare_threshold", "autocommit")
    return {key: value for key, value in parameters.items() if isinstance(value, str | int) and key not in others}


def _replace_asyncpg() -> None:
    """Give the later engines of asyncpg the driver psycopg, whose statements and waits a proof can follow."""

    def change(url: Any, options: dict[str, Any]) -> Any:
        if url.drivername != "postgresql+asyncpg" or not _has_psycopg():
            return url
        given = dict(options.get("connect_args", {}))
        options["connect_args"] = {name: value for name, value in given.items() if name not in _OF_ASYNCPG}
        if settings := given.get("server_settings"):
            words = [f"-c{name}={value}".replace(" ", "\\ ") for name, value in settings.items()]
            options["connect_args"]["options"] = " ".join(words)
        return url.difference_update_query(_OF_ASYNCPG).set(drivername="postgresql+psycopg_async")

    wrap_create_engine(change)


class SeparateDatabases(contextlib.ExitStack):
    """See the module. Django removes its databases by itself; closing this removes those of SQLAlchemy."""

    def __init__(self, allowed: Collection[str]) -> None:
        super().__init__()
        self._allowed = allowed
        # The databases in PostgreSQL that only this process uses.
        self.names: list[str] = []
        # That of the latest connection of SQLAlchemy to one of them.
        self.login: Login | None = None
        self._pid = os.getpid()
        # The keepers that remove the committed fixtures of the present test, and their databases in Django.
        self._fixtures = contextlib.ExitStack()
        self._kept_aliases: set[str] = set()
        self._remembered: list[KeptRows] = []
        self._tables: set[str] = set()
        # For each database of Django: the rows of its sessions, as text.
        self._sessions: dict[Any, list[str]] = {}
        self._controls = contextlib.ExitStack()
        self._engine_connectors: dict[str, _Connector] = {}
        self._alchemy = AlchemyFixtures()
        # Whether the connection that is being opened only creates or drops a database of this process.
        self._is_maintaining = False
        # By host and port: the empty database that stands for those of `_FOR_MAINTENANCE`.
        self._empty_names: dict[tuple[object, object], str] = {}
        # The driver and the parameters of the latest connection.
        self._server: tuple[str, dict[str, Any]] = ("", {})
        # The databases that the suite has asked to create → those that this process has instead.
        self._created: dict[str, str] = {}
        self.callback(self.put_back)
        _replace_asyncpg()
        watch_drivers(self._choose)
        watch_database_statements(self._rename)
        guard_sqlite()
        when_imported(
            "django.db.backends.postgresql.base",
            lambda module: wrap(module.DatabaseWrapper, "_nodb_cursor", self._cursor_for_django),
        )
        when_imported(
            "django.db.backends.base.creation",
            lambda module: wrap(module.BaseDatabaseCreation, "create_test_db", self._create_for_django),
        )
        when_imported(
            "sqlalchemy", lambda module: module.event.listen(module.engine.Engine, "do_connect", self._redirect_engine)
        )

    def _choose(self, driver: str, name: str, parameters: dict[str, Any]) -> str:
        """See `drivers.Chooser`."""
        if not self._is_maintaining:
            self._server = driver if driver in _DRIVERS else "psycopg", parameters
        if name in self._created and not self._is_maintaining:
            return self._created[name]
        if self._is_maintaining or name in self.names or is_throwaway(parameters.get("host")):
            return name
        if name in _FOR_MAINTENANCE and os.getpid() == self._pid:  # it may also have the tables of the application
            server = parameters.get("host"), parameters.get("port")
            if server not in self._empty_names:
                empty = _separate_name(f"empty_{secrets.token_hex(4)}")
                self._create(*self._server, empty, "template0")
                self._empty_names[server] = empty
            return self._empty_names[server]
        if name in self._empty_names.values():
            return name
        raise NoVerdict(
            f"the search does not connect to the database {name!r}, because it is not a copy; connect through "
            f"Django's test database, or through an engine of SQLAlchemy with --races-database={name}"
        )

    def _rename(self, verb: str, name: str) -> str:
        """See `database_statements.Renamer`."""
        if _SUFFIX in name or name.startswith(ENGINE_PREFIX):
            return name
        if verb == "template":
            return self._created.get(name, name)
        own = _separate_name(name)
        if verb != "alter" and own in self.names:
            self.names.remove(own)
            self._created.pop(name, None)
            self._engine_connectors.pop(own, None)
            self._alchemy.connectors.pop(own, None)
        if verb == "create":
            self._reserve(*self._server, own, "")
            self._created[name] = own
            self.names.append(own)
        return own

    @contextlib.contextmanager
    def _maintaining(self) -> Iterator[None]:
        was_maintaining, self._is_maintaining = self._is_maintaining, True
        try:
            yield
        finally:
            self._is_maintaining = was_maintaining

    @contextlib.contextmanager
    def _cursor_for_django(self, real: Any, wrapper: Any) -> Iterator[Any]:
        with contextlib.ExitStack() as stack:
            with self._maintaining():
                cursor = stack.enter_context(real(wrapper))
            yield cursor

    def _create(self, driver: str, parameters: dict[str, Any], name: str, template: str) -> None:
        """Create a database that lasts until this object is closed."""
        self._reserve(driver, parameters, name, template)(f"CREATE DATABASE {quoted(name)} TEMPLATE {quoted(template)}")

    def _reserve(self, driver: str, parameters: dict[str, Any], name: str, template: str) -> Callable[[str], None]:
        """Drop a database now, and when this object is closed. Return a function that runs SQL on its server."""

        def run(sql: str) -> None:
            # The template must have no connection.
            maintained = next(other for other in _FOR_MAINTENANCE if other != template)
            with self._maintaining(), contextlib.closing(_control(driver, own, maintained)) as control:
                control.query(sql)

        own, drop = dict(parameters), f"DROP DATABASE IF EXISTS {quoted(name)} WITH (FORCE)"
        run(drop)
        self.callback(run, drop)
        return run

    def _create_for_django(self, real: Any, creation: Any, *args: object, **options: object) -> Any:
        settings = creation.connection.settings_dict["TEST"]
        if hasattr(creation.connection, "_join"):
            from quorate.django import locations

            url = creation._url_of(creation._get_test_db_name())
            settings["NAME"] = locations.renamed(url, _separate_name(locations.name_in(url)))
        elif creation.connection.vendor == "postgresql":
            settings["NAME"] = _separate_name(creation._get_test_db_name())
            self.names.append(settings["NAME"])
        return real(creation, *args, **options)

    def _redirect_engine(self, dialect: Any, _record: object, _args: object, parameters: dict[str, Any]) -> None:
        """Connect to a copy of a test database. SQLAlchemy has no common way to create one."""
        name = parameters.get("dbname", "")
        obstacle = why_not_copied(dialect, name, [*self._allowed, *self._created])
        if dialect.name != "sqlite" and not dialect.driver.startswith(("quorate", "asyncpg", *_DRIVERS)):
            raise NoVerdict(obstacle)  # `_choose` does not see this driver
        if obstacle or dialect.driver == "asyncpg" or name in self.names:
            return
        if name.startswith(ENGINE_PREFIX):  # this process has created it, perhaps for only one test
            self._engine_connectors[ENGINE_PREFIX] = functools.partial(_control, dialect.driver, dict(parameters), name)
            self._alchemy.connectors[name] = self._engine_connectors[ENGINE_PREFIX]
            self.login = Login.of(dialect.driver, "", _of_libpq(parameters))
            return
        copy = _separate_name(name)
        if copy not in self.names:
            if os.getpid() != self._pid:
                raise NoVerdict(f"the request is the first to use {name}; connect to it in a fixture")
            self._create(dialect.driver, parameters, copy, name)
            self.names.append(copy)
        self._engine_connectors[copy] = functools.partial(_control, dialect.driver, dict(parameters), copy)
        self._alchemy.connectors[copy] = self._engine_connectors[copy]
        parameters["dbname"] = copy
        self.login = Login.of(dialect.driver, "", _of_libpq(parameters))

    def commit_fixtures(self) -> None:
        """Commit what the test has written to PostgreSQL, until `put_back`. A proof copies our own tables."""
        self._alchemy.commit()
        for wrapper in self._django_wrappers():
            if not wrapper.in_atomic_block:
                continue
            if wrapper.alias not in self._kept_aliases:
                # A flush would also delete the rows of migrations and of the session's fixtures.
                connect = _connector_of(wrapper)
                keeper = Keeper(functools.partial(_kept_rows, connect))
                self._fixtures.enter_context(contextlib.closing(keeper))
                keeper.begin_write(Footprint(is_opaque=True))
                self._kept_aliases.add(wrapper.alias)
            _commit(wrapper)

    def _django_wrappers(self) -> Iterator[Any]:
        for wrapper in sys.modules["django.db"].connections.all() if has_django() else ():
            if hasattr(wrapper, "_join") or wrapper.vendor != "postgresql" or wrapper.connection is None:
                continue
            if (name := wrapper.settings_dict["NAME"]) not in self.names:
                raise NoVerdict(
                    f"the tests use the existing database {name!r}, but the search needs one of its own; "
                    "let django_db_setup create the test database"
                )
            yield wrapper

    def remember(self, tables: Collection[str]) -> None:
        """Note the present content of some tables in PostgreSQL, for `rewind`."""
        if not tables:
            return
        self.commit_fixtures()
        self._tables = set(tables)
        for wrapper in self._django_wrappers():
            with wrapper.connection.cursor() as cursor:  # a test that counts queries does not notice this one
                cursor.execute(f"SELECT to_regclass('{SESSIONS}')")
                if cursor.fetchone()[0]:
                    cursor.execute(f"SELECT (t.*)::text FROM {SESSIONS} t")
                    self._sessions[wrapper] = [text for (text,) in cursor.fetchall()]
        for connect in self._connectors():
            rows = KeptRows(*(self._controls.enter_context(contextlib.closing(connect())) for _ in range(2)))
            self._remembered.append(rows)

    def _connectors(self) -> list[_Connector]:
        connectors = {wrapper.settings_dict["NAME"]: _connector_of(wrapper) for wrapper in self._django_wrappers()}
        return [*connectors.values(), *self._engine_connectors.values()]

    @contextlib.contextmanager
    def editing(self) -> Iterator[Query]:
        """Yield a function that runs statements among the fixtures, until `put_back`. Raise NoRival if one fails."""
        self.commit_fixtures()
        if not (connectors := self._connectors()):
            raise NoRival("its rows are not in PostgreSQL")
        with contextlib.ExitStack() as stack:
            controls = [stack.enter_context(contextlib.closing(connect())) for connect in connectors]
            control = max(controls, key=lambda own: own.query(_TABLE_COUNT))
            self._alchemy.keep(control)
            try:
                yield control.query
            except control.error as cause:
                raise NoRival(f"its rows cannot be made: {describe(cause)}") from None
        self.commit_fixtures()  # a snapshot of the test would not have the new rows

    @contextlib.contextmanager
    def with_unique_index(self, table: str, columns: Sequence[str]) -> Iterator[None]:
        """Surround a search in which some columns are unique. Raise NoRival if the rows or a lock prevent that."""
        self._alchemy.commit(ends_readers=True)
        with self.editing() as query:
            if table not in (tables := read_tables(query)):
                raise NoRival(f"{table} is not a table")
            # Without that lock, the index could not be dropped afterwards.
            names = ", ".join(map(quoted, columns))
            query(f"LOCK {tables[table].sql} NOWAIT; CREATE UNIQUE INDEX {_INDEX} ON {tables[table].sql} ({names})")
            try:
                yield
            finally:
                query(f"DROP INDEX {_INDEX}")

    def remove_leftovers(self) -> None:
        """Drop the index of a process that was killed. With `--reuse-db`, its database is used again."""
        for connect in self._connectors():
            with contextlib.closing(connect()) as control:
                control.query(f"DROP INDEX IF EXISTS {_INDEX}")

    def begin_action(self) -> None:
        """Handle the start of an action, whose writes `rewind` undoes.

        What the test itself writes between its actions stays, because the later request may need it: for example a
        second user. `KeptRows` tells the two apart by their transactions, so each part is committed by itself.
        """
        if self._remembered:
            self.commit_fixtures()
        for rows in self._remembered:
            rows.begin_write(Footprint(names={"delete"}, targets=self._tables))

    def end_action(self) -> None:
        """Handle the end of an action."""
        if self._remembered:
            self.commit_fixtures()
        for rows in self._remembered:
            rows.end_write()

    def rewind(self) -> None:
        """Undo the actions in the remembered tables, unless the test has since added rows that need their effects.

        Sessions that have ended come back too. Django ends that of the earlier request when a test changes its user.
        """
        for wrapper, texts in self._sessions.items():
            with wrapper.connection.cursor() as cursor:
                rows = f"SELECT * FROM unnest(%s::text[]::{SESSIONS}[])"
                cursor.execute(f"INSERT INTO {SESSIONS} {rows} ON CONFLICT DO NOTHING", [texts])
        self.commit_fixtures()
        with self._controls:
            while self._remembered:
                with contextlib.suppress(UsageError):
                    self._remembered.pop().undo_all()

    def put_back(self) -> None:
        """Remove the committed fixtures, and forget the remembered tables."""
        self._remembered.clear()
        self._sessions.clear()
        self._controls.close()
        self._kept_aliases.clear()
        self._fixtures.close()
        self._alchemy.put_back()


def _kept_rows(connect: _Connector) -> KeptRows:
    return KeptRows(connect(), connect())


def _connector_of(wrapper: Any) -> _Connector:
    name = wrapper.settings_dict["NAME"]
    return functools.partial(_control, wrapper.Database.__name__, wrapper.get_connection_params(), name)


def _commit(wrapper: Any) -> None:
    try:
        wrapper.connection.commit()
    except wrapper.Database.IntegrityError as cause:
        raise NoVerdict(f"the fixtures cannot be committed: {describe(cause)}") from None
    finally:
        # The atomic blocks of the test still expect to roll back to these.
        with wrapper.connection.cursor() as cursor:
            for savepoint in filter(None, wrapper.savepoint_ids):
                cursor.execute(f"SAVEPOINT {quoted(savepoint)}")
