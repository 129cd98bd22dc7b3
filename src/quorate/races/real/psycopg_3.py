"""Passes the connections, statements and waits of psycopg 3 to `Links`.

Its asynchronous interface blocks like the plain one. Each request has an event loop of its own, so the others go on.
"""

import asyncio
import contextlib
import functools
import select
from collections.abc import Callable, Generator, Iterator
from typing import Any

from quorate.races.patching import intercept
from quorate.races.real.access import Login
from quorate.races.real.footprints import Footprint
from quorate.races.real.links import Links, finished, is_ready
from quorate.sim.running import between_tasks


class Psycopg3:
    """See the module. Creating it installs the hooks."""

    def __init__(self, links: Links, psycopg: Any) -> None:
        self._links = links
        self._psycopg = psycopg
        connection = psycopg.Connection
        # A module may have imported `connect`, which is a bound method. So the function itself must change.
        _divert(connection.connect.__func__, self._connect)
        intercept(connection, "wait", self._wait)
        intercept(connection, "_exec_command", self._command)
        intercept(connection, "pipeline", self._pipeline)
        intercept(connection, "close", self._close)
        statement = functools.partial(links.statement, returned=self._returned)
        intercept(psycopg.Cursor, "execute", functools.partial(self._execute, statement))
        intercept(psycopg.ServerCursor, "execute", functools.partial(self._execute, links.declare))
        intercept(psycopg.Cursor, "executemany", self._execute_many)
        intercept(psycopg.Cursor, "stream", self._stream)
        intercept(psycopg.Cursor, "copy", self._copy)
        self._follow_async(statement)

    def _follow_async(self, statement: Callable[..., Any]) -> None:
        def refuse(real: Any, *_: object, **__: object) -> None:
            raise self._links.refuse(f"awaits {real.__name__}() of psycopg, which only plain functions may use here")

        psycopg = self._psycopg
        connection = psycopg.AsyncConnection
        _divert(connection.connect.__func__, self._connect_async)
        intercept(connection, "wait", _awaitable(self._wait))
        intercept(connection, "_exec_command", self._command)
        intercept(connection, "pipeline", self._pipeline)
        intercept(connection, "close", _awaitable(self._close))
        intercept(psycopg.AsyncCursor, "execute", _awaitable(self._execute, statement))
        intercept(psycopg.AsyncServerCursor, "execute", _awaitable(self._execute, self._links.declare))
        intercept(psycopg.AsyncCursor, "executemany", _awaitable(self._execute_many))
        for name in ("stream", "copy"):
            intercept(psycopg.AsyncCursor, name, refuse)

    async def _connect_async(self, real: Any, *args: Any, **options: Any) -> Any:
        def on_real_loop(*args: Any, **options: Any) -> Any:
            with contextlib.closing(asyncio.SelectorEventLoop()) as loop:
                return loop.run_until_complete(real(*args, **options))

        with between_tasks():
            return self._connect(on_real_loop, *args, **options)

    def _connect(self, real: Any, kind: type, conninfo: str = "", **options: Any) -> Any:
        def connect() -> tuple[Any, str]:
            connection = real(kind, conninfo, **options)
            return connection, connection.pgconn.exec_(b"SHOW default_transaction_isolation").get_value(0, 0).decode()

        login = Login.of("psycopg", conninfo, options)
        known = self._psycopg.IsolationLevel
        levels = {known.REPEATABLE_READ: "repeatable read", known.SERIALIZABLE: "serializable"}
        return self._links.connect(login, connect, lambda one: levels.get(one.isolation_level, ""))

    def _wait(self, _real: object, connection: Any, steps: Generator[int, int, Any], *_: object, **__: object) -> Any:
        link = self._links.of(connection)
        flags = {self._psycopg.waiting.Wait.R: select.POLLIN, self._psycopg.waiting.Wait.W: select.POLLOUT}
        try:
            wanted = next(steps)
            while True:
                events = {flag: event for flag, event in flags.items() if flag & wanted}
                self._links.wait(link, sum(events.values()))
                wanted = steps.send(sum(flag for flag in events if is_ready(connection.fileno(), events[flag], 0)))
        except StopIteration as end:
            return end.value

    def _text(self, connection: Any, query: Any, values: object = None) -> str:
        cursor = self._psycopg.ClientCursor(connection)
        try:
            return str(cursor.mogrify(query, values))
        except self._psycopg.Error, TypeError, ValueError:  # such as the placeholders of a raw cursor
            return str(cursor.mogrify(query))

    def _command(
        self, real: Any, connection: Any, command: Any, *args: Any, **options: Any
    ) -> Generator[int, int, Any]:
        """The driver runs this generator for its own statements, such as COMMIT and FETCH."""
        steps = real(connection, command, *args, **options)
        if self._links.of(connection).is_in_statement:
            return (yield from steps)
        text = self._text(connection, command)
        return self._links.statement(connection, text, lambda: finished(connection.wait(steps)))

    def _execute(self, run: Any, real: Any, cursor: Any, query: Any, params: object = None, **options: Any) -> Any:
        text = self._text(cursor.connection, query, params)
        return run(cursor.connection, text, lambda: real(cursor, query, params, **options))

    def _returned(self, cursor: Any) -> list[Any]:
        """Return the rows of a statement with only their whole numbers, and leave them for the application."""
        result = cursor.pgresult
        if result is None or result.binary_tuples:
            return []
        rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
        return [[int(one) if one and len(one) < 20 and one.isdigit() else None for one in row] for row in rows]

    def _execute_many(self, real: Any, cursor: Any, query: Any, params_seq: Any, **options: Any) -> None:
        """The driver sends all rows at once, and they are one transaction at least."""
        rows = list(params_seq)
        text = ";\n".join(self._text(cursor.connection, query, row) for row in rows)
        self._links.statement(cursor.connection, text, lambda: real(cursor, query, rows, **options))

    def _stream(self, real: Any, cursor: Any, query: Any, params: object = None, **options: Any) -> Iterator[Any]:
        text = self._text(cursor.connection, query, params)
        yield from self._links.statement(cursor.connection, text, lambda: list(real(cursor, query, params, **options)))

    @contextlib.contextmanager
    def _copy(self, real: Any, cursor: Any, statement: Any, params: object = None, **options: Any) -> Iterator[Any]:
        """COPY reads at its beginning and writes at its end, so both are points."""
        connection = cursor.connection
        text = self._text(connection, statement, params)
        block = real(cursor, statement, params, **options)
        with contextlib.ExitStack() as stack:
            copy = self._links.statement(connection, text, block.__enter__)
            keeper = self._links.of(connection).keeper
            keeper.begin_write(Footprint())  # the server also works between the two
            stack.callback(keeper.end_write)
            stack.push(lambda *error: self._links.statement(connection, text, lambda: block.__exit__(*error)))
            yield copy

    def _pipeline(self, real: Any, connection: Any) -> Any:
        if not self._links.of(connection).is_in_statement:
            raise self._links.refuse("uses the pipeline mode of psycopg, whose statements are not points")
        return real(connection)

    def _close(self, real: Any, connection: Any) -> None:
        self._links.release(connection)
        real(connection)


