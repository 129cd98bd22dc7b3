"""`--races-postgresql`: starts a PostgreSQL for one session, and puts it in the place of each SQLite of the suite."""

import contextlib
import functools
import importlib
import importlib.util
import itertools
import os
import sys
import tempfile
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from quorate.kernel.errors import UsageError
from quorate.kernel.missing_programs import NotInstalled
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from quorate.races.finder.clients import wrap
from quorate.races.finder.sqlite_habits import cursor_class, static_pool_class
from quorate.races.patching import when_imported

# The databases that stand for those of SQLAlchemy's engines.
ENGINE_PREFIX: Final = "test_quorate_engine_"
# It has the folder of the server's socket, for the workers of xdist and for the second process.
_VARIABLE: Final = "QUORATE_RACES_POSTGRESQL"
_USER: Final = "postgres"
_PORT: Final = 5432
_START_S: Final = 60
# On SQLite a test can drop a table that one of its own sessions has read. Here it would wait for that forever.
_SETTINGS: Final = f"""
listen_addresses = ''
port = {_PORT}
unix_socket_permissions = 0700
max_connections = 300
fsync = off
synchronous_commit = off
full_page_writes = off
jit = off
lock_timeout = '30s'
timezone = 'UTC'
"""


@contextlib.contextmanager
def throwaway_postgresql() -> Iterator[None]:
    """Redirect Django and SQLAlchemy, and run the server unless a parent process does. Raise UsageError."""
    driver = next((name for name in ("psycopg", "psycopg2") if importlib.util.find_spec(name)), None)
    if driver is None:
        raise UsageError("--races-postgresql needs a driver; run `pip install 'psycopg[binary]'`")
    with contextlib.ExitStack() as stack:
        if _VARIABLE not in os.environ:
            os.environ[_VARIABLE] = stack.enter_context(_server())
            stack.callback(os.environ.pop, _VARIABLE, None)
        host = os.environ[_VARIABLE]
        when_imported("django.db.utils", functools.partial(_redirect_django, host))
        wrap_create_engine(_EngineDatabases(driver, host).change)
        yield


def is_throwaway(host: object) -> bool:
    """Return whether a host is the server of `--races-postgresql`."""
    return host is not None and host == os.environ.get(_VARIABLE)


@contextlib.contextmanager
def _server() -> Iterator[str]:
    try:
        programs = Programs()
    except NotInstalled as cause:
        raise UsageError(f"--races-postgresql needs the programs of a server: {cause}") from None
    # The path of a socket must be short, and the server's user must reach it. A TMPDIR may allow neither.
    with tempfile.TemporaryDirectory(prefix="quorate-races-", dir="/tmp") as name:
        directory = Path(name)
        programs.give(directory)
        programs.create_throwaway(directory / "data", f"{_SETTINGS}unix_socket_directories = '{name}'\n")
        server = Server(programs, directory / "data", directory / "log", scratch=directory)
        server.start()
        try:
            server.wait_until_ready(_START_S)
            yield name
        finally:
            server.stop(is_immediate=True)


def _redirect_django(host: str, module: Any) -> None:
    def change(databases: dict[str, dict[str, Any]]) -> list[str]:
        aliases = [alias for alias, settings in databases.items() if settings["ENGINE"].endswith(".sqlite3")]
        for alias in aliases:
            databases[alias].update(ENGINE="django.db.backends.postgresql", NAME="postgres", OPTIONS={})
            databases[alias].update(HOST=host, PORT=_PORT, USER=_USER, PASSWORD="")
            databases[alias]["TEST"] = databases[alias]["TEST"] | {"NAME": f"test_{alias}"}
        return aliases

    def configure(real: Any, *args: object) -> Any:
        databases = real(*args)
        change(databases)
        return databases

    wrap(module.ConnectionHandler, "configure_settings", configure)
    # Under `manage.py test`, the models have already asked for a connection.
    connections = getattr(sys.modules["django.db"], "connections", None)
    if connections is not None and "settings" in vars(connections):
        for alias in change(connections.settings):
            with contextlib.suppress(AttributeError):
                del connections[alias]


def wrap_create_engine(change: Callable[[Any, dict[str, Any]], Any]) -> None:
    """Pass the URL and the options of each later engine to a function, which may edit them and returns a URL.

    Any module may have imported `create_engine` already. So the hook is in the first method that this function calls.
    """

    def prepare(real: Any, url: Any, options: dict[str, Any]) -> Any:
        own = dict(options)
        return real(change(url, own), own)

    when_imported("sqlalchemy", lambda module: wrap(module.engine.URL, "_instantiate_plugins", prepare))


class _EngineDatabases:
    """One database for each file of SQLite, and one for each engine in memory, which ends with that engine."""

    def __init__(self, driver: str, host: str) -> None:
        self._driver = driver
        self._host = host
        self._numbers = itertools.count()
        self._by_file: dict[str, str] = {}
        # The name of each database in memory → an object that only its engine keeps.
        self._in_memory: dict[str, weakref.ref[Any]] = {}

    def change(self, url: Any, options: dict[str, Any]) -> Any:
        """See `wrap_create_engine`."""
        if is_throwaway(url.query.get("host")):  # Alembic makes a second engine from the URL of the first
            options["connect_args"] = {"cursor_factory": cursor_class(url.get_driver_name())}
        if url.get_backend_name() != "sqlite":
            return url
        for name in [name for name in options if name.startswith("pool_") or name in ("connect_args", "max_overflow")]:
            del options[name]
        driver = "psycopg_async" if url.get_driver_name() == "aiosqlite" else self._driver
        options["connect_args"] = {"cursor_factory": cursor_class(driver)}
        pools = importlib.import_module("sqlalchemy.pool")
        is_in_memory = url.database in (None, "", ":memory:")
        if driver != "psycopg_async" and (is_in_memory or options.get("poolclass") is pools.StaticPool):
            options["poolclass"] = static_pool_class()
        else:  # a suite may leave hundreds of engines behind, which must not keep connections
            options["poolclass"] = pools.NullPool
        if is_in_memory:
            name = self._create()
            options["execution_options"] = {
                **options.get("execution_options", {}),
                "quorate_owner": (owner := _Owner()),
            }
            self._in_memory[name] = weakref.ref(owner)
        else:
            path = os.path.abspath(url.database)
            name = self._by_file[path] = self._by_file.get(path) or self._create()
        query = {"host": self._host, "port": str(_PORT)}
        return type(url).create(f"postgresql+{driver}", _USER, database=name, query=query)

    def _create(self) -> str:
        new = f"{ENGINE_PREFIX}{os.getpid()}_{next(self._numbers)}"
        module = importlib.import_module(self._driver)
        with contextlib.closing(module.connect(host=self._host, port=_PORT, user=_USER, dbname="postgres")) as control:
            control.autocommit = True
            for name in [name for name, owner in self._in_memory.items() if owner() is None]:
                control.cursor().execute(f"DROP DATABASE {name} WITH (FORCE)")
                del self._in_memory[name]
            control.cursor().execute(f"CREATE DATABASE {new}")
        return new


class _Owner:
    """An option of an engine, which lives as long as that engine."""
