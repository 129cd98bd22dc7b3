"""Serves connections from the server of this node. Every byte of the server passes the gate."""

import asyncio
import contextlib
import hmac
import math
from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from quorate.postgresql.channel import LEASE_S, OPERATOR_SESSION_COUNT
from quorate.postgresql.host_order import PRIMARY_PARAMETER
from quorate.postgresql.port import messages
from quorate.postgresql.port.admission import Places, Verdict
from quorate.postgresql.port.barriers import look_and_commit
from quorate.postgresql.port.cancels import Cancels
from quorate.postgresql.port.connection import Connection, Delivery, Origin, deliver
from quorate.postgresql.port.context import Context, expire, now_s, postpone
from quorate.postgresql.port.drains import Drains
from quorate.postgresql.port.gate import Gate
from quorate.postgresql.port.greetings import Condition
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.messages import CancelKey, Refusal, Request, Startup
from quorate.postgresql.port.opening import open_server, read_request
from quorate.postgresql.port.other_ports import OtherPorts
from quorate.postgresql.port.own_session import OwnSession
from quorate.postgresql.port.session_settings import SessionSettings
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, SqlFailed

_BARRIER_INTERVAL_S: Final = LEASE_S / 4
_RETRY_INTERVAL_S: Final = 0.05
_REVIEW_INTERVAL_S: Final = 0.1
_CANCEL_ANSWER_S: Final = 0.5
_READ_TIMEOUT_S: Final = 2.0