def _awaitable(hook: Callable[..., Any], *first: object) -> Callable[..., Any]:
    """Return the hook of an asynchronous method, from that of its plain twin."""

    async def call(real: Any, *args: Any, **options: Any) -> Any:
        return hook(*first, lambda *args, **options: finished(real(*args, **options)), *args, **options)

    return call


def bypass_pools(psycopg_pool: Any) -> None:
    """Give each process connections of its own. The threads of a pool that the test has opened do not exist here."""

    def put(_real: object, _pool: object, connection: Any) -> None:
        connection._pool = None
        connection.close()

    for kind in (psycopg_pool.ConnectionPool, psycopg_pool.NullConnectionPool):
        intercept(kind, "getconn", lambda _real, pool, *_, **__: pool._connect())
        intercept(kind, "putconn", put)
        for name in ("open", "_open", "wait", "check", "close"):
            intercept(kind, name, lambda *_, **__: None)


def _divert(function: Any, hook: Callable[..., Any]) -> None:
    """Make a function without a closure call a hook, which gets a copy of the function and the arguments."""

    def diverted(*args: object, _hook: Any, **options: object) -> Any:
        return _hook(*args, **options)

    real = type(function)(function.__code__, function.__globals__, None, function.__defaults__)
    real.__kwdefaults__ = function.__kwdefaults__
    function.__code__ = diverted.__code__
    function.__defaults__ = None
    function.__kwdefaults__ = {"_hook": functools.partial(hook, real)}
