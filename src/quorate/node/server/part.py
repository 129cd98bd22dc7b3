"""Part: anything on a node that replicates data, such as a Raft group or a leaderless keyspace.

A node starts its parts, passes them frames and events, and stops them. It does not know how they replicate. A part sees
only its `PartContext`, not the node.
"""
# ruff: noqa: B027  (empty methods are events that do not concern every part)

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from msgspec.structs import replace

from quorate.base.common import subscriptions
from quorate.base.env import Env, Tracer
from quorate.kernel import GroupId, NodeId, RequestKey
from quorate.kernel.errors import QuorateError, TimedOut
from quorate.node.replication import Callers, Host, Kind, Links, Timings, TrustedClock, Turn
from quorate.node.server.config import DATABASE_COUNT, Config, Keyspace, group_of
from quorate.node.server.memory import MemoryBudget
from quorate.node.server.ranges.directory import Report
from quorate.node.server.space import DiskSpace
from quorate.node.server.splits import SplitWatch
from quorate.node.storage import Base, WriteAheadLog
from quorate.node.store import Answer, Caller, Change, Command, Reply, ReplyError, leaderless
from quorate.protocols.ordering import Replicator

Send = Callable[[Command, Caller], None]


class Cluster(Protocol):
    """What a part may know of the whole cluster: its voters, and the settings that all nodes share."""

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the group that stores the settings, and so decides about changes."""

    def voters(self) -> tuple[NodeId, ...]:
        """Return the voters without those that are being removed; empty while the voters change."""

    def changed(self) -> None:
        """Handle that the members, or the state that stores them, may have changed."""

    def knows_directory(self, node: NodeId) -> bool:
        """Return whether the cluster would notice if a connected node came back with another data directory."""

    def query(self, args: list[bytes]) -> Reply:
        """Read the settings, as far as this node has applied them."""

    async def run(self, args: list[bytes]) -> Reply:
        """Change the settings through the log. Raise an error reply."""


class Lanes(NamedTuple):
    """Where commands of clients go. Replies keep the order of the writes, and that of the reads."""

    # Through the log.
    write: Send
    # Linearizable.
    read: Send
    # From the state of this node; it may be stale.
    read_local: Send


class Seat(NamedTuple):
    """The membership of this node in a group or range whose leadership can move."""

    name: str
    machine: Replicator
    # Begins to transfer the leadership to a node.
    transfer: Callable[[NodeId], None]


@dataclass(slots=True, kw_only=True)
class PartContext:
    """What a part may use of its node."""

    # Its clock is `clock`, not that of the machine.
    env: Env
    clock: TrustedClock
    # Replaced by a reload.
    config: Config
    turn: Turn
    timings: Timings
    tracer: Tracer | None = None
    links: Links
    wal: WriteAheadLog
    space: DiskSpace
    memory: MemoryBudget = field(default_factory=MemoryBudget)
    cluster: Cluster
    splits: SplitWatch | None = None
    # Completed with the cause when the node cannot continue.
    failed: asyncio.Future[QuorateError]
    # Stops the node, because this part cannot continue.
    fail: Callable[[QuorateError], None]
    # Called after a snapshot replaced the state of a part: watchers have missed changes.
    replaced: Callable[[], None]
    # Sends a command through the log of a shared group.
    write_to_group: Callable[[GroupId, Command, Caller], None] | None = None
    # Whether a holder in this process still relies on its lease, which it could not renew while the loop was blocked.
    relies_on_lease: Callable[[bytes], bool] = lambda _holder: False
    # False while the groups of a node that has lost its data lack entries from before that.
    has_caught_up: Callable[[], bool] = lambda: True

    def may_serve(self) -> bool:
        """Return whether clients may see the state of this node."""
        return self.has_caught_up() and not (self.splits is not None and self.splits.refusal)

    def admission_of(self, node: NodeId) -> int:
        """Return the number of the admission of a node's directory; 0 if it has its first one."""
        return self.links.admissions[node].number if node in self.links.admissions else 0

    def is_fit(self, node: NodeId) -> bool:
        """Return whether a node is reachable, and reports nothing that should keep it from leading."""
        return (node == self.env.node or self.links.is_up(node)) and self.links.conditions[node].is_fit

    def report(self, **changes: Any) -> None:
        """Change fields of this node's `Condition`, and tell its peers."""
        conditions, node = self.links.conditions, self.env.node
        if (changed := replace(conditions[node], **changes)) != conditions[node]:
            conditions[node] = changed
            self.links.greet_again()

    async def ask_group(self, group: int, args: list[bytes], key: RequestKey | None) -> Any:
        """Run a command in the system database of a shared group, and return its reply; errors too."""
        assert self.write_to_group is not None, "a node has shared groups"
        self.write_to_group(GroupId(group), Command(DATABASE_COUNT, args, key), answer := Answer())
        with contextlib.suppress(QuorateError):
            await answer.result()
        return answer.reply

    async def until(self, is_so: Callable[[], bool], sentence: str, *, interval_s: float = 0.02) -> None:
        """Wait for a condition. Raise TimedOut with the sentence after the request timeout."""
        deadline = self.env.clock.now() + self.config.request_timeout
        while not is_so():
            if self.env.clock.now() > deadline:
                raise TimedOut(sentence)
            await asyncio.sleep(interval_s)


