"""Commits the rows that a test has only added or flushed through SQLAlchemy, so that other connections see them."""

import asyncio
import contextlib
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from quorate.kernel.errors import UsageError
from quorate.races.forks import NoVerdict
from quorate.races.real.footprints import Footprint
from quorate.races.real.keeper import Keeper
from quorate.races.real.kept_rows import Control, KeptRows
from quorate.races.shared_sessions import is_async, sessions, shared_sessions, spawned
from quorate.races.source import describe
from quorate.sqlbase.core import quoted

_TABLES: Final = "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p') AND oid >= 16384"
_WRITERS: Final = "SELECT pid FROM pg_stat_activity WHERE backend_xid IS NOT NULL"
# The state of a transaction in libpq.
_OPEN: Final = 2


class AlchemyFixtures:
    """See the module. `put_back` takes the place of the rollback with which the test wants to remove them."""

    def __init__(self) -> None:
        # By the name of each database that only this process uses: how to connect to it.
        self.connectors: dict[str, Callable[[], Control]] = {}
        self._kept: set[str] = set()
        self._undoing = contextlib.ExitStack()

    def commit(self, *, ends_readers: bool = False) -> None:
        """Flush the sessions, as their next query would, and commit each transaction that has written.

        With `ends_readers`, the others are committed too, and so give up their locks.
        """
        for session in sessions():
            if session.autoflush and (session.new or session.dirty or session.deleted):
                _flush(session)
        for connection, savepoints in _open_transactions().items():
            name = connection.info.dbname
            if name not in self.connectors:
                continue
            with contextlib.closing(self.connectors[name]()) as control:
                if (connection.info.backend_pid,) in control.query(_WRITERS):
                    self.keep(control)
                elif not ends_readers:
                    continue
            # The test still expects to be in its transaction, and to roll back to its savepoints.
            _send(connection, ";".join(["COMMIT AND CHAIN", *(f"SAVEPOINT {quoted(own)}" for own in savepoints)]))

    def keep(self, control: Control) -> None:
        """Make `put_back` undo what is committed from now on in a database, if it is one of SQLAlchemy."""
        [(name,)] = control.query("SELECT current_database()")
        if name in self.connectors and name not in self._kept:
            self._keep(name, set(control.query(_TABLES)))

    def _keep(self, name: str, tables: set[tuple[str]]) -> None:
        def undo() -> None:
            # The test may have dropped its tables in the meantime.
            with contextlib.suppress(UsageError, NoVerdict):
                keeper.close()
            with contextlib.suppress(NoVerdict), contextlib.closing(connect()) as control:
                for (table,) in set(control.query(_TABLES)) - tables:
                    with contextlib.suppress(control.error):
                        control.query(f"DROP TABLE IF EXISTS {table} CASCADE")

        connect = self.connectors[name]
        keeper = Keeper(lambda: KeptRows(connect(), connect()))
        self._undoing.callback(undo)
        keeper.begin_write(Footprint(is_opaque=True))
        self._kept.add(name)

    def put_back(self) -> None:
        """Remove the committed rows, and the tables that were created in their transaction."""
        self._kept.clear()
        self._undoing.close()


def call_async(method: Callable[[], object]) -> None:
    """Call a plain method of an asynchronous session or engine. An event loop of the test may wait for this call."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(asyncio.run, spawned(method)).result()


def _flush(session: Any) -> None:
    try:
        if is_async(session):
            call_async(session.flush)
        else:
            session.flush()
    except sys.modules["sqlalchemy.exc"].SQLAlchemyError as cause:
        raise NoVerdict(f"the fixtures cannot be flushed: {describe(cause)}") from None


def _open_transactions() -> dict[Any, list[str]]:
    """Return the connections of psycopg that are in a transaction, each with its savepoints from the outermost on."""
    found: dict[Any, list[str]] = {}
    for opened in list(shared_sessions.origins):
        if not hasattr(opened, "dialect"):  # a session
            continue
        if opened.closed or opened.invalidated or opened.dialect.driver not in ("psycopg", "psycopg2"):
            continue
        connection = opened.connection.driver_connection
        if connection is None or connection.closed or connection.info.transaction_status != _OPEN:
            continue
        savepoints = found.setdefault(connection, [])
        nested = opened.get_nested_transaction()
        while nested is not None:
            savepoints.insert(0, nested._savepoint)
            nested = nested._previous_nested
    return found


def _send(connection: Any, script: str) -> None:
    """Also an asynchronous connection of psycopg 3 has a plain one of libpq."""
    if hasattr(connection, "pgconn"):
        error = connection.pgconn.exec_(script.encode()).error_message.decode(errors="replace")
    else:
        error = ""
        try:
            connection.cursor().execute(script)
        except connection.Error as cause:
            error = str(cause)
    if error:
        raise NoVerdict(f"the fixtures cannot be committed: {error.splitlines()[0]}")
