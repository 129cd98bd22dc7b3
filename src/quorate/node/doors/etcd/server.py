"""The connections of the etcd port, their limits, and its periodic work."""

import asyncio
import contextlib
import socket
import ssl
from collections import deque
from collections.abc import Sequence
from itertools import count
from typing import Final, cast

from quorate.base.env import Address, Listener
from quorate.node.doors.access import Users
from quorate.node.doors.etcd.call import CALL_BYTES, LASTING, Call
from quorate.node.doors.etcd.gateway import GatewaySession
from quorate.node.doors.etcd.grpc import PREFACE, GRPCSession
from quorate.node.doors.etcd.logins import Logins
from quorate.node.doors.etcd.replica import NO_LEADER, Replica
from quorate.node.doors.etcd.service import Service, requires_leader
from quorate.node.store import etcd

PROGRESS_INTERVAL_S: Final = 5
_LEADERLESS_S_MAX: Final = 3
_GOAWAY_S, _GOAWAY_COUNT_MAX = 0.1, 10
_TURN_BYTES: Final = 128 << 10
_MEASURE_AFTER_BYTES: Final = 16 << 20


class EtcdServer:
    """The etcd port of one node.

    Args:
        replica: The state.
        users: The users of the cluster.
        connection_count_max: Above it, the connection that has been idle longest is closed, or else the new one.
        held_bytes_max: Memory of all connections. Above it, those that use the most are closed.
    """

    def __init__(self, replica: Replica, users: Users, *, connection_count_max: int, held_bytes_max: int) -> None:
        self.replica = replica
        self.service = Service(replica, Logins(replica, users))
        # In the order of their last calls.
        self.connections: dict[Connection, None] = {}
        self.call_count = self.dropped_count = 0
        self._connection_count_max = connection_count_max
        self.held_bytes_max = held_bytes_max
        self._listener: Listener | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._unmeasured_bytes = self._turn_bytes = 0
        self._paced: deque[tuple[asyncio.Future[None], int]] = deque()

    async def start(self, address: Address, tls: ssl.SSLContext | None, *, public_host: str) -> Address:
        """Listen, and return the address in use. Raise OSError if it cannot be bound."""
        self._listener = await self.replica.env.streams.listen(address, lambda: Connection(self), tls=tls)
        host = f"[{public_host}]" if ":" in public_host else public_host
        url = f"{'https' if tls else 'http'}://{host}:{self._listener.address.port}"
        keep = self.replica.env.background.keep
        self._tasks = [keep(self._tick, "watch etcd clients"), keep(lambda: self._maintain(url), "compact etcd")]
        self.replica.node.on_missed[self.service.watches.look] = None
        return self._listener.address

    async def stop(self) -> None:
        """Give pending calls a second to finish, and close all connections."""
        if self._listener is not None:
            self._listener.close()
        for connection in list(self.connections):
            if isinstance(connection.session, GRPCSession):
                connection.session.go_away()
            # Without this status, etcd's client gives up a watch instead of continuing it on another node.
            for call in [call for call in connection.running if call.name in LASTING]:
                call.finish(etcd.EtcdError(etcd.Code.UNAVAILABLE, "server stopped"))
        for _ in range(_GOAWAY_COUNT_MAX if self.connections else 0):
            await asyncio.sleep(_GOAWAY_S)
            if all(call.name in LASTING for one in self.connections for call in one.running):
                break
        for connection in list(self.connections):
            self._tasks += filter(None, connection.running.values())
            connection.abort()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def numbers(self) -> dict[str, int]:
        """Return metrics by name."""
        state = self.replica.history().state
        return {
            "etcd_connections": len(self.connections),
            "etcd_connections_dropped": self.dropped_count,
            "etcd_calls": self.call_count,
            "etcd_watchers": self.service.watches.watcher_count,
            "etcd_revision": state.revision,
            "etcd_history_bytes": state.history_bytes,
        }

    async def _tick(self) -> None:
        leaderless_s = 0
        for second in count(1):
            await asyncio.sleep(1)
            leaderless_s = 0 if self.replica.group.leader else leaderless_s + 1
            for connection in list(self.connections):
                if isinstance(connection.session, GRPCSession):
                    connection.session.renew_credit()
                for call in connection.running if leaderless_s >= _LEADERLESS_S_MAX else ():
                    if call.name == "Watch" and requires_leader(call):
                        call.finish(etcd.EtcdError(*NO_LEADER))
            self.service.watches.look()  # in case a snapshot has paused the watches and then failed
            if second % PROGRESS_INTERVAL_S == 0:
                self.service.watches.notify_progress()

    async def _maintain(self, url: str) -> None:
        """Publish the address of the port, and free compacted revisions a second later, when watchers have them."""
        replica, node, compacted = self.replica, self.replica.env.node, 0
        while True:
            with contextlib.suppress(etcd.EtcdError):
                is_known = replica.history().space.value(etcd.CLIENT_URL % node, bytes) == url.encode()
                if not is_known and replica.group.leader and replica.store.format >= 2:
                    await replica.ask("Announce", etcd.messages.Member(node, clientURLs=[url]))
                while replica.history().state.oldest < compacted:
                    await replica.ask("Collect", etcd.messages.Compact(compacted))
            compacted = replica.history().state.compacted
            await asyncio.sleep(1)

    # -- limits --------

    def admit(self, connection: "Connection") -> None:
        """Add a connection. Calls that are incomplete or lack a login do not protect another one."""
        self.connections[connection] = None
        if len(self.connections) > self._connection_count_max:
            self.dropped_count += 1
            next(one for one in self.connections if not any(call.is_authorized for call in one.running)).abort()

    def note_bytes(self, size_bytes: int) -> None:
        """Count memory that a connection may now hold; enforce the limit whenever enough has come together."""
        self._unmeasured_bytes += size_bytes
        if self._unmeasured_bytes > _MEASURE_AFTER_BYTES:
            self._unmeasured_bytes = total_bytes = 0
            sizes = {connection: connection.held_bytes for connection in self.connections}
            for connection in sorted(sizes, key=sizes.__getitem__):
                total_bytes += sizes[connection]
                if total_bytes > self.held_bytes_max:
                    self.dropped_count += 1
                    connection.abort()

    def try_pace(self, size_bytes: int) -> bool:
        """Return whether this turn of the event loop has time to decode a request, and if so count it."""
        if self._turn_bytes >= _TURN_BYTES:
            return False
        if not self._turn_bytes:
            self.replica.env.clock.call_soon(self._next_turn)
        self._turn_bytes += size_bytes
        return True

    async def pace(self, size_bytes: int) -> None:
        """Wait for a turn of the event loop that has time to decode a request, so that heartbeats are not delayed."""
        if not self.try_pace(size_bytes):
            self._paced.append((asyncio.get_running_loop().create_future(), size_bytes))
            await self._paced[-1][0]

    def _next_turn(self) -> None:
        self._turn_bytes = 0
        while self._paced and self.try_pace(self._paced[0][1]):
            future, _size_bytes = self._paced.popleft()
            if not future.done():
                future.set_result(None)


