"""The interfaces and configuration of a group, and its pending requests."""

import random
import struct
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence, Sized
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeAlias

from quorate import kernel
from quorate.base.env import Background, Clock
from quorate.kernel import Call, Duration, Instant, LogIndex, Malformed, NodeId, milliseconds, seconds
from quorate.node.replication.frames import Kind

# leader time in ms · origin (one run of one node) · token of that origin
STAMP: Final = struct.Struct(">QQQ")
LATER_VERSION: Final = 1 << 63
"""This bit is set in every origin. The first release never set it, so a migrated log shows where its entries end."""
# header of a forwarded batch: group · epoch of the intended leader · origin · token
FORWARD: Final = struct.Struct(">IQQQ")
# group · token · reason for the refusal
FORWARD_RESULT: Final = struct.Struct(">IQQ")
NOT_NOW, DISK_FULL = 0, 1

TURN_ELEMENT_COUNT: Final = 20_000
"""Work yields to the event loop after this many elements; counting them is cheaper than reading the clock."""


Caller: TypeAlias = "kernel.Caller[Any]"
"""A client connection that waits for replies."""


class Surroundings(Protocol):
    """The part of a node that a group uses; an `Env` has it."""

    @property
    def node(self) -> NodeId:
        """The node's id."""

    @property
    def clock(self) -> Clock:
        """The node's clocks and timers."""

    @property
    def rng(self) -> random.Random:
        """The node's own random stream."""

    @property
    def background(self) -> Background:
        """The supervisor of the node's timers."""


class Peers(Protocol):
    """Connections to the other nodes; frames to a peer arrive in order, or not at all."""

    def send(self, to: NodeId, kind: Kind, payload: bytes) -> bool:
        """Send a frame; return False if it was certainly not sent."""


class MachineHost(Protocol):
    """Runs the group's machine."""

    def call(self, call: Call) -> object:
        """Pass a call to the machine."""

    def stop(self) -> None:
        """Stop the machine."""


class StateMachine(Protocol):
    """The replicated, deterministic state machine. `apply` returns an error reply for a bad command."""

    applied_index: LogIndex
    # Time of the last applied batch, ms since 1970.
    time_ms: int
    # Number of elements processed by commands; the group resets it to 0.
    element_count: int
    # The origin of the entry that is being applied; the group sets it.
    origin: int

    def apply(self, index: LogIndex, time_ms: int, commands: Sequence[Any]) -> list[Any]:
        """Apply an entry; return one reply per applied command. `proceed` gets the remaining commands, if any."""

    def proceed(self, commands: Sequence[Any]) -> list[Any]:
        """Apply more commands of the last entry; return their replies like `apply`."""

    def query(self, command: Any, wall_ms: int) -> Any:
        """Execute a read-only command, without changing the state."""

    def tidy(self) -> None:
        """Do a small part of the deferred work; called regularly."""

    def next_expiry_ms(self) -> int | None:
        """Return the time at which the next key expires; None if no key does."""


@dataclass(frozen=True, slots=True)
class Stamps:
    """Where a leader gets the time for its entries."""

    next: Callable[[], int]
    # Whether the state needs an entry with a stamp although there are no commands.
    needs_entry: Callable[[int], bool] = lambda _stamp: False


@dataclass(kw_only=True)
class GroupConfig:
    """Bounds of one group on one node."""

    # A request times out after this. The error is definite if it was never proposed, otherwise indefinite.
    request_timeout: Duration = seconds(5)
    # Maximum number of pending requests; further requests are refused as overloaded.
    pending_count_max: int = 200_000
    # Larger batches are split. Must be below the append limit, so that an entry fits into a message.
    batch_bytes_max: int = 1 << 20
    # Maximum number of batches in flight; further commands wait for the next batch.
    inflight_batch_max: int = 2
    # Turns of the loop (about 20 µs each) that a batch may wait while each turn adds requests.
    gather_turn_max: int = 32
    # How often deadlines, expired keys and unanswered reads are checked.
    tick_interval: Duration = milliseconds(50)
    # An unanswered read barrier is requested again after this.
    read_retry_after: Duration = milliseconds(300)


@dataclass(slots=True)
class Waiting:
    """A batch from clients of this node that was proposed or forwarded."""

    commands: list[Any]
    callers: list[Caller]
    deadline: Instant
    # The leadership and epoch in which it was proposed.
    leadership: int
    epoch: int
    # When it was proposed, and when this node began to apply it.
    proposed_at: Instant
    committed_at: Instant = Instant(0)
    # Error code and message if the batch has definitely failed; sent after all earlier batches have ended.
    failure: tuple[str, str] | None = None


