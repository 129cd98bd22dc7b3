"""Connection state that plain commands do not need: transactions, watched keys, subscriptions, client names."""

from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from quorate.base.env import Span, TraceContext
from quorate.node.doors.resp.output import Output
from quorate.node.doors.resp.parser import Request
from quorate.node.store import CommandSpec

if TYPE_CHECKING:
    import asyncio

QueuedCommand: TypeAlias = tuple[int, Request, CommandSpec]
"""Database, arguments and description of a queued command."""

Name = TypeVar("Name", bytes, tuple[int, bytes])
"""A channel or pattern; or a database with a key or prefix."""
V = TypeVar("V")


def _size_of(name: bytes | tuple[int, bytes]) -> int:
    """Return the approximate memory use of a watched key or a subscription, including its table entries."""
    return 500 + len(name if isinstance(name, bytes) else name[1])


class Session:
    """The names, transaction, watched keys, subscriptions and reply mode of a connection."""

    __slots__ = (
        "_output",
        "channels",
        "is_dirty",
        "is_executing",
        "is_muted",
        "is_of_port",
        "is_skipping",
        "is_tracking",
        "kept_name_bytes",
        "levels",
        "library_name",
        "library_version",
        "name",
        "patterns",
        "prefixes",
        "queue",
        "queue_bytes",
        "queue_db",
        "recorded",
        "shard_channels",
        "skips_next",
        "task",
        "trace",
        "tracked",
        "wants_maintenance",
        "watch_generation",
        "watch_pending_count",
        "watches",
    )

    def __init__(self, output: Output) -> None:
        self._output = output
        self.name = b""
        self.library_name = b""
        self.library_version = b""
        # CLIENT MAINT_NOTIFICATIONS.
        self.wants_maintenance = False
        # Slow work for the current request / the last request that was written to the trail.
        self.task: asyncio.Task[Any] | None = None
        self.recorded: Request | None = None
        # Whether the PostgreSQL port of this node has made it. That port counts its sessions against `maxconnections`.
        self.is_of_port = False
        # CLIENT REPLY: no replies are sent / none for the next request / none for the current request.
        self.is_muted = False
        self.skips_next = False
        self.is_skipping = False
        # Commands since MULTI, None outside a transaction / database of the next one / their size / whether one failed.
        self.queue: list[QueuedCommand] | None = None
        self.queue_db = 0
        self.queue_bytes = 0
        self.is_dirty = False
        # Whether EXEC is running the queued commands of the port, which must reply at once.
        self.is_executing = False
        # (database, key) → version seen by WATCH / number of WATCH in flight / incremented to ignore older replies.
        self.watches: dict[tuple[int, bytes], int] = {}
        self.watch_pending_count = 0
        self.watch_generation = 0
        # Memory used by watched keys and subscriptions.
        self.kept_name_bytes = 0
        # Subscriptions in order (dictionaries used as ordered sets).
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        # Prefixes of QUORATE.WATCH, each with its database.
        self.prefixes: dict[tuple[int, bytes], None] = {}
        # CLIENT TRACKING: whether it is on / the keys that were read, or the prefixes of BCAST.
        self.is_tracking = False
        self.tracked: dict[bytes, None] = {}
        # QUORATE.TRACE: the context for the next request, or its span if it has to wait.
        self.trace: TraceContext | Span | None = None
        # QUORATE.LEVEL: READ and WRITE → how many replicas must answer in leaderless keyspaces.
        self.levels: dict[bytes, bytes] = {}

    @property
    def subscription_count(self) -> int:
        """The number of subscribed channels and patterns, without shard channels."""
        return len(self.channels) + len(self.patterns)

    @property
    def kept_bytes(self) -> int:
        """The memory that this connection uses between requests."""
        texts = (self.name, self.library_name, self.library_version)
        return self.queue_bytes + self.kept_name_bytes + sum(map(len, texts))

    @property
    def is_subscriber(self) -> bool:
        """Whether the client may receive messages at any time."""
        return bool(self.channels or self.patterns or self.shard_channels or self.prefixes)

    @property
    def is_resp2_subscriber(self) -> bool:
        """Whether the client may only change its subscriptions, because RESP2 has no type for messages."""
        return self._output.protocol == 2 and bool(self.subscription_count or self.shard_channels)

    @property
    def is_plain(self) -> bool:
        """Whether commands behave as on a new connection."""
        is_special = self.queue is not None or self.skips_next or self.is_skipping or self.levels or self.is_tracking
        return not is_special and self.trace is None and not self.is_resp2_subscriber

    def add_name(self, names: dict[Name, V], name: Name, value: V) -> None:
        """Add a watched key or a subscription. Idempotent."""
        if name not in names:
            names[name] = value
            self.kept_name_bytes += _size_of(name)

    def remove_name(self, names: dict[Name, None], name: Name) -> None:
        """Remove a subscription. Idempotent."""
        if name in names:
            del names[name]
            self.kept_name_bytes -= _size_of(name)

    def forget_watches(self) -> None:
        """Drop all watched keys, including those of WATCH commands in flight."""
        self.kept_name_bytes -= sum(map(_size_of, self.watches))
        self.watches.clear()
        self.watch_generation += 1

    def end_transaction(self) -> None:
        """Leave MULTI; drop queued commands and watched keys."""
        self.queue = None
        self.queue_bytes = 0
        self.is_dirty = False
        self.forget_watches()
