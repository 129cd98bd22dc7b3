"""The Redis server of a node: accepts connections and holds their shared state."""

import asyncio
import ssl
from collections.abc import Callable
from typing import Final

from quorate.deprecated import old_code
from quorate.doors.access import Users, configured_users
from quorate.doors.resp import commands
from quorate.doors.resp.accounts import Accounts
from quorate.doors.resp.blocking import Blocking
from quorate.doors.resp.config import RespConfig
from quorate.doors.resp.connection import Connection
from quorate.doors.resp.memory import ClientMemory
from quorate.doors.resp.notifications import Notifications
from quorate.doors.resp.pubsub import PubSub
from quorate.doors.resp.sentinel import Sentinel
from quorate.doors.resp.settings import Settings
from quorate.doors.resp.tracking import Tracking
from quorate.doors.resp.watches import Watches
from quorate.env import Address, Env, Listener, Timer, Tracer
from quorate.kernel import SECOND, Duration, seconds
from quorate.kernel.errors import UsageError
from quorate.replication import Timings
from quorate.store import Backend, ReplyError

_HOUSEKEEPING_INTERVAL: Final = SECOND
# Clients that wait for elements get an error when the node had no leader for this long, as other requests do.
_LEADERLESS_MAX: Final = seconds(5)
# The end of this event loop iteration.
_SOON: Final = Duration(0)
_STOPPING: Final = ReplyError("UNREACHABLE", "the node is stopping; connect to another one")
_TOO_MANY: Final = ReplyError("ERR", "max number of clients reached")

assert commands.__name__, "importing the package registers the commands"


