"""Admits clients to the server of this node, and keeps their places and keys. Their relays move the bytes."""

import asyncio
import hmac
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.system.operating_system import limit_private_memory
from quorate.postgresql.channel import OPERATOR_SESSION_COUNT
from quorate.postgresql.host_order import EPOCH_PARAMETER, PRIMARY_PARAMETER
from quorate.postgresql.port import messages
from quorate.postgresql.port.admission import Newcomers, Places, Verdict
from quorate.postgresql.port.client_handle import ClientHandle
from quorate.postgresql.port.context import Context, expire, now_s
from quorate.postgresql.port.drains import Drains
from quorate.postgresql.port.greetings import Condition
from quorate.postgresql.port.messages import CancelKey, Refusal, Request, Startup
from quorate.postgresql.port.other_ports import OtherPorts
from quorate.postgresql.port.own_session import OwnSession
from quorate.postgresql.port.relay_messages import CloseAfterGate, Keyed, LogIn, Unreachable
from quorate.postgresql.port.session_record import Origin, SessionRecord
from quorate.postgresql.port.session_settings import SessionSettings
from quorate.postgresql.port.streams import with_usual_timeout
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE

_REVIEW_INTERVAL_S: Final = 0.1
_CANCEL_ANSWER_S: Final = 0.5