@dataclass(slots=True)
class ReadBatch:
    """The reads of one turn, in order."""

    commands: list[Any]
    callers: list[Caller]
    deadline: Instant
    # The newest barrier, 0 if it has failed; and all that were requested.
    token: int = 0
    tokens: list[int] = field(default_factory=list)
    asked_at: Instant = Instant(0)
    # Index of the read barrier; None until it is confirmed.
    index: int | None = None
    confirmed_at: Instant = Instant(0)
    # Number of the TICK that advances log time for an expired key; 0: none. Once it is applied, only log time decides
    # about expiry, because this node's clock may be ahead of the leader's.
    tick: int = 0
    # Whether `execute` has stopped at a read that needs one.
    needs_tick: bool = False
    served_count: int = 0
    # The reply to the next read, while it waits for the writes that the read has asked for.
    held: list[Any] = field(default_factory=list)

    def execute(self, state: StateMachine, needs_log: object, wall_ms: int, writes: Sized = ()) -> Iterator[Any]:
        """Execute the reads in order and yield their replies, until one needs the log or the turn is used up.

        A read that adds to `writes` is the last one, and its reply is held until the next call.
        """
        if self.held:
            self.served_count += 1
            yield self.held.pop()
        query, start = state.query, self.served_count
        count, self.needs_tick = start, False
        try:
            for command, caller in zip(self.commands[start:], self.callers[start:], strict=True):
                reply = command if caller.defers_reads else query(command, wall_ms)
                if reply is needs_log:
                    self.needs_tick = True
                    return
                if writes:
                    self.held.append(reply)
                    return
                count += 1
                yield reply
                if state.element_count > TURN_ELEMENT_COUNT:
                    return
        finally:
            self.served_count = count


@dataclass(kw_only=True)
class Vocabulary:
    """The operations on commands that a group needs, without importing the store."""

    # Encode and decode a batch of commands.
    encode: Callable[[list[Any]], bytes]
    decode: Callable[[bytes | memoryview], list[Any]]
    error: Callable[[str, str], Any]
    # Returned by `query` for a key that has expired by the wall clock but not by log time.
    needs_log: object
    tick: Callable[[], Any]
    # All keys that a command reads or writes; empty if they are not known.
    keys: Callable[[Any], Sequence[Hashable]] = lambda _command: ()
    # The name of a command for the slow log; never data of a client.
    name: Callable[[Any], str] = lambda _command: "?"
    # About how many bytes commands take when they are encoded; cheaper than encoding them.
    size_bytes: Callable[[list[Any]], int] = lambda _commands: 0
    # The command after which the state no longer skips the writes of a node, for the index of its `Deferred`.
    resume: Callable[[int], Any] = lambda _halted_index: None
    # Whether a command is of a kind that may become a long one.
    can_be_long: Callable[[Any], bool] = lambda _command: False

    def holds_for_all(self, predicate: Callable[[Any], bool], batch: bytes | memoryview) -> bool:
        """Return whether a predicate holds for all commands of an encoded batch; False for an invalid batch."""
        try:
            return all(map(predicate, self.decode(batch)))
        except Malformed:
            return False


_SAMPLE_COUNT: Final = 64


