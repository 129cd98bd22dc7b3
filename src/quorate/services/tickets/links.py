"""Our own connections to a database: their time limit, their isolation level, and a thread for a driver that blocks."""

import asyncio
import contextlib
import functools
import math
import queue
import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeAlias

from quorate.client import abandon, binding
from quorate.postgresql.host_order import DECLARE_RECONNECTS
from quorate.services.telemetry import untraced
from quorate.services.tickets import statements
from quorate.services.tickets.interruptions import is_server_gone, sqlstate_of
from quorate.services.tickets.sources import Rows, SourceError, TicketSource

_Requests: TypeAlias = queue.SimpleQueue[tuple[Callable[[], object], asyncio.Future[Any]] | None]

RunOwnStatement: TypeAlias = Callable[..., Rows]
"""Like `SourceLink.fetch`, but it blocks, and raises the errors of the driver."""

_LIMIT_S: Final = 5.0
_LIMIT_S_MAX: Final = 80.0
# A statement that is given up keeps its connection until it ends, so behind a long lock its repetitions would use up
# the connections of the server. Therefore the server ends such a wait before `_LIMIT_S`. That limit costs a further
# statement, so it is left out once a statement has succeeded on a connection. A link thus leaves one connection
# behind a lock. Sweeps always have the limit, because even idle processes send them.
_LOCK_WAIT_S: Final = 4.0
# A connection remembers this many. The text of a search in all schemas changes with each new tenant.
_STATEMENT_COUNT_MAX: Final = 100
_LOCK_NOT_AVAILABLE: Final = "55P03"
_CLOSED_STATES: Final = (None, "57P01", "08003", "08006")
_LOCK_ROUND_COUNT: Final = 3


def in_read_committed(run: Callable[..., Rows], *, needs_transactions: bool = False) -> RunOwnStatement:
    """Return what runs statements on a new connection to PostgreSQL, whatever the defaults of its role are.

    At a higher level, sweeps would fail for each other, and make the transactions of the application fail.
    Most writes also get the server's own `synchronous_commit`.

    `run` must send a text with several statements as one message, and return the rows of the last. They are then one
    transaction that ends by itself. A process that is paused before a COMMIT would keep its tickets from the others.
    """
    # This tells the port of a cluster that this connection need not delay a switchover; see `LimitedLink`.
    # In one text with the next statement, it would be a point for the race finder.
    run(DECLARE_RECONNECTS)
    is_plain = not needs_transactions and run("SHOW default_transaction_isolation")[0][0] == "read committed"
    without_limit = set(statements.OF_COMMANDS)

    def run_after(locks: list[str], statement: str, parameters: tuple[object, ...], schema: str) -> Rows:
        first = [statements.qualify(lock, schema) for lock in locks]
        if statements.must_be_durable(statement):
            first.append(statements.MAKE_DURABLE)
        text = statements.qualify(statement, schema)
        if is_plain and statement not in statements.SLOW:
            return run("; ".join([*first, text]), *parameters)
        run("; ".join([statements.BEGIN, *first]))
        if statement in statements.SLOW:
            run("SET LOCAL statement_timeout = 0")
        rows = run(text, *parameters)
        run("COMMIT")
        return rows

    def run_alone(statement: str, *parameters: object, schema: str = "") -> Rows:
        limit = [] if statement in without_limit else [_limit_on_locks(_LOCK_WAIT_S)]
        if statement in statements.OF_BOTH_TABLES:
            rows = run_on_both_tables(limit, statement, parameters, schema)
        else:
            rows = run_after(limit, statement, parameters, schema)
        if statement != statements.READ_DUE_STATES and len(without_limit) < _STATEMENT_COUNT_MAX:
            without_limit.add(statement)
        return rows

    def run_on_both_tables(limit: list[str], statement: str, parameters: tuple[object, ...], schema: str) -> Rows:
        deadline = time.monotonic() + _LOCK_WAIT_S
        for locks in statements.LOCKS_OF_BOTH * _LOCK_ROUND_COUNT:
            try:
                return run_after([*limit, locks], statement, parameters, schema)
            except Exception as error:
                if sqlstate_of(error) != _LOCK_NOT_AVAILABLE:
                    raise
            if not is_plain:
                run("ROLLBACK")
            if (left_s := deadline - time.monotonic()) <= 0:
                break
            limit = [_limit_on_locks(left_s)]
        raise SourceError("other transactions keep locking the tables of tickets")

    return run_alone


def _limit_on_locks(span_s: float) -> str:
    return f"SET LOCAL lock_timeout = {math.ceil(span_s * 1_000)}"