class RespServer:
    """Serves the Redis protocol, versions 2 and 3, in front of a backend.

    Args:
        env: provides streams and the clock.
        backend: the node.
        config: limits and passwords.
        users: those of the node; they replace the passwords in `config`.

    Example (see tests/contract/test_resp_clients.py for a complete one):
        server = RespServer(env, backend, RespConfig())
        address = await server.start(Address("127.0.0.1", 0))
    """

    def __init__(
        self,
        env: Env,
        backend: Backend,
        config: RespConfig | None = None,
        timings: Timings | None = None,
        users: Users | None = None,
    ) -> None:
        self.env = env
        self.clock = env.clock
        self.backend = backend
        self.config = config or RespConfig()
        passwords = {"default": self.config.password or "", **self.config.users}
        self.users = users or Users(env, configured_users(passwords, {}))
        self.accounts = Accounts(self, self.users)
        self.pubsub = PubSub()
        self.sentinel = Sentinel(self)
        # Returns the address at which the configuration says that clients reach this node, if it does.
        self.announced_address: Callable[[], str] = lambda: ""
        self.watches = Watches(backend)
        self.timings = timings or Timings(env.clock)
        self.tracer: Tracer | None = None
        # Returns the reply to QUORATE.REPORT; None if the backend is not a node.
        self.report: Callable[[], bytes] | None = None
        self.is_witness: Callable[[], bool] = lambda: False
        # Whether the cluster has the format for long values.
        self.allows_long_values: Callable[[], bool] = lambda: True
        self.settings = Settings(self.config, Notifications(backend, self.pubsub), self.timings)
        self.tracking = Tracking(self)
        self.memory = ClientMemory(self.config)
        self.blocking = Blocking(backend, self.clock)
        self.address: Address | None = None
        self.new_connection: Callable[[RespServer, int], Connection] = Connection
        if self.config.has_old_limits:
            old_code("resp").apply_limits(self)
        # Open connections by id, oldest first / those that do not read their replies.
        self.connections: dict[int, Connection] = {}
        self.blocked: dict[int, Connection] = {}
        # Monotonic time until which CLIENT PAUSE lasts (0: not paused), and whether it also holds reads.
        self.pause_until_ns = 0
        self.pause_holds_reads = False
        self.started_ns = self.clock.now()
        # Counters since the start, or since CONFIG RESETSTAT.
        self.accepted_count = 0
        self.refused_count = 0
        self.command_count = 0
        self.error_count = 0
        self.overrun_count = 0
        self.received_bytes = 0
        self.sent_bytes = 0
        self._last_id = 0
        self._unflushed: dict[Connection, None] = {}
        self._listeners: list[Listener] = []
        self._pause_timer: Timer | None = None
        self._housekeeping_timer: Timer | None = None
        # When the node had a leader for the last time while clients waited for elements.
        self._led_at_ns = self.clock.now()
        self._is_stopping = False
        self._closed: asyncio.Event | None = None

    # -- lifecycle --------

    async def start(self, address: Address, tls: ssl.SSLContext | None = None) -> Address:
        """Listen; return the address in use. May be called for several addresses.

        Raises:
            OSError: the address cannot be bound; the message contains it.
        """
        if self._is_stopping:
            raise UsageError("a stopped server cannot be started again")
        listener = await self.env.streams.listen(address, self._make_connection, tls=tls)
        self._listeners.append(listener)
        self.address = self.address or listener.address
        self.backend.on_publish = self.pubsub.deliver
        if self._housekeeping_timer is None:
            self._housekeeping_timer = self.clock.call_after(_HOUSEKEEPING_INTERVAL, self._run_housekeeping)
        return listener.address

    async def stop(self) -> None:
        """Stop listening, answer requests in flight (for up to `stop_timeout`), and close every connection."""
        self._is_stopping = True
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()
        for timer in (self._housekeeping_timer, self._pause_timer):
            if timer is not None:
                timer.cancel()
        self._housekeeping_timer = self._pause_timer = None
        self.pause_until_ns = 0
        for connection in list(self.connections.values()):
            connection.close_after(b"")
            connection.flush()
        if self.connections:
            self._closed = asyncio.Event()
            deadline = self.clock.call_after(self.config.stop_timeout, self._closed.set)
            await self._closed.wait()
            deadline.cancel()
        for connection in list(self.connections.values()):
            connection.abort()

    def reconfigure(self, config: RespConfig) -> None:
        """Use other limits. Open connections stay."""
        self.config = self.memory.config = self.settings.config = config

    def _make_connection(self) -> Connection:
        self._last_id += 1
        return self.new_connection(self, self._last_id)

    def admit(self, connection: Connection) -> ReplyError | None:
        """Register a new connection, or return why it is refused."""
        room_count = self.config.connection_count_max - len(self.connections) + len(self.accounts.strangers.connections)
        self.accounts.drop_strangers(min(self.config.stranger_count_max, room_count) - 1)
        if len(self.connections) >= self.config.connection_count_max or self._is_stopping:
            self.refused_count += 1
            return _STOPPING if self._is_stopping else _TOO_MANY
        self.accepted_count += 1
        self.connections[connection.id] = connection
        if self.pause_until_ns:
            connection.update_plain()
        return None

    def forget(self, connection: Connection) -> None:
        """Remove a closed connection."""
        self.connections.pop(connection.id, None)
        connection.account.connections.pop(connection, None)
        self.blocked.pop(connection.id, None)
        self._unflushed.pop(connection, None)
        self.memory.update(connection, 0)
        if self._closed is not None and not self.connections:
            self._closed.set()

    # -- shared by connections --------

    def database_number(self, text: bytes) -> int | None:
        """Parse a database number; return None if it is invalid."""
        return int(text) if text.isdigit() and len(text) < 6 and int(text) < self.settings.database_count else None

    def flush_soon(self, connection: Connection) -> None:
        """Flush a connection at the end of this event loop iteration."""
        if not self._unflushed:
            self.clock.call_after(_SOON, self._flush_all)
        self._unflushed[connection] = None

    def _flush_all(self) -> None:
        unflushed, self._unflushed = self._unflushed, {}
        for connection in unflushed:
            connection.flush()

    # -- CLIENT PAUSE --------

    def is_paused(self, *, is_write: bool) -> bool:
        """Return whether CLIENT PAUSE holds store commands of this kind."""
        return self.pause_until_ns > 0 and (is_write or self.pause_holds_reads)

    def pause(self, span: Duration, *, holds_reads: bool) -> None:
        """Hold commands of all clients. A pause in progress can only become longer and stricter."""
        until_ns = self.clock.now() + span
        if self.pause_until_ns:
            until_ns = max(until_ns, self.pause_until_ns)
            holds_reads = holds_reads or self.pause_holds_reads
        self.pause_until_ns = until_ns
        self.pause_holds_reads = holds_reads
        if self._pause_timer is not None:
            self._pause_timer.cancel()
        self._pause_timer = self.clock.call_after(Duration(until_ns - self.clock.now()), self.unpause)
        for connection in self.connections.values():
            connection.update_plain()

    def unpause(self) -> None:
        """Resume commands held by `pause`."""
        self.pause_until_ns = 0
        if self._pause_timer is not None:
            self._pause_timer.cancel()
            self._pause_timer = None
        for connection in list(self.connections.values()):
            connection.update_plain()
            connection.flush()

    # -- housekeeping --------

    def _run_housekeeping(self) -> None:
        """Once per second, disconnect clients that have not read replies or sent requests for too long."""
        self._housekeeping_timer = self.clock.call_after(_HOUSEKEEPING_INTERVAL, self._run_housekeeping)
        self.memory.recount()
        self.sentinel.look()
        now = self.clock.now()
        if self.blocking.count == 0 or self.backend.info().leader is not None:
            self._led_at_ns = now
        elif now - self._led_at_ns > _LEADERLESS_MAX:
            self.blocking.end_all()
        if self.tracking.modes and self.backend.info().leader is None:
            self.tracking.invalidate_all()
        for connection in list(self.blocked.values()):
            if now - connection.blocked_since_ns > self.config.output_timeout:
                self.overrun_count += 1
                del self.blocked[connection.id]
                connection.abort()
        idle_timeout = self.settings.idle_timeout
        if idle_timeout == 0:
            return
        for connection in list(self.connections.values()):
            session = connection.session
            is_subscriber = session is not None and session.is_subscriber
            if (
                not is_subscriber
                and connection.pipeline.count == 0
                and now - connection.last_received_ns > idle_timeout
            ):
                connection.abort()

    def numbers(self) -> dict[str, int | float]:
        """Return the metrics of this server by name."""
        memory = self.memory
        return {
            "clients": len(self.connections),
            "clients_not_reading": len(self.blocked),
            "clients_blocked": self.blocking.count,
            "clients_refused_total": self.refused_count,
            "clients_closed_not_reading_total": self.overrun_count,
            "clients_closed_client_memory_total": memory.client_limit_count,
            "clients_closed_node_memory_total": memory.node_limit_count,
            "client_memory_bytes": memory.used_bytes,
            "client_memory_bytes_max": self.config.all_clients_bytes_max,
            "client_requests_refused_memory_total": memory.refused_count,
            "client_received_bytes": self.received_bytes,
            "client_sent_bytes": self.sent_bytes,
            "commands": self.command_count,
            "command_errors": self.error_count,
            "messages_delivered_total": self.pubsub.delivered_count,
        }

    def reset_counters(self) -> None:
        """Reset the counters of CONFIG RESETSTAT."""
        self.accepted_count = self.refused_count = self.command_count = self.error_count = 0
        self.overrun_count = self.received_bytes = self.sent_bytes = self.pubsub.delivered_count = 0
