"""Passes the connections, statements and waits of psycopg2 to `Links`.

Its classes are written in C and cannot be changed, so each connection and cursor gets a subclass.
"""

import functools
import select
import threading
from collections.abc import Callable
from typing import Any, Final

from quorate.kernel.processes import per_process
from quorate.races.patching import intercept
from quorate.races.real.access import Login
from quorate.races.real.links import LOCAL_VERBS, Links, is_ready
from quorate.races.statements import Reading
from quorate.sim.running import running_incarnation

_COPY_LOCK_TIMEOUT: Final = "1s"


class Psycopg2:
    """See the module. Creating it installs the hooks."""

    def __init__(self, links: Links, psycopg2: Any) -> None:
        self._links = links
        self._psycopg2 = psycopg2
        self._extensions = psycopg2.extensions
        self._subclasses: dict[type, type] = {}
        self._connection_hooks: dict[str, Callable[..., Any]] = {
            "cursor": self._cursor,
            "commit": lambda real, one: links.statement(one, "COMMIT", lambda: real(one)),
            "rollback": lambda real, one: links.statement(one, "ROLLBACK", lambda: real(one)),
            **dict.fromkeys(("close", "reset"), self._release),
            **dict.fromkeys(("lobject", "tpc_begin"), self._refuse),
        }
        self._cursor_hooks: dict[str, Callable[..., Any]] = {
            "execute": self._execute,
            "executemany": self._execute_many,
            "callproc": self._call_function,
            "copy_expert": self._copy_expert,
            "copy_from": functools.partial(self._copy_table, "FROM STDIN"),
            "copy_to": functools.partial(self._copy_table, "TO STDOUT"),
            **dict.fromkeys(("fetchone", "fetchmany", "fetchall", "scroll", "__next__"), self._fetch),
        }
        psycopg2._connect = functools.partial(self._connect, psycopg2._connect)
        self._extensions.set_wait_callback(self._wait)

    def _subclass(self, base: type, hooks: dict[str, Callable[..., Any]], **members: object) -> type:
        if not isinstance(base, type):
            raise self._links.refuse("gives psycopg2 a factory that is not a class")
        if base not in self._subclasses:
            self._subclasses[base] = type(base.__name__, (base,), members)
            for name, hook in hooks.items():
                intercept(self._subclasses[base], name, hook)
        return self._subclasses[base]

    def _connect(self, real: Any, dsn: str, connection_factory: Any = None, **options: Any) -> Any:
        def connect() -> tuple[Any, str]:
            connection = real(dsn, connection_factory=kind)
            cursor = extensions.cursor(connection)
            cursor.execute("SHOW default_transaction_isolation")
            extensions.connection.rollback(connection)
            return connection, cursor.fetchone()[0]

        if any(options.values()):
            raise self._links.refuse("awaits psycopg2; here only the calls of plain functions are points")
        extensions = self._extensions
        kind = self._subclass(connection_factory or extensions.connection, self._connection_hooks)
        levels = {
            extensions.ISOLATION_LEVEL_REPEATABLE_READ: "repeatable read",
            extensions.ISOLATION_LEVEL_SERIALIZABLE: "serializable",
        }
        login = Login.of("psycopg2", dsn, {})
        return self._links.connect(login, connect, lambda one: levels.get(one.isolation_level, ""))

    def _wait(self, connection: Any) -> None:
        link = self._links.of(connection) if running_incarnation() else None
        while (state := connection.poll()) != self._extensions.POLL_OK:
            events = select.POLLIN if state == self._extensions.POLL_READ else select.POLLOUT
            if link is None:  # it is connecting
                is_ready(connection.fileno(), events, None)
            else:
                self._links.wait(link, events)
        # The driver itself sends statements that begin a transaction or change a setting. A cursor that was not made
        # by its connection has no hooks. Both are only seen here.
        if link and not link.is_in_statement:
            verb = Reading.of(link.keeper.last_statement(link.pid)).verb
            if verb not in (*LOCAL_VERBS, "rollback", "abort", "discard"):
                link.keeper.note_unannounced_write()
                raise self._links.refuse("uses a cursor that does not come from connection.cursor()")

    def _cursor(
        self, real: Any, connection: Any, name: Any = None, cursor_factory: Any = None, *args: Any, **options: Any
    ) -> Any:
        base = cursor_factory or type(real(connection))
        kind = self._subclass(base, self._cursor_hooks, rowcount=property(self._row_count), _total=None)
        options.update(zip(("withhold", "scrollable"), args, strict=False))
        return real(connection, name, cursor_factory=kind, **options)

    def _row_count(self, cursor: Any) -> Any:
        if cursor._total is None:
            return self._extensions.cursor.rowcount.__get__(cursor)
        return cursor._total

    def _release(self, real: Any, connection: Any) -> None:
        self._links.release(connection)
        real(connection)

    def _refuse(self, real: Any, *_: object, **__: object) -> None:
        raise self._links.refuse(f"calls {real.__name__}(), which a proof cannot undo")

    def _text(self, cursor: Any, query: Any, values: object = None) -> str:
        encoding = self._extensions.encodings[cursor.connection.encoding]
        return str(cursor.mogrify(query, values).decode(encoding))

    def _execute(self, real: Any, cursor: Any, query: Any, vars: object = None) -> Any:  # noqa: A002  (the driver's name)
        cursor._total = None
        text = self._text(cursor, query, vars)
        if cursor.name:
            return self._links.declare(cursor.connection, text, functools.partial(real, cursor, query, vars))
        results = []

        def call() -> Any:
            results.append(real(cursor, query, vars))
            return cursor  # its `rowcount` shows whether the statement has changed anything

        self._links.statement(cursor.connection, text, call, self._returned)
        return results[0]

    def _returned(self, cursor: Any) -> list[Any]:
        """Return the rows of a statement, and leave them for the application."""
        if cursor.description is None or cursor.rowcount < 1:
            return []
        factory = cursor.row_factory
        cursor.row_factory = None
        rows: list[Any] = self._extensions.cursor.fetchall(cursor)
        cursor.row_factory = factory
        self._extensions.cursor.scroll(cursor, 0, "absolute")
        return rows

    def _execute_many(self, _real: object, cursor: Any, query: Any, vars_list: Any) -> None:
        """The driver sends one statement after another, so each is a point."""
        counts = []
        for values in vars_list:
            cursor.execute(query, values)
            counts.append(cursor.rowcount)
        cursor._total = -1 if -1 in counts else sum(counts)

    def _call_function(self, real: Any, cursor: Any, name: str, *args: Any, **options: Any) -> Any:
        text = f"SELECT * FROM {name}()"
        return self._links.statement(cursor.connection, text, lambda: real(cursor, name, *args, **options))

    def _fetch(self, real: Any, cursor: Any, *args: Any, **options: Any) -> Any:
        call = functools.partial(real, cursor, *args, **options)
        if cursor.name is None:
            return call()
        return self._links.statement(cursor.connection, "FETCH", call)

    def _copy_expert(self, real: Any, cursor: Any, sql: Any, *args: Any, **options: Any) -> None:
        self._copy(cursor.connection, self._text(cursor, sql), lambda: real(cursor, sql, *args, **options))

    def _copy_table(self, way: str, real: Any, cursor: Any, file: Any, table: str, *args: Any, **options: Any) -> None:
        text = f"COPY {self._extensions.quote_ident(table, cursor)} {way}"
        self._copy(cursor.connection, text, lambda: real(cursor, file, table, *args, **options))

    def _copy(self, connection: Any, text: str, call: Callable[[], None]) -> None:
        """The driver cannot report a wait during COPY, so no other actor could ever free the lock."""

        def run() -> None:
            cursor = self._extensions.cursor(connection)
            cursor.execute(
                f"SELECT current_setting('lock_timeout'), set_config('lock_timeout', '{_COPY_LOCK_TIMEOUT}', false)"
            )
            self._extensions.set_wait_callback(None)
            try:
                call()
            except self._psycopg2.errors.LockNotAvailable:
                raise self._links.refuse("waits for a lock in COPY, which only psycopg 3 can report") from None
            finally:
                self._extensions.set_wait_callback(self._wait)
                if connection.info.transaction_status != self._extensions.TRANSACTION_STATUS_INERROR:
                    cursor.execute("SET lock_timeout = %s", cursor.fetchone()[:1])

        self._links.statement(connection, text, run)


def separate_pools(pool: Any) -> None:
    """Give each process an empty copy of each pool."""
    per_process(pool.AbstractConnectionPool, _pool=lambda _: [], _used=lambda _: {}, _rused=lambda _: {})
    per_process(pool.ThreadedConnectionPool, _lock=lambda _: threading.Lock())
