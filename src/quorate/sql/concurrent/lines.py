"""The connections on which a client talks to coordinators.

A request for a lock may wait, and replies keep their order. So a transaction has a line of its own, from its first lock
to its end. If that line closes, as it does when the process dies, the node releases the locks at once.
"""

import asyncio
import contextlib
from typing import Any, Final, cast

from quorate.api import Socket
from quorate.base.env import Address
from quorate.client import ClosedError, Connection, Database, RemoteExecutor, fork_count
from quorate.kernel import seconds
from quorate.kernel.errors import Overloaded, Unreachable
from quorate.sql.databases.keys import PASSING

_IDLE_COUNT_MAX: Final = 32
# After a longer pause, a firewall may have forgotten a connection.
_IDLE_FOR: Final = seconds(30)


class Line:
    """Carries one request at a time. It connects when it is first used, and again after a failure."""

    def __init__(self, lines: "Lines") -> None:
        self.idle_since_ns = 0
        self._lines = lines
        self._socket: Socket | None = None
        self._connection: Connection | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def call(self, runner: Any, args: list[bytes]) -> bytes:
        """Make a request from a thread other than the loop of the client; directly, if the client is synchronous."""
        lines, remote = self._lines, self._lines.remote
        if remote is None or remote.route is None or runner.sockets is None or runner.is_current:
            reply: bytes = runner.run(self.request(args))
            return reply
        if lines.db.is_closed:
            raise ClosedError("this database is closed")
        address = lines.address if self._socket is None else self._socket.route.address
        try:
            if self._socket is None:
                try:
                    self._socket = Socket(remote.route._replace(address=address), lines.timeout_s)
                except OSError as cause:
                    raise Unreachable(f"no node answers at {address}: {cause}") from cause
            reply = self._socket.request(args, lines.timeout_s)
        except BaseException as cause:
            self._on_failure(cause, address)
            raise
        return cast("bytes", reply)

    async def request(self, args: list[bytes], timeout_s: float | None = None) -> bytes:
        """Make a request on the loop of the client."""
        lines, timeout_s = self._lines, timeout_s or self._lines.timeout_s
        if lines.remote is None:
            reply: bytes = await lines.db.executor.admin([b"SQL", *args[1:3], b"default", b"admin", *args[4:]])
            return reply
        connection = self._connection if self._connection and self._connection.is_open else None
        address = (connection and connection.address) or lines.address
        try:
            if connection is None:
                self._loop = asyncio.get_running_loop()
                try:
                    async with asyncio.timeout(timeout_s):
                        connection = self._connection = await lines.remote.connect_to(address)
                except TimeoutError:
                    raise Unreachable(f"no answer from {address}; nothing was sent") from None
            reply = await connection.request(args, timeout_s)
        except BaseException as cause:
            self._on_failure(cause, address)
            raise
        return cast("bytes", reply)

    def _on_failure(self, cause: BaseException, address: Address) -> None:
        if not isinstance(cause, Overloaded):
            self.close()
        if isinstance(cause, PASSING) and not isinstance(cause, Overloaded):
            self._lines.leave(address)

    def close(self) -> None:
        """Close its connections. Any thread may call this."""
        socket, connection, self._socket, self._connection = self._socket, self._connection, None, None
        if socket is not None:
            socket.interrupt()  # a child process may have inherited it
            socket.close()
        if connection is not None and self._loop is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(connection.close)


class Lines:
    """The lines of one client in one process. Any thread may use it."""

    def __init__(self, db: Database) -> None:
        self.db = db
        executor = getattr(db.executor, "_client", db).executor  # an app forwards the commands of other loops
        self.remote = executor if isinstance(executor, RemoteExecutor) else None
        self.timeout_s = 0.0 if self.remote is None else max(1.0, self.remote.attempt_timeout / 1e9)
        self._now = db.executor.env.clock.now
        self._fork_count = fork_count()
        self._address: Address | None = None
        self._idle: list[Line] = []
        self._all: dict[Line, None] = {}
        db.on_closed.append(self._close)

    @property
    def address(self) -> Address:
        """The node for new connections."""
        assert self.remote is not None, "only a remote client connects"
        return self._address or self.remote.address or self.remote.addresses[0]

    def leave(self, failed: Address) -> None:
        """Use the next node, unless another line has already left this one."""
        if self.remote is not None and self.address == failed:
            known = list(self.remote._addresses)
            self._address = known[(known.index(failed) + 1) % len(known) if failed in known else 0]
            for line in list(self._idle):
                line.idle_since_ns -= _IDLE_FOR

    def take(self) -> Line:
        """Return a line that the caller must give back."""
        try:
            line = self._idle.pop()
        except IndexError:
            self._all[line := Line(self)] = None
        if self._now() - line.idle_since_ns >= _IDLE_FOR:
            line.close()
        return line

    def give_back(self, line: Line) -> None:
        """Keep a line for later transactions."""
        line.idle_since_ns = self._now()
        if len(self._idle) < _IDLE_COUNT_MAX and not self.db.is_closed:
            self._idle.append(line)
        else:
            self._all.pop(line, None)
            line.close()

    def _close(self) -> None:
        for line in list(self._all) if self._fork_count == fork_count() else ():
            line.close()


def lines_of(db: Database) -> Lines:
    """Return the lines of a client."""
    name = f"sql lines {fork_count()}"
    lines: Lines = db.extensions.get(name) or db.extensions.setdefault(name, Lines(db))
    return lines
