"""The Redis server of a node: accepts connections, closes idle ones, and stops them all."""

import asyncio
import ssl
from typing import Final

from quorate.base.env import Address, Env, Listener, Timer
from quorate.kernel import SECOND, seconds
from quorate.kernel.errors import UsageError
from quorate.node.doors.access import Users
from quorate.node.doors.resp import commands, dispatch
from quorate.node.doors.resp.config import RespConfig
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.maintenance import TimeoutExtensions
from quorate.node.doors.resp.shared import SharedState
from quorate.node.replication import Timings
from quorate.node.store import Backend

_HOUSEKEEPING_INTERVAL: Final = SECOND
# Clients that wait for elements get an error when the node had no leader for this long, as other requests do.
_LEADERLESS_MAX: Final = seconds(5)

assert commands.__name__, "importing the package registers the commands"


class RespServer(SharedState[Connection]):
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
        super().__init__(env, backend, config, timings, users)
        self.dispatch = dispatch.take
        self._last_id = 0
        self._listeners: list[Listener] = []
        self._housekeeping_timer: Timer | None = None
        # When the node had a leader for the last time while clients waited for elements.
        self._led_at_ns = self.clock.now()
        self._extensions = TimeoutExtensions()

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
        self.blocking.ranges.end()
        self.notifications.ranges.end()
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
        return Connection(self, self._last_id)

    # -- housekeeping --------

    def _run_housekeeping(self) -> None:
        """Once per second, disconnect clients that have not read replies or sent requests for too long."""
        self._housekeeping_timer = self.clock.call_after(_HOUSEKEEPING_INTERVAL, self._run_housekeeping)
        self.memory.recount()
        self.sentinel.look()
        self.blocking.forget_idle()
        now = self.clock.now()
        self._extensions.extend(self.connections.values() if self.is_held_up() else (), now)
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
            "pipeline_waits_total": self.window.wait_count,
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
