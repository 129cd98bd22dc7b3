"""Exchange: the messages of all ranges of a keyspace between nodes, in one frame per peer and turn, and their clock."""

import asyncio
from collections.abc import Callable
from typing import Final, Literal, TypeAlias

import msgspec

from quorate.base.env import Clock
from quorate.kernel import Codec, GroupId, Instant, NodeId
from quorate.node.replication import Kind, TrustedClock
from quorate.node.server.part import PartContext
from quorate.node.server.ranges.directory import Report
from quorate.protocols.ordering import SnapshotMarker
from quorate.protocols.raft import RaftMessage
from quorate.protocols.transactions import END, Change, Check, Claim, Get, Rows, Scan, Tagged, Vote, Votes

_FRAME_BYTES: Final = 1 << 20
_AWAKE_COUNT_PER_FACTOR: Final = 50


class Piece(Tagged):
    """A part of a snapshot. The last one has the encoded `RangeState`."""

    transfer: bytes
    ordinal: int
    marker: SnapshotMarker
    rows: list[tuple[bytes, bytes]]
    state: bytes | None


class Changes(Tagged):
    """Unrelated changes for one range. Answered by `Votes`."""

    changes: list[Change]


class QueuedClaim(Tagged):
    """Like `Claim`, but the leader waits a short time for the keys before it reports a conflict. Since format 3."""

    claim: Claim


class Follow(Tagged):
    """Wait for changes of a span after a time, in the range of its start. Answered by `Written`."""

    start: bytes
    end: bytes
    since: int
    # To continue a response: its time, and the second half of its `resume`.
    at: int = 0
    resume_after: int = 0


Write: TypeAlias = tuple[int, bytes, Literal["put", "delete", "expire"]]
"""The commit time, key and kind of a change."""


class Written(Tagged):
    """The changes up to a time, among the keys before the end of the range."""

    at: int
    end: bytes
    writes: list[Write]
    # As in `Rows`: keys from here on are still missing.
    resume: tuple[bytes, int] = (END, 0)


Question: TypeAlias = Get | Scan | Check | Claim | QueuedClaim | Change | Changes | Piece | Follow
Result: TypeAlias = Rows | Vote | Votes | Written | Report | None
"""A report or None means: ask again, perhaps another node. The request may have had its effect."""
Respond: TypeAlias = Callable[[Result], None]


class Ask(Tagged):
    """A request for an epoch of a range. All requests are idempotent."""

    # 0: no answer is needed.
    token: int
    epoch: int
    question: Question


class Answer(Tagged):
    """The response to `Ask`."""

    token: int
    result: Result


class Sleep(Tagged):
    """The leader stops its heartbeats, because all entries up to its last one are committed."""

    term: int
    index: int


class Missing(Tagged):
    """The sender got a Raft message, but has no copy of the range."""


class Move(Tagged):
    """The balancer asks the leader to change the voters if they are still `before`, or to transfer leadership."""

    before: tuple[NodeId, ...]
    voters: tuple[NodeId, ...]
    leader: NodeId | None = None


class Survey(Tagged):
    """The balancer asks a node for its `Vitals`."""


class Vitals(Tagged):
    """How much more the sender can store, and the nodes that it reaches."""

    spare_bytes: int
    peers: list[NodeId]


class Keep(Tagged):
    """A backup reads the keyspace at a time, whose versions must stay for a span. Since format 4."""

    time: int
    span_ns: int


Note: TypeAlias = RaftMessage | Ask | Answer | Report | Sleep | Missing | Move | Survey | Vitals | Keep
# The time of the sender, its number of awake ranges, and notes with the ids of their ranges.
_FRAMES: Final[Codec[tuple[int, int, list[tuple[int, Note]]]]] = Codec(tuple[int, int, list[tuple[int, Note]]])


class RangeClock:
    """A hybrid clock in microseconds: never behind the wall clock, or any time that it has seen.

    While it is ahead of the wall clock it runs at 7/8 of the normal rate. So it returns to the wall clock, and history
    is still collected after a clock has jumped far ahead. Safety does not depend on it surviving a restart.

    With `error_us`, a bound on the error of the wall clock, it is never behind true time (Corbett et al. 2012). It then
    stands still while it is ahead, because commits wait for the difference.
    """

    def __init__(self, clock: TrustedClock, error_us: int = 0) -> None:
        self.error_us = error_us
        self._clock = clock
        self._latest = 0
        self._offset = -self._elapsed()

    def _elapsed(self) -> int:
        return 0 if self.error_us else self._clock.now() * 7 // 8_000

    def wall(self) -> int:
        """Return the time of the wall clock, plus its error."""
        return self._clock.wall_ns() // 1_000 + self.error_us

    def earliest(self) -> int:
        """Return the time of the wall clock, minus its error."""
        return self.wall() - 2 * self.error_us

    def now(self) -> int:
        """Return the time; it never decreases."""
        if self._clock.is_checked:  # all nodes follow this time, so a wrong clock must not get into it
            self.observe(self.wall())
        self._latest = self._offset + self._elapsed()
        return self._latest

    def observe(self, time: int) -> None:
        """Advance the clock to at least a time."""
        if time > self._latest:
            self._offset = max(self._offset, time - self._elapsed())