class Primary:
    """The route to the server of this node. It begins without a lease."""

    def __init__(self, context: Context, gate: Gate[Delivery]) -> None:
        # When a majority last acknowledged a barrier, or granted the lease.
        self.usable_at = -math.inf
        # When the last acknowledged barrier had begun, and when one last failed.
        self._confirmed_at = self._failed_at = -math.inf
        self._context = context
        self._gate = gate
        self._error = ""
        self._needs_barrier = asyncio.Event()
        self._places: Places[Connection] = Places(context.limits.protected_login_s)
        # A connection for replication needs one of these first.
        self._senders: Places[Connection] = Places(context.limits.protected_login_s)
        self._connections: set[Connection] = set()
        self.drains = Drains(context, self._connections, self._announce_condition)
        self._by_pid: dict[int, Connection] = {}
        self.other_ports = OtherPorts(self._condition_for)
        # A barrier has no timeout: an abandoned commit would keep its backend until a standby returns.
        self._barrier_session, self._read_session = OwnSession(context, None), OwnSession(context, _READ_TIMEOUT_S)
        self._cancels = Cancels(context, gate, self._read_session)
        self._settings = SessionSettings(context, self._read_session, self._by_pid.values())
        loops = self._run_barriers(), self._enforce_limits(), self._cancels.run(), self._settings.run()
        self._tasks = [context.start(loop) for loop in loops]

    @property
    def session_count(self) -> int:
        """The number of clients that have logged in, also through other ports."""
        return self._places.session_count

    @property
    def obstacle(self) -> str:
        """Why it is not ready."""
        return self._error or "the commits of the primary are not acknowledged by a majority"

    def is_ready(self) -> bool:
        """Return whether a new connection should be served now. Slow barriers give no lease, but let replies pass."""
        return not self._error and now_s() < self.usable_at + LEASE_S

    @property
    def is_draining(self) -> bool:
        """Whether only cancels are served now."""
        return self.drains.holds_connections

    @property
    def condition(self) -> Condition:
        """What the listener of this port must know."""
        return self._drain_condition(self._context.setup.address)

    def client_hosts(self) -> dict[int, str]:
        """Return the machine of each session, by the process id of its backend."""
        return {pid: connection.origin.host for pid, connection in self._by_pid.items()}

    def renew_lease(self, begun_at: float) -> None:
        """Handle the grants of a majority, whose WAL advances."""
        now = now_s()
        if now > self._failed_at + LEASE_S:  # since then, the next attempt has been waiting for the standbys
            self._error, self.usable_at = "", now
        deliver(self._gate.renew(begun_at, now))
        self._context.announce_change()

    async def serve(self, client: Link, origin: Origin, request: Request | None = None) -> None:
        """Serve a client until its end, given its request if that was read already. Raise Refusal or OSError."""
        connection = Connection(client, origin, self._gate, self._hold, self._context.limits.held_bytes_max)
        self._connections.add(connection)
        try:
            with contextlib.ExitStack() as cleanup:
                if await self._open(connection, request, cleanup):
                    await self._run_session(connection)
        finally:
            self._connections.discard(connection)
            self._leave_places(connection)
            if connection.key is not None and self._by_pid.get(connection.key.pid) is connection:
                del self._by_pid[connection.key.pid]

    def end_sessions(self) -> None:
        """Close all connections."""
        for connection in self._connections:
            connection.end()
            self._leave_places(connection)

    def close(self) -> None:
        """End the sessions and the barriers, and drop the held replies."""
        for task in self._tasks:
            task.cancel()
        self._barrier_session.close()
        self._read_session.close()
        self.end_sessions()
        self.other_ports.close()
        self._gate.reset()

    def _drain_condition(self, port: str) -> Condition:
        return Condition(
            is_draining=self.is_draining,
            expects_cancels=self.drains.expects_cancels(port),
            has_one_certificate=self.other_ports.all_have(self._context.certificate_digest),
        )

    def _condition_for(self, port: str) -> Condition:
        session_tcp = {
            connection.origin.number: connection.client.session_tcp
            for connection in self._by_pid.values()
            if connection.client.session_tcp is not None and connection.origin.port == port
        }
        return replace(self._drain_condition(port), session_tcp=session_tcp)

    def _announce_condition(self) -> None:
        self.other_ports.announce_change()
        self._context.announce_change()

    # -- sessions --------

    async def _open(self, connection: Connection, request: Request | None, cleanup: contextlib.ExitStack) -> bool:
        """Handle the request of a client. Return whether it has logged in."""
        login_s = self._context.limits.login_s
        try:
            async with asyncio.timeout(login_s) as connection.login_deadline:
                request = request or await read_request(connection.client, self._context.tls)
                if isinstance(request, CancelKey):
                    await self._cancel(request)
                    return False
                if reason := self._why_closed(request):
                    raise Refusal(messages.DATABASE_CLOSED, reason)
                await self._take_places(connection, request)
                connection.server = await self._connect()
                cleanup.callback(connection.server.close)
                connection.server.write(request.packet)
                connection.client.relay_to(connection.server, connection.on_request)
                while (message := await self._pass_message(connection)) != messages.AUTHENTICATION_OK:
                    if not message:
                        await self._wait_for_replies(connection)
                        return False
        except TimeoutError:
            if connection.verdict is Verdict.EVICTED:
                raise self._too_many(connection) from None
            raise Refusal(messages.CANNOT_CONNECT_NOW, f"the login did not finish within {login_s:g} s") from None
        finally:
            connection.login_deadline = None
        if connection.verdict is Verdict.EVICTED:  # in the same turn of the event loop
            raise self._too_many(connection)
        self._places.confirm(connection)
        self._senders.confirm(connection)
        self._context.newcomers.discard(connection.client)
        return True

    def _why_closed(self, startup: Startup) -> str:
        if startup.user.decode(errors="replace") in (OPERATOR_ROLE, OWN_ROLE):
            return ""
        return self._context.setup.closed_databases.get(startup.database.decode(errors="replace"), "")

    async def _take_places(self, connection: Connection, startup: Startup) -> None:
        connection.startup = startup
        if startup.is_replication:
            await self._take_place(connection, self._senders, self._context.limits.sender_count_max)
        count_max = self._context.capacity.session_count
        if startup.user == OPERATOR_ROLE.encode():
            count_max += OPERATOR_SESSION_COUNT
        await self._take_place(connection, self._places, count_max)

    async def _take_place(self, connection: Connection, places: Places[Connection], count_max: int) -> None:
        connection.verdict = places.request(connection, connection.origin.host, count_max, now_s())
        if connection.verdict is Verdict.WAITING:
            connection.has_verdict.clear()
            await connection.has_verdict.wait()
        if connection.verdict is not Verdict.ADMITTED:
            raise self._too_many(connection)

    def _leave_places(self, connection: Connection) -> None:
        self._places.leave(connection)
        self._senders.leave(connection)

    def _too_many(self, connection: Connection) -> Refusal:
        text = f"sorry, too many clients already: the limit is {self._context.capacity.session_count}"
        if connection.startup.is_replication:
            text += f", of which {self._context.limits.sender_count_max} may be for replication"
        return Refusal(messages.TOO_MANY_CONNECTIONS, text)

    async def _connect(self) -> Link:
        try:
            return await open_server(await self._context.hosts.connect(self._context.server_address), self._context.tls)
        except OSError as cause:
            self._needs_barrier.set()  # if that fails too, further connections are held
            raise Refusal(messages.CANNOT_CONNECT_NOW, f"cannot connect to the primary's server: {cause}") from cause

    async def _run_session(self, connection: Connection) -> None:
        while (message := await self._pass_message(connection)) and not message.startswith(messages.READY_FOR_QUERY):
            if message.startswith(messages.BACKEND_KEY_DATA):
                connection.key = messages.parse_backend_key(message)
                self._by_pid[connection.key.pid] = connection
                self._settings.apply(connection)
                connection.reply(messages.parameter_status(PRIMARY_PARAMETER, self._context.setup.address))
                if self._context.logs_connections:
                    self._context.log_session(f"a session of PostgreSQL has begun: {connection.description}")
        await connection.server.pump(connection.on_reply)
        await self._wait_for_replies(connection)

    async def _pass_message(self, connection: Connection) -> bytes:
        """Pass one message of the server to the client, and return it; empty at the end of the connection."""
        try:
            header = await connection.server.peek(messages.MESSAGE_HEADER_BYTES)
            message = await connection.server.take(messages.message_size(header))
        except ConnectionError:
            return b""
        connection.on_reply(message)
        return message

    async def _wait_for_replies(self, connection: Connection) -> None:
        if connection.held:
            await self._pass_gate()

    async def _enforce_limits(self) -> None:
        limits = self._context.limits
        while True:
            await asyncio.sleep(_REVIEW_INTERVAL_S)
            now = now_s()
            # In this order, the loss of a sender prevails over a place for which the same connection has waited.
            for connection, verdict in (*self._places.review(now), *self._senders.review(now)):
                connection.verdict = verdict
                connection.has_verdict.set()
                if verdict is Verdict.EVICTED and connection.login_deadline is not None:
                    expire(connection.login_deadline)
            for connection in self._connections if self._gate.is_holding else ():
                if connection.held:
                    self._limit_held_replies(connection, now)
            for pid in self._gate.stalled_cancels(now - limits.cancel_s):
                if pid in self._by_pid:
                    self._by_pid[pid].end()
                    self._context.report_loss(f"their cancels had no effect within {limits.cancel_s:g} s")
            for connection in self._by_pid.values() if self._context.setup.closed_databases else ():
                if reason := self._why_closed(connection.startup):
                    connection.end()
                    self._context.report_loss(reason)
            self._end_sessions_of_silent_ports(now)

    def _limit_held_replies(self, connection: Connection, now: float) -> None:
        """A barrier takes as long as the WAL before it, so the limits count only the time without progress."""
        limits, login = self._context.limits, connection.login_deadline
        if now > max(connection.held[0][0], self.usable_at) + limits.held_reply_s:
            connection.end()
            self._context.report_loss(f"their replies have waited {limits.held_reply_s:g} s for a majority")
        elif login is not None and connection.verdict is Verdict.ADMITTED and self.is_ready():
            postpone(login, limits.login_s)

    def _end_sessions_of_silent_ports(self, now: float) -> None:
        """A port probes several times a second. After such a silence it is dead, or has closed these sessions itself.

        Their locks would stop all other clients for a quarter of an hour, in which TCP repeats an unacknowledged reply.
        """
        outage_s = self._context.limits.outage_s
        for port in self.other_ports.forget_silent(now - outage_s):
            for connection in self._connections:
                if connection.origin.port == port:
                    connection.end()
                    self._context.report_loss(f"the port at {port} has been silent for {outage_s:g} s")

    # -- cancels --------

    async def _cancel(self, key: CancelKey) -> None:
        """Handle a cancel request. One with an unknown key reaches neither the gate nor the server."""
        target = self._by_pid.get(key.pid)
        if target is None or target.key is None or not hmac.compare_digest(target.key.secret, key.secret):
            return
        await self._cancels.cancel(key)
        # Drivers send their next statement once this connection is closed. If the backend were read only after that,
        # the port would take the new statement for the cancelled one, and keep the gate shut until its end.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_CANCEL_ANSWER_S):
                await self._pass_gate()

    # -- barriers --------

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Hold all replies during a block."""
        self._gate.pause()
        try:
            yield
        finally:
            deliver(self._gate.resume(now_s()))
            self._needs_barrier.set()

    async def wait_for_barrier(self, on_progress: Callable[[], None]) -> None:
        """Return when a majority has all WAL up to now. After `close`, that is never."""
        asked_at = progressed_at = now_s()
        while self._confirmed_at <= asked_at:
            if self.usable_at > progressed_at:
                progressed_at = self.usable_at
                on_progress()
            self._needs_barrier.set()
            await self._context.wait_for_change()

    def _hold(self, delivery: Delivery) -> None:
        self._gate.hold(delivery)
        self._needs_barrier.set()

    async def _pass_gate(self) -> None:
        """Wait as long as a reply would that arrives now."""
        if now_s() >= self._gate.open_until:
            has_passed = asyncio.Event()
            self._hold(has_passed.set)
            await has_passed.wait()

    async def _run_barriers(self) -> None:
        while True:
            self._needs_barrier.clear()
            barrier = self._gate.begin_barrier(now_s())
            try:
                backends = await self._barrier_session.run(look_and_commit, [cancel.pid for cancel in barrier.cancels])
            except SqlFailed as cause:
                self._gate.shut()
                self._error, self._failed_at = f"the port cannot commit on the primary: {cause}", now_s()
                self._context.log("barrier", f"cannot commit: {cause}")
                await asyncio.sleep(_RETRY_INTERVAL_S)
                continue
            self._error, self.usable_at = "", now_s()
            self._confirmed_at = barrier.begun_at
            deliver(self._gate.acknowledge(barrier, backends, self.usable_at))
            self._context.announce_change()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(barrier.begun_at + _BARRIER_INTERVAL_S - now_s()):
                    await self._needs_barrier.wait()