class Sessions:
    """The connections of one route to the server of this node.

    Args:
        context: that of the port.
        newcomers: those of the port, which a client leaves with its login.
        own_session: reads the settings of the roles and databases.
        cancel: passes the request of a known session to the server.
        on_unreachable: is called when a relay cannot connect to the server.
        amend: completes the condition that the ports are told.
        is_standby: whether the sessions are those of readers on a standby.
    """

    def __init__(
        self,
        context: Context,
        newcomers: Newcomers[ClientHandle],
        own_session: OwnSession,
        cancel: Callable[[CancelKey], Awaitable[None]],
        on_unreachable: Callable[[], None],
        amend: Callable[[Condition], Condition],
        *,
        is_standby: bool = False,
    ) -> None:
        # All connections by the numbers of their clients, and those that have a key by their backends.
        self.by_number: dict[int, SessionRecord] = {}
        self.by_pid: dict[int, SessionRecord] = {}
        self.drains = Drains(context, self.by_number.values(), self.announce_condition)
        self.other_ports = OtherPorts(self._condition_for)
        self._context, self._newcomers = context, newcomers
        self._pass_cancel, self._on_unreachable = cancel, on_unreachable
        self._amend, self._is_standby = amend, is_standby
        self._places: Places[SessionRecord] = Places(context.limits.protected_login_s)
        # A connection for replication needs one of these first.
        self._senders: Places[SessionRecord] = Places(context.limits.protected_login_s)
        self._settings = SessionSettings(context, own_session, self.by_pid.values())
        self._tasks = [context.start(loop) for loop in (self._enforce_limits(), self._settings.run())]

    @property
    def count(self) -> int:
        """The number of clients that have logged in, also through other ports."""
        return self._places.session_count

    def client_hosts(self) -> dict[int, str]:
        """Return the machine of each session, by the process id of its backend."""
        return {pid: record.origin.host for pid, record in self.by_pid.items()}

    def drain_condition(self, port: str) -> Condition:
        """Return what the listener of a port must know."""
        condition = Condition(
            is_draining=self.drains.holds_connections,
            expects_cancels=self.drains.expects_cancels(port),
            has_one_certificate=self.other_ports.all_have(self._context.certificate_digest),
        )
        return self._amend(condition)

    def find(self, key: CancelKey) -> SessionRecord | None:
        """Return the session that has a key."""
        record = self.by_pid.get(key.pid)
        if record is None or record.key is None or not hmac.compare_digest(record.key.secret, key.secret):
            return None
        return record

    async def serve(
        self, client: ClientHandle, origin: Origin, request: Request | None = None, *, is_reader: bool = False
    ) -> None:
        """Serve a client until its end, given its request if that was read already. Raise Refusal or OSError.

        The client must have a relay, so that a drain that begins from now on covers it.
        """
        record = self.by_number[client.number] = SessionRecord(client, origin)
        try:
            if await self._open(record, request):
                await self._note_key(record, is_reader=is_reader)
            await client.wait_for_end()
        finally:
            del self.by_number[client.number]
            self._leave_places(record)
            if record.key is not None and self.by_pid.get(record.key.pid) is record:
                del self.by_pid[record.key.pid]

    def end_all(self) -> None:
        """Close all connections."""
        for record in self.by_number.values():
            record.end()
            self._leave_places(record)

    def close(self) -> None:
        """Close all connections and probes, and stop."""
        for task in self._tasks:
            task.cancel()
        self.end_all()
        self.other_ports.close()

    def _condition_for(self, port: str) -> Condition:
        session_tcp = {
            record.origin.number: record.client.session_tcp
            for record in self.by_pid.values()
            if record.client.session_tcp is not None and record.origin.port == port
        }
        return replace(self.drain_condition(port), session_tcp=session_tcp)

    def announce_condition(self) -> None:
        """Tell all ports at once, and not only at their next probes."""
        self.other_ports.announce_change()
        self._context.announce_change()

    # -- one client --------

    async def _open(self, record: SessionRecord, request: Request | None) -> bool:
        """Handle the request of a client. Return whether it has logged in; otherwise it was a cancel."""
        client, login_s = record.client, self._context.limits.login_s
        try:
            async with asyncio.timeout(login_s) as record.login_deadline:
                request = request or await client.read_request()
                if isinstance(request, CancelKey):
                    await self._cancel(client, request)
                    return False
                if reason := self._why_closed(request):
                    raise Refusal(messages.DATABASE_CLOSED, reason)
                await self._take_places(record, request)
                setup = self._context.setup
                address = setup.read_address if self._is_standby else setup.address
                if request.is_replication:
                    request = with_usual_timeout(request, setup.settings)
                parameters = {PRIMARY_PARAMETER: address, EPOCH_PARAMETER: self._context.epoch_text}
                client.order(LogIn(request.packet, parameters, self._is_standby, request.is_replication))
                if isinstance(result := await client.result(), Unreachable):
                    self._on_unreachable()
                    role = "standby" if self._is_standby else "primary"
                    text = f"cannot connect to the {role}'s server: {result.reason}"
                    raise Refusal(messages.CANNOT_CONNECT_NOW, text)
        except TimeoutError:
            if record.verdict is Verdict.EVICTED:
                raise self._too_many(record) from None
            raise Refusal(messages.CANNOT_CONNECT_NOW, f"the login did not finish within {login_s:g} s") from None
        finally:
            record.login_deadline = None
        if record.verdict is Verdict.EVICTED:  # in the same turn of the event loop
            raise self._too_many(record)
        self._places.confirm(record)
        self._senders.confirm(record)
        self._newcomers.discard(client)
        return True

    async def _note_key(self, record: SessionRecord, *, is_reader: bool) -> None:
        keyed = await record.client.result()
        assert isinstance(keyed, Keyed), "it follows the login"
        record.key, record.application = CancelKey(keyed.pid, keyed.secret), keyed.application
        self.by_pid[keyed.pid] = record
        self._settings.apply(record)
        if is_reader:
            self._limit_memory(keyed.pid)
        record.client.confirm_key()
        if self._context.logs_connections:
            self._context.log_session(f"a session of PostgreSQL has begun: {record.description}")

    async def _cancel(self, client: ClientHandle, key: CancelKey) -> None:
        """Handle a cancel request. One with an unknown key reaches neither the gate nor the server."""
        if self.find(key) is None:
            client.close()
            return
        await self._pass_cancel(key)
        # Drivers send their next statement once this connection is closed. If the backend were read only after that,
        # the port would take the new statement for the cancelled one, and keep the gate shut until its end.
        client.order(CloseAfterGate(_CANCEL_ANSWER_S))

    # -- limits --------

    def _limit_memory(self, pid: int) -> None:
        """A backend that the kernel kills takes its whole server down. One that is refused memory gets an error."""
        try:
            if size_bytes := self._context.setup.reader_bytes_max:
                limit_private_memory(pid, size_bytes)
        except OSError as cause:
            self._context.log("memory", f"cannot limit the memory of a reader: {cause}")

    def _why_closed(self, startup: Startup) -> str:
        if startup.user.decode(errors="replace") in (OPERATOR_ROLE, OWN_ROLE):
            return ""
        return self._context.setup.closed_databases.get(startup.database.decode(errors="replace"), "")

    async def _take_places(self, record: SessionRecord, startup: Startup) -> None:
        record.startup = startup
        if startup.is_replication:
            await self._take_place(record, self._senders, self._context.limits.sender_count_max)
        count_max = self._context.capacity.session_count
        if startup.user == OPERATOR_ROLE.encode():
            count_max += OPERATOR_SESSION_COUNT
        await self._take_place(record, self._places, count_max)

    async def _take_place(self, record: SessionRecord, places: Places[SessionRecord], count_max: int) -> None:
        record.verdict = places.request(record, record.origin.host, count_max, now_s())
        if record.verdict is Verdict.WAITING:
            record.has_verdict.clear()
            await record.has_verdict.wait()
        if record.verdict is not Verdict.ADMITTED:
            raise self._too_many(record)

    def _leave_places(self, record: SessionRecord) -> None:
        self._places.leave(record)
        self._senders.leave(record)

    def _too_many(self, record: SessionRecord) -> Refusal:
        text = f"sorry, too many clients already: the limit is {self._context.capacity.session_count}"
        if record.startup.is_replication:
            text += f", of which {self._context.limits.sender_count_max} may be for replication"
        return Refusal(messages.TOO_MANY_CONNECTIONS, text)

    async def _enforce_limits(self) -> None:
        while True:
            await asyncio.sleep(_REVIEW_INTERVAL_S)
            now = now_s()
            # In this order, the loss of a sender prevails over a place for which the same connection has waited.
            for record, verdict in (*self._places.review(now), *self._senders.review(now)):
                record.verdict = verdict
                record.has_verdict.set()
                if verdict is Verdict.EVICTED and record.login_deadline is not None:
                    expire(record.login_deadline)
            for record in self.by_pid.values() if self._context.setup.closed_databases else ():
                if reason := self._why_closed(record.startup):
                    record.end()
                    self._context.report_loss(reason)
            self._end_sessions_of_silent_ports(now)

    def _end_sessions_of_silent_ports(self, now: float) -> None:
        """A port probes several times a second. After such a silence it is dead, or has closed these sessions itself.

        Their locks would stop all other clients for a quarter of an hour, in which TCP repeats an unacknowledged reply.
        """
        outage_s = self._context.limits.outage_s
        for port in self.other_ports.forget_silent(now - outage_s):
            for record in self.by_number.values():
                if record.origin.port == port:
                    record.end()
                    self._context.report_loss(f"the port at {port} has been silent for {outage_s:g} s")