def packed(commands: list[Any], vocabulary: Vocabulary, bytes_max: int) -> tuple[int, bytes]:
    """Return how many of the first commands fit into a batch, at least one, and the encoded batch.

    The size of the first few commands gives an estimate, so that a long queue is not encoded again for every batch.
    """
    count = len(commands)
    if count > _SAMPLE_COUNT:
        sample = commands[:_SAMPLE_COUNT]
        sample_bytes = vocabulary.size_bytes(sample)
        sample_bytes = sample_bytes if sample_bytes > bytes_max else len(vocabulary.encode(sample))
        count = min(count, 1 + _SAMPLE_COUNT * bytes_max // sample_bytes)
    # Encoding many long values only to find that they do not fit would block the loop.
    while count > 1 and vocabulary.size_bytes(commands[:count]) > 2 * bytes_max:
        count //= 2
    payload = vocabulary.encode(commands[:count])
    while len(payload) > bytes_max and count > 1:
        count = max(1, count * bytes_max // len(payload))
        payload = vocabulary.encode(commands[:count])
    return count, payload


class Ticker:
    """Advances log time: proposes one TICK at a time, and receives its reply.

    Args:
        propose: writes a TICK whose reply goes to this object.
        flush: continues the reads that wait for it.
    """

    defers_reads = False

    def __init__(self, propose: Callable[["Ticker"], None], flush: Callable[[], None]) -> None:
        # Number of the last TICK that was applied.
        self.applied = 0
        self._propose = propose
        self._flush = flush
        self._count = 0
        self._is_in_flight = False
        self._has_failed = False

    def tick(self) -> int:
        """Propose a TICK; return its number, or 0 if an earlier one is in flight."""
        if self._is_in_flight:
            return 0
        self._is_in_flight = True
        self._count += 1
        self._propose(self)
        return self._count

    def complete(self, reply: Any) -> None:
        """Handle the reply: 0 if log time has advanced, otherwise an error."""
        if reply == 0:
            self._is_in_flight = False
            self.applied = self._count
        else:
            self._has_failed = True

    def flush(self) -> None:
        """Continue the reads that waited for the TICK."""
        self._flush()

    def recover(self) -> None:
        """After a failed TICK, allow the next one. Called now and then, to avoid a busy loop."""
        if self._has_failed:
            self._has_failed = self._is_in_flight = False
            self._flush()


class QueryWrites:
    """Writes that queries ask for, and receives their replies.

    The query is correct without the write. So its reply waits only for a short time, and a failure is ignored.

    Args:
        clock: the node's clock.
        propose: writes a command whose reply goes to this object.
        flush: continues the reads that wait.
    """

    defers_reads = False
    WAIT_MAX: Final = milliseconds(500)

    def __init__(self, clock: Clock, propose: Callable[[Any, Caller], None], flush: Callable[[], None]) -> None:
        # The commands since the reads were last continued.
        self.new: list[Any] = []
        self._clock, self._propose, self._flush = clock, propose, flush
        self._sent_count = self._ended_count = self._awaited_count = 0
        self._until = Instant(0)

    def add(self, command: Any) -> None:
        """Propose a command."""
        self.new[:] = [command]
        self._sent_count += 1
        self._propose(command, self)

    def wait(self) -> None:
        """Begin to wait for the commands so far."""
        self._awaited_count, self._until = self._sent_count, Instant(self._clock.now() + self.WAIT_MAX)

    @property
    def is_waiting(self) -> bool:
        """Whether a reply is still held."""
        return self._ended_count < self._awaited_count and self._clock.now() < self._until

    def complete(self, _reply: Any) -> None:
        """Count a reply."""
        self._ended_count += 1

    def flush(self) -> None:
        """Continue the reads that waited."""
        self._flush()


class Lane:
    """Answers requests of one kind in the order of their arrival, because callers match replies by order alone.

    A refused request is answered at once, unless its caller waits for earlier replies; then it is answered after them.

    Args:
        pending: returns the callers of all pending requests, in order.
    """

    def __init__(self, pending: Callable[[], Iterator[Caller]]) -> None:
        self.accepted_count = 0
        self.answered_count = 0
        self._pending = pending
        # Number of an accepted request → the refusals to send after its reply.
        self._refused: dict[int, list[tuple[Caller, Any]]] = {}
        # Caller → number of its last pending request, computed when `_last_count` requests were accepted.
        self._last: dict[Caller, int] = {}
        self._last_count = -1

    def refuse(self, caller: Caller, reply: Any) -> bool:
        """Answer a refused request; return whether the reply was sent now.

        Complexity: O(1); O(pending) for the first refusal after an accepted request.
        """
        if self._last_count != self.accepted_count:
            self._last = {one: place for place, one in enumerate(self._pending(), self.answered_count + 1)}
            self._last_count = self.accepted_count
        last = self._last.get(caller, 0)
        if last <= self.answered_count:
            caller.complete(reply)
            return True
        self._refused.setdefault(last, []).append((caller, reply))
        return False

    def refusals_after(self, number: int) -> list[tuple[Caller, Any]]:
        """Return the refusals that follow the reply to an accepted request. Their callers may be replaced."""
        return self._refused.get(number, [])

    def forget(self) -> None:
        """Drop references to callers, which may be disconnected."""
        self._last, self._last_count = {}, -1

    def answer(self, callers: list[Caller], replies: Iterable[Any]) -> list[Caller]:
        """Answer the oldest accepted requests; return the callers to flush. Complexity: O(callers).

        `replies` is consumed one at a time, after the previous reply was delivered, and may be shorter than `callers`.
        """
        if not self._refused:
            count = 0
            for reply, caller in zip(replies, callers, strict=False):
                caller.complete(reply)
                count += 1
            self.answered_count += count
            return callers
        answered: list[Caller] = []
        for reply, caller in zip(replies, callers, strict=False):
            caller.complete(reply)
            answered.append(caller)
            self.answered_count += 1
            for other, refusal in self._refused.pop(self.answered_count, ()):
                other.complete(refusal)
                answered.append(other)
        return answered


class Callers:
    """The clients of a part: counts their pending requests, and flushes those with new replies once per turn.

    Args:
        ask: requests the end of this turn.
    """

    def __init__(self, ask: Callable[[], None]) -> None:
        self.pending_count = self.failed_count = 0
        self._ask = ask
        self._dirty: dict[Caller, None] = {}

    def add(self, caller: Caller) -> None:
        """Flush one caller at the end of this turn."""
        if not self._dirty:
            self._ask()
        self._dirty[caller] = None

    def mark(self, callers: list[Caller]) -> None:
        """Flush callers at the end of this turn."""
        if not self._dirty:
            self._ask()
        self._dirty.update(dict.fromkeys(callers))

    def flush(self) -> None:
        """Flush all callers with new replies."""
        if self._dirty:
            dirty, self._dirty = self._dirty, {}
            for caller in dirty:
                caller.flush()


@dataclass(kw_only=True)
class Counters:
    """Counters of a group since its start."""

    write_count: int = 0
    batch_count: int = 0
    lost_count: int = 0
    timed_out_count: int = 0
    overloaded_count: int = 0
    role_changes: list[tuple[int, str, int]] = field(default_factory=list)


class Gathering:
    """Decides whether a batch waits for more requests.

    Clients that receive replies together send their next requests over a few turns of the loop. Without waiting, the
    first few would form a small batch, and the rest would wait for it. A single request, or a batch that has not grown
    in the last turn, is proposed at once.

    Args:
        turn_max: maximum number of turns that a batch may wait.
    """

    def __init__(self, *, turn_max: int) -> None:
        self._turn_max = turn_max
        # Requests at the last turn, turns waited so far, and requests in the last batch.
        self._seen_count = 0
        self._turn_count = 0
        self._last_batch_count = 0

    def waits(self, count: int) -> bool:
        """Return whether a batch of `count` requests should wait for another turn. Complexity: O(1)."""
        is_lone = count == 1 and self._last_batch_count <= 1
        if is_lone or count <= self._seen_count or self._turn_count >= self._turn_max:
            self._seen_count = self._turn_count = 0
            return False
        self._seen_count = count
        self._turn_count += 1
        return True

    def took(self, count: int) -> None:
        """Record the number of requests in the batch that was sent."""
        self._last_batch_count = count


class InFlight(dict[int, Waiting]):
    """The batches of this node's clients that were proposed or forwarded, by token. They end in that order.

    Args:
        end: takes a batch, and answers its callers with an error code and a message.
    """

    def __init__(self, counters: Counters, end: Callable[[int, str, str], None]) -> None:
        self._counters, self._end = counters, end
        # Incremented with every change of leader; and the number of batches that were sent to the current one.
        self.leadership = self.current_count = 0
        # The number of failed batches that wait for earlier ones.
        self.failed_count = 0

    def take(self, token: int) -> Waiting | None:
        """Remove a batch and return it; None if it has ended."""
        waiting = self.pop(token, None)
        if waiting is not None:
            self.current_count -= waiting.leadership == self.leadership
            self.failed_count -= waiting.failure is not None
        return waiting

    def fail_in_turn(self, token: int, code: str, text: str) -> None:
        """Fail a refused batch; its callers get the error after the replies to all earlier batches."""
        waiting = self.get(token)
        if waiting is not None and waiting.failure is None:
            waiting.failure = (code, text)
            self.failed_count += 1
            self.end_failed()

    def end_failed(self) -> None:
        """End the refused batches that no longer wait for earlier ones."""
        while self.failed_count:
            first = next(iter(self))
            if self[first].failure is None:
                return
            self._end(first, "", "")

    def fail_all(self, code: str, text: str) -> None:
        """Fail all batches in flight, in order."""
        for token in list(self):
            self._end(token, code, text)

    def lose(self, *, before_token: int = 0, before_epoch: int = 0) -> None:
        """Fail the oldest batches, which can no longer commit because a later entry or batch is applied."""
        for token, waiting in list(self.items()):
            if token >= before_token and waiting.epoch >= before_epoch:
                return
            self._counters.lost_count += len(waiting.callers)
            self._end(token, "NOTLEADER", "the leader changed before the request was committed; it was not executed")

    def check_invariants(self) -> None:
        """Assert the order of the batches, and their counts."""
        assert list(self) == sorted(self), "batches are in the order of their tokens"
        assert self.current_count == sum(one.leadership == self.leadership for one in self.values()), "all are counted"
        assert self.failed_count == sum(one.failure is not None for one in self.values()), "failures are counted"