class Part(ABC):
    """One replicated part of the data on one node, with its protocol machine and its state on disk."""

    # The name of the keyspace that only this part holds; empty if there is none.
    name = ""
    # Runs the machine; None until the part has one.
    host: Host | None = None

    def __init__(self, context: PartContext, group_id: GroupId, base: Base) -> None:
        self.context = context
        # The number of the part in the log and in frames.
        self.group_id = group_id
        self.base = base
        # The node flushes those with new replies at the end of each turn of the event loop.
        self.callers = Callers(context.turn.ask)
        self.checkpoint_count = 0
        self.checkpointed_at = context.env.clock.now()

    # -- life --------

    @abstractmethod
    def start(self) -> None:
        """Start the machine from the recovered records."""

    @abstractmethod
    def stop(self) -> None:
        """Answer pending requests, and accept no more requests and events."""

    def halt(self) -> None:
        """Accept no more events, because the node has failed."""
        if self.host is not None:
            self.host.stop()

    async def close(self) -> None:
        """Wait for running work, and close the state."""
        self.base.close()

    # -- events --------

    def receive(self, sender: NodeId, payload: bytes) -> None:
        """Handle a message for the machine; ignore it if there is no machine yet."""
        if self.host is not None:
            self.host.receive(sender, payload)

    def on_frame(self, kind: Kind, sender: NodeId, payload: bytes) -> None:
        """Handle a frame of another kind than a message. The default ignores it."""

    def stable(self, ordinal: int) -> None:
        """Handle that the log is durable up to an ordinal."""
        if self.host is not None:
            self.host.stable(ordinal)

    @abstractmethod
    def end_turn(self) -> None:
        """Pass the requests of this turn of the event loop to the machine."""

    @abstractmethod
    def peer_lost(self, peer: NodeId) -> None:
        """Handle a broken link."""

    def peer_busy(self, peer: NodeId) -> None:
        """Handle that a peer is busy with a long frame, which may delay its other messages."""

    def peer_found(self, peer: NodeId) -> None:
        """Handle a new link."""

    def look(self) -> None:
        """Do periodic work; called every 200 ms."""

    def adapt_to_space(self) -> None:
        """Accept or refuse writes, according to `DiskSpace`, which has just measured the disk."""

    # -- checkpoints --------

    @property
    @abstractmethod
    def growth(self) -> tuple[int, int]:
        """The number of entries since the last checkpoint, and their approximate size in the log in bytes."""

    @property
    def changed_bytes(self) -> int:
        """The memory that the next checkpoints release. The default assumes three copies of the log."""
        return 3 * self.growth[1]

    @property
    def is_ripe(self) -> bool:
        """Whether a later checkpoint would be no cheaper per change."""
        return False

    @property
    def written_bytes(self) -> tuple[int, int]:
        """The size of the applied writes of this node's clients, and of all applied writes; 0 if it is not known."""
        return 0, 0

    @property
    def has_removals(self) -> bool:
        """Whether a checkpoint would free disk space, because data was removed since the last one."""
        return False

    def measure_memory(self) -> float:
        """Return the result of `MemoryBudget.report` for the current changes."""
        return self.context.memory.report(self, self.changed_bytes, self.context.config)

    @abstractmethod
    async def checkpoint(self) -> object:
        """Make the current state durable and release the log before it."""

    @property
    def is_log_held(self) -> bool:
        """Whether the part keeps old log files for a peer, so that another checkpoint would not release them."""
        return False

    def rewrite_log(self) -> None:
        """Write the records that a restart needs again, so that old log files can be deleted."""

    # -- members --------

    async def add_member(self, node: NodeId) -> None:
        """Add a node to those that take part in all decisions."""

    def check_removal(self, node: NodeId) -> None:
        """Raise Refused if the part cannot continue without a node."""

    def risk_of_removal(self, node: NodeId, working: Collection[NodeId]) -> str | None:
        """Return what would stop or be lost without a node, if only the `working` voters answer; None if nothing."""
        del node, working
        return None

    async def release(self, node: NodeId) -> None:
        """Move the data of a node to other nodes, before it is removed."""

    async def remove_member(self, node: NodeId) -> None:
        """Remove a node."""

    def seats(self) -> Iterable[Seat]:
        """Return the groups of this part whose leadership can move."""
        return ()

    async def transfer_leadership(self, to: NodeId) -> None:
        """If this node leads the part, transfer leadership to another node."""


