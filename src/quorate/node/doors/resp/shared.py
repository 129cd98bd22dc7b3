"""What the connections of one Redis port share: the parts that serve them, counters, and CLIENT PAUSE."""

import asyncio
from collections.abc import Callable, Sized
from typing import Final, Generic, Protocol, TypeVar, cast

from quorate.base.env import Address, Env, Timer, Tracer
from quorate.kernel import Duration
from quorate.node.doors.access import Users, configured_users
from quorate.node.doors.resp.accounts import AccountHolder, Accounts
from quorate.node.doors.resp.blocking import Blocking
from quorate.node.doors.resp.config import RespConfig
from quorate.node.doors.resp.memory import ClientMemory, Holder
from quorate.node.doors.resp.notifications import Notifications
from quorate.node.doors.resp.overload import Round, Window
from quorate.node.doors.resp.parser import Request
from quorate.node.doors.resp.pubsub import PubSub
from quorate.node.doors.resp.sentinel import Sentinel
from quorate.node.doors.resp.settings import Settings
from quorate.node.doors.resp.tracking import CachingClient, Tracking
from quorate.node.doors.resp.watches import Watches
from quorate.node.replication import Timings
from quorate.node.store import Answer, Backend, CommandSpec, ReplyError

# The end of this event loop iteration.
_SOON: Final = Duration(0)
_STOPPING: Final = ReplyError("UNREACHABLE", "the node is stopping; connect to another one")
_TOO_MANY: Final = ReplyError("ERR", "max number of clients reached")


class AnyConnection(AccountHolder, CachingClient, Holder, Protocol):
    """A connection, as the shared parts together see it."""

    def update_plain(self) -> None:
        """Recompute whether requests may take the fast path."""


C = TypeVar("C", bound=AnyConnection)


class SharedState(Generic[C]):
    """The part of `RespServer` that connections and commands use. It has the same arguments."""

    # Starts a request that cannot take the fast path; returns False if it must wait. Set by `RespServer`.
    dispatch: Callable[[C, Request, CommandSpec | None], bool]

    def __init__(
        self, env: Env, backend: Backend, config: RespConfig | None, timings: Timings | None, users: Users | None
    ) -> None:
        self.env = env
        self.clock = env.clock
        self.backend = backend
        self.config = config or RespConfig()
        passwords = {"default": self.config.password or "", **self.config.users}
        self.users = users or Users(env, configured_users(passwords, {}))
        self.accounts = Accounts(self.clock, self.users, self)
        self.pubsub = PubSub()
        self.sentinel = Sentinel(self)
        # Returns the address at which the configuration says that clients reach this node, if it does.
        self.announced_address: Callable[[], str] = lambda: ""
        self.watches = Watches(backend)
        self.timings = timings or Timings(env.clock)
        self.round = Round(env.clock)
        self.window = Window(env.clock, lambda: self.timings.histograms["turn", ""].sum_ns)
        self.tracer: Tracer | None = None
        # Returns the reply to QUORATE.STATUS, which may cost more than the facts that each login needs.
        self.status = backend.info
        # Returns what QUORATE.STATUS PROBLEMS adds. It costs as much as the metrics, so clients do not ask for it.
        self.problems: Callable[[], dict[str, object]] = lambda: {"problems": []}
        # Returns the reply to QUORATE.REPORT; None if the backend is not a node.
        self.report: Callable[[], bytes] | None = None
        self.is_witness: Callable[[], bool] = lambda: False
        # Whether the cluster has the format for long values.
        self.allows_long_values: Callable[[], bool] = lambda: True
        # Whether a command runs in slices / whether requests may still be waiting because of one.
        self.has_long_command: Callable[[], bool] = lambda: False
        self.is_held_up: Callable[[], bool] = lambda: False
        self.notifications = Notifications(backend, self.pubsub, env.background)
        self.settings = Settings(self.config, self.notifications, self.timings)
        self.memory = ClientMemory(self.config)
        self.blocking = Blocking(backend, self.clock, env.background)
        # What the node is told when a connection with an SQL transaction ends, by the id of that connection.
        self.last_messages: dict[int, list[bytes]] = {}
        self.address: Address | None = None
        # Open connections by id, oldest first / those that do not read their replies.
        self.connections: dict[int, C] = {}
        self.blocked: dict[int, C] = {}
        self.tracking = Tracking(backend, self.settings, self.connections)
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
        # Connections of another port that count towards the limit of this one.
        self.other_clients: Sized = ()
        self._unflushed: dict[C, None] = {}
        self._pause_timer: Timer | None = None
        self._is_stopping = False
        self._closed: asyncio.Event | None = None

    def admit(self, connection: C) -> ReplyError | None:
        """Register a new connection, or return why it is refused."""
        count_max = self.config.connection_count_max - len(self.other_clients)
        room_count = count_max - len(self.connections) + len(self.accounts.strangers.connections)
        self._drop_strangers(min(self.config.stranger_count_max, room_count) - 1)
        if len(self.connections) >= count_max or self._is_stopping:
            self.refused_count += 1
            return _STOPPING if self._is_stopping else _TOO_MANY
        self.accepted_count += 1
        self.connections[connection.id] = connection
        if self.pause_until_ns:
            connection.update_plain()
        return None

    def _drop_strangers(self, count_max: int) -> None:
        """Close the oldest connections that have not logged in, so that they cannot keep others out."""
        strangers = self.accounts.strangers.connections
        while len(strangers) > max(count_max, 0):
            oldest = cast("C", next(iter(strangers)))
            self.refused_count += 1
            self.forget(oldest)
            oldest.abort()

    def forget(self, connection: C) -> None:
        """Remove a closed connection."""
        self.connections.pop(connection.id, None)
        connection.account.connections.pop(connection, None)
        self.blocked.pop(connection.id, None)
        self._unflushed.pop(connection, None)
        self.memory.update(connection, 0)
        if (last := self.last_messages.pop(connection.id, None)) is not None:
            self.backend.admin(b"SQL", last, Answer())
        if self._closed is not None and not self.connections:
            self._closed.set()

    def database_number(self, text: bytes) -> int | None:
        """Parse a database number; return None if it is invalid."""
        return int(text) if text.isdigit() and len(text) < 6 and int(text) < self.settings.database_count else None

    def flush_soon(self, connection: C) -> None:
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

    def reset_counters(self) -> None:
        """Reset the counters of CONFIG RESETSTAT."""
        self.accepted_count = self.refused_count = self.command_count = self.error_count = 0
        self.overrun_count = self.received_bytes = self.sent_bytes = self.pubsub.delivered_count = 0