class Connection(asyncio.Protocol):
    """One client. Its first bytes decide between gRPC and the JSON gateway."""

    def __init__(self, server: EtcdServer) -> None:
        self.server = server
        self.host = ""
        self.session: GRPCSession | GatewaySession | None = None
        self.running: dict[Call, asyncio.Task[None] | None] = {}
        self.is_writable = True
        self._first_bytes = b""
        self._output = bytearray()
        self._is_held = self._is_closed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register with the server."""
        self._transport = cast("asyncio.Transport", transport)
        self.host = (transport.get_extra_info("peername") or ("",))[0]
        if raw := transport.get_extra_info("socket"):  # a quiet watch would otherwise outlive its client's machine
            with contextlib.suppress(OSError):  # macOS refuses options once the peer has reset the connection
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self.server.admit(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """End all calls."""
        del exc
        self.server.connections.pop(self, None)
        self._end_calls()

    def data_received(self, data: bytes) -> None:
        """Pass bytes to the session."""
        self.server.note_bytes(len(data))
        if self._is_closed:
            return
        if self.session is None:
            data = self._first_bytes + data
            if len(data) < len(PREFACE) and PREFACE.startswith(data):
                self._first_bytes = data
                return
            self.session = GRPCSession(self) if data.startswith(PREFACE) else GatewaySession(self)
            data = data.removeprefix(PREFACE)
        self.session.feed(data)

    def pause_writing(self) -> None:
        """Hold back the events of watches."""
        self.is_writable = False

    def resume_writing(self) -> None:
        """Continue the watches."""
        self.is_writable = True
        for call in self.running:
            call.on_writable()

    @property
    def held_bytes(self) -> int:
        """The approximate memory of requests and responses. Complexity: O(calls)."""
        calls: set[Call] = {*self.running, *(self.session.calls.values() if self.session else ())}
        return sum(call.held_bytes for call in calls) + len(self._output) + self._transport.get_write_buffer_size()

    def begin(self, calls: Sequence[Call]) -> None:
        """Start to answer calls."""
        if not self._is_closed:
            server = self.server
            server.call_count += len(calls)
            server.connections[self] = server.connections.pop(self)
            server.service.submissions.begin(calls)
            server.note_bytes(CALL_BYTES * len(calls))

    def hold_input(self, *, is_held: bool) -> None:
        """Stop or continue reading."""
        if is_held != self._is_held and not self._is_closed:
            self._is_held = is_held
            (self._transport.pause_reading if is_held else self._transport.resume_reading)()

    def write(self, data: bytes) -> None:
        """Send bytes, together with all others of this turn of the event loop."""
        if not self._output:
            self.server.replica.env.clock.call_soon(self._flush)
        self._output += data

    def _flush(self) -> None:
        data, self._output = self._output, bytearray()
        if data and not self._transport.is_closing():
            self._transport.write(data)
            self.server.note_bytes(len(data))

    def close(self) -> None:
        """Close after the pending output."""
        self._flush()
        self._end_calls()
        self._transport.close()

    def abort(self) -> None:
        """Close at once."""
        self.connection_lost(None)
        self._transport.abort()

    def _end_calls(self) -> None:
        self._is_closed = True
        for call in self.running:
            call.close()