@dataclass(slots=True)
class Share:
    """What a request does in one keyspace."""

    # Empty for the default keyspace.
    keyspace: str
    # A command, a transaction, or the commit of a Python transaction over ranges.
    command: Command
    # The positions of its commands in the transaction; None if the request is a single command.
    places: list[int] | None = None


@dataclass(slots=True)
class JointRequest:
    """A request for a joint commit."""

    shares: list[Share]
    key: RequestKey | None
    # The keyspaces of this node, by name.
    parts: Mapping[str, "KeyspacePart"]


class KeyspacePart(Part):
    """A part that holds one declared keyspace alone."""

    def __init__(self, context: PartContext, name: str, keyspace: Keyspace, base: Base) -> None:
        super().__init__(context, group_of(name, keyspace.kind), base)
        self.name = name
        self.keyspace = keyspace
        # Whether its keys are still served by the default keyspace. Then only the mover may change it.
        self.is_moving_in = False

    @abstractmethod
    def execute(
        self, args: list[bytes], options: leaderless.Options, caller: Caller, owner: Hashable | None = None
    ) -> None:
        """Begin a command of a client; the caller gets the reply now or later."""

    def commit_jointly(self, request: JointRequest, caller: Caller) -> None:
        """Begin a request that has a share in this keyspace. Only keyspaces in ranges get one."""
        raise NotImplementedError

    def subscribe(
        self, start: bytes, end: bytes, listener: Callable[[Change | None], None], since: int = 0
    ) -> subscriptions.Subscription | ReplyError:
        """Return a subscription to the changes of a span, or why there is none; see `subscriptions.subscribe`."""
        del start, end, listener, since
        return leaderless.refusal(b"QUORATE.WATCH", self.name)

    def observe(self, time: int) -> None:
        """Handle that a joint commit has this time, so that a client who has seen its other part sees this one too."""

    @abstractmethod
    def counters(self) -> dict[str, int]:
        """Return metrics by name."""

    @abstractmethod
    def request_counters(self) -> dict[str, int]:
        """Return `requests`, `requests_failed` and `requests_pending`, as a group does."""

    def ranges(self) -> Sequence[Report]:
        """Return the ranges that this node knows, if the keyspace has any."""
        return ()

    def placement(self) -> list[str]:
        """Describe where the data is, for the status page."""
        return []

    @abstractmethod
    async def administer(self, command: bytes, args: list[bytes]) -> Reply:
        """Run an administrative command of this keyspace, such as REPAIR. See `Administration.run`."""
