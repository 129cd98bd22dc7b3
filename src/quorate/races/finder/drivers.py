"""Passes each new connection of psycopg, psycopg2 and asyncpg to a function that chooses its database.

The hooks are in private functions that the drivers look up at each call. So they also hold for a module that has
imported `connect` before them, and for any library on top of the drivers.

SQLite has no copies, so it may open only the files that this process has made.
"""

import functools
import os
import sqlite3
import sys
from collections.abc import Callable
from typing import Any, TypeAlias
from urllib.parse import parse_qsl, unquote, urlsplit

from quorate.races.finder.clients import wrap
from quorate.races.forks import NoVerdict
from quorate.races.patching import when_imported

# Gets the driver, the name of the database, and the parameters of libpq. Returns a name, or raises NoVerdict.
Chooser: TypeAlias = Callable[[str, str, dict[str, Any]], str]


def watch_drivers(choose: Chooser) -> None:
    """Install the hooks. A refusal is the error that the driver has for a server which it cannot reach."""
    for name, install in (("psycopg", _watch_psycopg), ("psycopg2", _watch_psycopg2), ("asyncpg", _watch_asyncpg)):
        when_imported(name, functools.partial(install, choose))


def guard_sqlite() -> None:
    """Refuse to open a file of SQLite for writing, unless it is empty or all of its content is from this process."""
    own: set[str] = set()

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if event == "open" and isinstance(args[0], str | os.PathLike) and args[2] & (os.O_TRUNC | os.O_EXCL):
            own.add(os.path.abspath(args[0]))
        elif event == "sqlite3.connect" and (path := _written_file(os.fsdecode(args[0]))):
            if path not in own and os.path.isfile(path) and os.path.getsize(path):
                raise sqlite3.OperationalError(
                    f"the search does not open {path}, because it is not a copy; add --races-postgresql for a database "
                    "of Django or SQLAlchemy, and otherwise create the file in a fixture, or open it with mode=ro"
                )
            own.add(path)

    sys.addaudithook(audit)


def _written_file(database: str) -> str:
    """Return the path of a database of SQLite, or "" if a connection cannot change a file."""
    if database.startswith("file:"):
        parts = urlsplit(database)
        if not {("mode", "ro"), ("mode", "memory"), ("immutable", "1")}.isdisjoint(parse_qsl(parts.query)):
            return ""
        database = unquote(parts.path)
    return "" if database in ("", ":memory:") else os.path.abspath(database)


def _chosen(choose: Chooser, driver: str, parameters: dict[str, Any], error: type[Exception]) -> str:
    try:
        return choose(driver, parameters.get("dbname") or os.environ.get("PGDATABASE", ""), parameters)
    except NoVerdict as refusal:
        raise error(str(refusal)) from None


def _watch_psycopg(choose: Chooser, psycopg: Any) -> None:
    def redirected(parameters: dict[str, Any]) -> dict[str, Any]:
        return parameters | {"dbname": _chosen(choose, "psycopg", parameters, psycopg.OperationalError)}

    def parameters_of(kind: type, /, *args: object, **options: object) -> dict[str, Any]:
        return redirected(real(kind, *args, **options))

    async def parameters_of_async(kind: type, /, *args: object, **options: object) -> dict[str, Any]:
        return redirected(await real_async(kind, *args, **options))

    real = psycopg.Connection._get_connection_params.__func__
    real_async = psycopg.AsyncConnection._get_connection_params.__func__
    psycopg.Connection._get_connection_params = classmethod(parameters_of)
    psycopg.AsyncConnection._get_connection_params = classmethod(parameters_of_async)


def _watch_psycopg2(choose: Chooser, psycopg2: Any) -> None:
    def connect(real: Any, dsn: str, **options: object) -> Any:
        name = _chosen(choose, "psycopg2", psycopg2.extensions.parse_dsn(dsn), psycopg2.OperationalError)
        return real(psycopg2.extensions.make_dsn(dsn, dbname=name), **options)

    wrap(psycopg2, "_connect", connect)


def _watch_asyncpg(choose: Chooser, asyncpg: Any) -> None:
    def connect(real: Any, *, addr: Any, params: Any, **options: object) -> Any:
        # The address of a Unix socket is its path, which ends in the port.
        host, port = addr if isinstance(addr, tuple) else (os.path.dirname(addr), addr.rpartition(".")[2])
        parameters = {"host": host, "port": port, "user": params.user, "password": params.password}
        name = _chosen(choose, "asyncpg", parameters | {"dbname": params.database}, ConnectionRefusedError)
        return real(addr=addr, params=params._replace(database=name), **options)

    wrap(asyncpg.connect_utils, "_connect_addr", connect)