class LimitedLink:
    """Replaces a link whose server is silent, as after a failover that moves its address.

    A statement that was given up may still take effect, which is harmless for all of ours. It gets twice the time in
    its next run, in case it is only slow. If the server has closed a connection that worked, as before a switchover,
    the statement is sent once more on a new one. A statement that must connect first also gets the time to pass a lost
    host.
    """

    def __init__(self, source: TicketSource) -> None:
        self._source = source
        self._inner = source.new_link()
        self._is_connected = False
        self._limits_s: dict[str, float] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        _links.add(self)

    async def fetch(self, statement: str, *parameters: object, schema: str = "") -> Rows:
        """See `SourceLink`."""
        was_connected = self._is_connected
        while True:
            try:
                return await self._fetch_in_time(statement, parameters, schema)
            except SourceError as error:
                if is_server_gone(error.__cause__ or error):
                    self._source.failed_at = time.monotonic()
                if not (was_connected and _is_closed_connection(error.__cause__)):
                    raise
                was_connected = False

    async def _fetch_in_time(self, statement: str, parameters: tuple[object, ...], schema: str) -> Rows:
        inner = self._inner
        limit_s = self._limits_s.pop(statement, _LIMIT_S)
        request = self._start(inner.fetch(statement, *parameters, schema=schema))
        wait_s = limit_s if self._is_connected else limit_s + self._source.detour_s
        began_at = time.monotonic()
        await asyncio.wait([request], timeout=wait_s)
        self._is_connected = request.done() and not request.cancelled() and request.exception() is None
        if request.done():
            if time.monotonic() - began_at > _LIMIT_S:  # or else every second run would be given up
                self._limits_s[statement] = limit_s
            return list(request.result())
        request.cancel()  # without waiting, because a driver may first try to tell the server
        self._limits_s[statement] = min(2 * limit_s, _LIMIT_S_MAX)
        if self._inner is inner:
            self._inner = self._source.new_link()
            self._start(inner.close())
        raise SourceError(f"{self._source.title} has not answered within {wait_s:g} s")

    async def close(self) -> None:
        """See `SourceLink`."""
        self._is_connected = False
        await asyncio.wait([self._start(self._inner.close())], timeout=_LIMIT_S)

    def _start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        with untraced():  # the task copies the context
            task = asyncio.create_task(work, name="use the database of tickets")
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.remove(task)
        if not task.cancelled():
            task.exception()  # its caller may have left


class PatientLink:
    """Waits for a lock as long as it lasts, as an operator's command does. It sends some of the workers' statements."""

    def __init__(self, source: TicketSource) -> None:
        self._inner = source.new_link()

    async def fetch(self, statement: str, *parameters: object, schema: str = "") -> Rows:
        """See `SourceLink`."""
        while True:
            try:
                return await self._inner.fetch(statement, *parameters, schema=schema)
            except SourceError as error:
                # For the statements of commands, the limit is a `lock_timeout` that the operator has chosen.
                if statement in statements.OF_COMMANDS or sqlstate_of(error.__cause__ or error) != _LOCK_NOT_AVAILABLE:
                    raise

    async def close(self) -> None:
        """See `SourceLink`."""
        await self._inner.close()


def _is_closed_connection(cause: BaseException | None) -> bool:
    """A driver may notice the end of the stream before the server's last message, and then has no code."""
    return cause is not None and sqlstate_of(cause) in _CLOSED_STATES


_links: Final[weakref.WeakSet[LimitedLink]] = weakref.WeakSet()


def _leave_parent() -> None:
    """Keep a child of fork() from closing the connections of its parent."""
    if _links:
        abandon(*_links)


binding.at_fork.append(_leave_parent)


class ThreadLink:
    """Uses a connection in a thread of its own. That is a daemon, so a silent server cannot keep the process alive."""

    def __init__(self, run: RunOwnStatement, disconnect: Callable[[], None]) -> None:
        self._run = run
        self._disconnect = disconnect
        self._requests: _Requests = queue.SimpleQueue()
        threading.Thread(target=_serve, args=[self._requests, disconnect], name="quorate tickets", daemon=True).start()
        weakref.finalize(self, self._requests.put, None).atexit = False

    async def fetch(self, statement: str, *parameters: object, schema: str = "") -> Rows:
        """See `SourceLink`."""
        rows = await self._call(functools.partial(self._run, statement, *parameters, schema=schema))
        if isinstance(rows, Exception):
            raise SourceError(f"{type(rows).__name__}: {rows}") from rows
        return list(rows)

    async def close(self) -> None:
        """Disconnect after the statement in progress, without waiting for it."""
        self._call(self._disconnect).cancel()

    def _call(self, function: Callable[[], object]) -> asyncio.Future[Any]:
        answer = asyncio.get_running_loop().create_future()
        self._requests.put((function, answer))
        return answer


def _serve(requests: _Requests, disconnect: Callable[[], None]) -> None:
    for function, answer in iter(requests.get, None):
        try:
            with untraced():
                outcome = function()
        except Exception as error:  # noqa: BLE001  (`fetch` raises it)
            outcome = error
            with contextlib.suppress(Exception):
                disconnect()
        with contextlib.suppress(RuntimeError):  # the loop is closed
            answer.get_loop().call_soon_threadsafe(_answer, answer, outcome)


def _answer(answer: asyncio.Future[Any], outcome: object) -> None:
    if not answer.cancelled():
        answer.set_result(outcome)
