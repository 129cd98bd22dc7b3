"""RangeHost: runs the Raft machine of one range, and stops its timers while the range sleeps.

Raft is safe however late its timers fire, so sleeping affects only liveness. The links detect failed nodes instead.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, cast

from quorate.base.common import limits as store_limits
from quorate.kernel import GroupId, Instant, Message, NodeId, Output, Record, milliseconds
from quorate.node.replication import Host
from quorate.node.server.config import Keyspace
from quorate.node.server.part import PartContext
from quorate.node.server.ranges.copies import Copies, Copy
from quorate.node.server.ranges.directory import Directory
from quorate.node.server.ranges.exchange import Exchange
from quorate.node.server.ranges.retention import Retention
from quorate.protocols.ordering import Configuration
from quorate.protocols.raft import MESSAGES, Append, HardState, Raft, RaftConfig, RaftMessage

_TRAILING_BYTES_MAX: Final = 4 << 20


@dataclass(slots=True)
class Shared:
    """What the ranges of one keyspace share on a node."""

    context: PartContext
    name: str
    keyspace: Keyspace
    copies: Copies
    exchange: Exchange
    # Starts a coroutine that ends with the node.
    spawn: Callable[..., object]
    # Whether changes must wait, because checkpoints are behind; see `Throttle`.
    is_held: Callable[[], bool]
    directory: Directory = field(default_factory=Directory)
    # Simulations use tiny pages. The gateways of a keyspace need not agree.
    page_limits: store_limits.PageLimits = field(default_factory=store_limits.PageLimits)
    # Ids of the ranges whose timers run, and of those with work for the end of this turn.
    awake: dict[int, None] = field(default_factory=dict)
    touched: dict[int, None] = field(default_factory=dict)
    # Ordinals in the write-ahead log that hosts wait for, ascending.
    writes: deque[tuple[int, Host]] = field(default_factory=deque)
    retention: Retention = field(init=False)

    def __post_init__(self) -> None:
        self.retention = Retention(self.context, self.exchange, self.keyspace.history_s)

    @property
    def election_timeout(self) -> int:
        """The unit of all waits for other nodes, ns."""
        return milliseconds(self.context.config.timing.election_timeout_ms)

    def keep(self, work: Callable[[], Awaitable[None]]) -> None:
        """Like `spawn`, but start the work again after each exception."""
        self.spawn(self.context.env.background.until_done(work, f"{work.__qualname__} of {self.name}"))

    def now(self) -> Instant:
        """Return the monotonic time."""
        return self.context.env.clock.now()


class RangeHost(Host):
    """The host of one range. It starts asleep."""

    machine: Raft

    def __init__(self, shared: Shared, copy: Copy, on_output: Callable[[Output], None]) -> None:
        context, config = shared.context, shared.context.config
        settings = RaftConfig(
            node=context.env.node,
            configuration=Configuration(()),
            election_timeout=milliseconds(config.timing.election_timeout_ms),
            heartbeat_interval=milliseconds(config.timing.heartbeat_interval_ms),
            trailing_entry_count=config.storage.trailing_entry_count,
            trailing_bytes_max=_TRAILING_BYTES_MAX,
            notify_commit=False,
        )
        super().__init__(
            context.env,
            Raft(settings, (copy.hard, copy.applied, Append(tuple(copy.entries.values()))), context.env.rng),
            group=GroupId(0),
            messages=MESSAGES,
            log=context.wal,
            links=context.links,
            on_output=on_output,
            on_persist=lambda _records, _ordinal: None,
        )
        self._shared = shared
        self._id = copy.state.id
        # The timers to set when the range wakes; None while it is awake.
        self._suspended: dict[str, None] | None = {}

    def sleep(self) -> None:
        """Stop the timers."""
        if self._suspended is None:
            timers = dict.fromkeys(self._timers)
            for timer in timers:
                self._cancel_timer(timer)
            self._suspended = timers
            del self._shared.awake[self._id]

    def wake(self) -> None:
        """Start the timers again: a leader sends heartbeats now, and a follower waits for a whole election timeout."""
        if self._suspended is not None and self.is_running:
            timers, self._suspended = self._suspended, None
            self._shared.awake[self._id] = None
            timeout = self._shared.election_timeout
            for timer in timers:
                after = 0 if timer == "heartbeat" else self.env.rng.randrange(timeout, 2 * timeout)
                self._set_timer(timer, Instant(self._now() + after))

    def _now(self) -> Instant:
        return self._shared.exchange.pace.now()

    def _set_timer(self, timer: str, due: Instant) -> None:
        if self._suspended is None:
            after = int((due - self._now()) * self._shared.exchange.pace.factor)
            super()._set_timer(timer, Instant(self.env.clock.now() + after))
        else:
            self._suspended[timer] = None

    def _send(self, to: NodeId, message: Message) -> None:
        self._shared.exchange.send(to, self._id, cast("RaftMessage", message))

    def _persist(self, records: tuple[Record, ...]) -> None:
        # Markers are left out: Raft compacts only its memory, and `Copies` knows what is applied.
        ordinal = self._shared.copies.log(self._id, [one for one in records if isinstance(one, (Append, HardState))])
        self._ordinals.append(ordinal)
        self._shared.writes.append((ordinal, self))
        self._shared.context.turn.ask()