class Pace:
    """The monotonic clock of the Raft machines. It runs slower while any node has many awake ranges.

    This bounds the heartbeats per second. Otherwise an overloaded node misses them, and elections keep it overloaded.
    """

    def __init__(self, clock: Clock) -> None:
        # How many times longer heartbeat intervals and election timeouts are; 1 or more.
        self.factor = 1.0
        self.awake_count = self._peak_count = 0
        self._clock = clock
        self._changed_at = self._reading = clock.now()

    def now(self) -> Instant:
        """Return the slowed time."""
        return Instant(self._reading + int((self._clock.now() - self._changed_at) / self.factor))

    def observe(self, awake_count: int) -> None:
        """Record the number of awake ranges of a peer."""
        self._peak_count = max(self._peak_count, awake_count)

    def adjust(self, awake_count: int) -> None:
        """Change the factor, gradually, because running timers and peers still use the old one."""
        self._changed_at, self._reading = self._clock.now(), self.now()
        wanted = max(awake_count, self._peak_count) / _AWAKE_COUNT_PER_FACTOR
        self.factor = max(1.0, 0.9 * self.factor, min(wanted, 1.5 * self.factor))
        self.awake_count, self._peak_count = awake_count, 0


class Exchange:
    """Sends notes to nodes, including this one, best effort; matches answers to requests."""

    def __init__(
        self,
        context: PartContext,
        group: GroupId,
        deliver: Callable[[NodeId, int, Note], None],
        clock_error_us: int = 0,
    ) -> None:
        self.clock = RangeClock(context.clock, clock_error_us)
        self.pace = Pace(context.env.clock)
        self._context = context
        self._node = context.env.node
        self._prefix = group.to_bytes(4)
        self._deliver = deliver
        self._outgoing: dict[NodeId, list[msgspec.Raw]] = {}
        self._outgoing_bytes = 0
        # Random, so that answers from before a restart do not match.
        self._token = context.env.rng.getrandbits(62)
        # Token → node, deadline, result and start of the requests in flight.
        self._asked: dict[int, tuple[NodeId, int, asyncio.Future[Result], int]] = {}

    def is_up(self, node: NodeId) -> bool:
        """Return whether a node is reachable."""
        return node == self._node or self._context.links.is_up(node)

    def send(self, to: NodeId, range_id: int, note: Note) -> None:
        """Send a note at the end of the turn; to this node, at once."""
        if to == self._node:
            self._take(to, range_id, note)
            return
        data = _FRAMES.encode((range_id, note))
        self._outgoing.setdefault(to, []).append(msgspec.Raw(data))
        self._outgoing_bytes += len(data)
        if self._outgoing_bytes > _FRAME_BYTES:
            self.flush()
        self._context.turn.ask()

    def broadcast(self, report: Report) -> None:
        """Send a report to all reachable nodes."""
        for node in (*self._context.links.peer_directories(), self._node):
            self.send(node, report.id, report)

    def ask(self, to: NodeId, range_id: int, epoch: int, question: Question, timeout: int) -> asyncio.Future[Result]:
        """Send a request. Its result is None after the timeout (ns), or if the link breaks."""
        future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        if self.is_up(to):
            self._token += 1
            now = self._context.env.clock.now()
            self._asked[self._token] = (to, now + timeout, future, now)
            self.send(to, range_id, Ask(self._token, epoch, question))
        else:
            future.set_result(None)
        return future

    def answer(self, to: NodeId, token: int, result: Result) -> None:
        """Respond to a request."""
        if token:
            self.send(to, 0, Answer(token, result))

    def flush(self) -> None:
        """Pass the notes of this turn to the links."""
        for node, notes in self._outgoing.items():
            self._context.links.send(
                node, Kind.MESSAGE, self._prefix + _FRAMES.encode((self.clock.now(), self.pace.awake_count, notes))
            )
        self._outgoing, self._outgoing_bytes = {}, 0

    def receive(self, sender: NodeId, payload: bytes) -> None:
        """Handle a frame. Raise Malformed, which closes the link."""
        time, awake_count, notes = _FRAMES.decode(payload)
        self.pace.observe(awake_count)
        self.clock.observe(time)
        for range_id, note in notes:
            self._take(sender, range_id, note)

    def _take(self, sender: NodeId, range_id: int, note: Note) -> None:
        if not isinstance(note, Answer):
            self._deliver(sender, range_id, note)
        elif (asked := self._asked.pop(note.token, None)) and not asked[2].done():
            asked[2].set_result(note.result)

    def postpone(self, span: int) -> None:
        """Give each request at least a span (ns) more, unless it is older than the request timeout."""
        now, age_max = self._context.env.clock.now(), self._context.config.request_timeout
        for token, (node, deadline, future, asked_at) in self._asked.items():
            if deadline < now + span and now < asked_at + age_max:
                self._asked[token] = (node, now + span, future, asked_at)

    def expire(self, lost: NodeId | None = None) -> None:
        """End the requests whose time is over, and those to a node whose link broke."""
        now = self._context.env.clock.now()
        for token, (node, deadline, _future, _asked_at) in list(self._asked.items()):
            if node == lost or now > deadline:
                self._take(node, 0, Answer(token, None))
