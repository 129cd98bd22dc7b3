"""The host runs one protocol machine on a node."""

from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

import msgspec

from quorate.base.env import Env, Timer
from quorate.kernel import (
    Call,
    Called,
    Codec,
    Duration,
    GroupId,
    Instant,
    Machine,
    Malformed,
    Message,
    NodeId,
    Output,
    Persisted,
    Received,
    Record,
    Shell,
    TimerFired,
    marks,
    milliseconds,
)
from quorate.node.replication.frames import Kind
from quorate.node.replication.links import Links

# A timer that fires this late was delayed by a long turn of the loop. It fires again after the next turn, which reads
# the sockets.
_LATE: Final = milliseconds(5)
_READ_FIRST: Final = milliseconds(1)


class Log(Protocol):
    """The part of the node's write-ahead log that a host uses."""

    def append(self, group: GroupId, records: list[bytes]) -> int:
        """Queue records for the next write of the node; return their ordinal, which `on_stable` reports."""


class Host(Shell[Any]):  # Any: the machine of one protocol
    """Runs one machine of a node: messages go through the links, records into the node's log.

    Messages that cannot be decoded are counted and ignored.
    """

    def __init__(
        self,
        env: Env,
        machine: Machine,
        *,
        group: GroupId,
        messages: Codec[Any],  # Any: the union of one protocol's messages
        log: Log,
        links: Links,
        on_output: Callable[[Output], None],
        on_persist: Callable[[tuple[Record, ...], int], None],
    ) -> None:
        super().__init__()
        self.env = env
        self.machine = machine
        self.group = group
        self.malformed_count = 0
        # Called when a timer has caused a write. The log is flushed at the end of a turn, which must be requested.
        self.ask_for_turn: Callable[[], None] = lambda: None
        # If set, messages for which it returns False are dropped.
        self.admits: Callable[[Message], bool] | None = None
        self._messages = messages
        self._records = msgspec.msgpack.Encoder()
        self._log = log
        self._links = links
        self._on_persist = on_persist
        self._on_output = on_output
        # Log ordinals of the Persist effects that are not stable yet, oldest first; and the number of stable ones.
        self._ordinals: deque[int] = deque()
        self._stable_count = 0
        self._timers: dict[str, Timer] = {}
        self._group_prefix = group.to_bytes(4, "big")
        self._last_message: Message | None = None
        self._last_payload = b""

    def start(self) -> None:
        """Send the machine its first event."""
        self.boot(self.machine)

    def stop(self) -> None:
        """Cancel all timers and ignore further events."""
        self.halt()
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()

    def call(self, call: Call) -> None:
        """Pass a call to the machine."""
        self.take(Called(call))

    def receive(self, sender: NodeId, payload: bytes) -> None:
        """Decode a message from a peer and pass it to the machine; count and ignore invalid data."""
        try:
            message = self._messages.decode(payload)
        except Malformed:
            self.malformed_count += 1
            marks.hit("host: garbage from a peer")
            return
        if self.admits is None or self.admits(message):
            self.take(Received(sender, message))

    def stable(self, ordinal: int) -> None:
        """Handle the report that the log is stable up to an ordinal."""
        count = 0
        while self._ordinals and self._ordinals[0] <= ordinal:
            self._ordinals.popleft()
            count += 1
        if count:
            self._stable_count += count
            self.take(Persisted(self._stable_count))

    def _now(self) -> Instant:
        return self.env.clock.now()

    def _deliver(self, output: Output) -> None:
        self._on_output(output)

    def _send(self, to: NodeId, message: Message) -> None:
        # Encode a broadcast only once.
        if message is not self._last_message and message != self._last_message:
            self._last_message = message
            self._last_payload = self._group_prefix + self._messages.encode(message)
        self._links.send(to, Kind.MESSAGE, self._last_payload)

    def _persist(self, records: tuple[Record, ...]) -> None:
        ordinal = self._log.append(self.group, list(map(self._records.encode, records)))
        self._ordinals.append(ordinal)
        self._on_persist(records, ordinal)

    def _set_timer(self, timer: str, due: Instant) -> None:
        self._cancel_timer(timer)
        after = Duration(due - self.env.clock.now())
        self._timers[timer] = self.env.clock.call_after(after, lambda: self._fired(timer, due))

    def _cancel_timer(self, timer: str) -> None:
        running = self._timers.pop(timer, None)
        if running is not None:
            running.cancel()

    def _fired(self, timer: str, due: Instant) -> None:
        if self.env.clock.now() - due > _LATE:
            # The loop was blocked, so messages from peers may still wait in the sockets. Firing now could cause an
            # election although there is a leader.
            marks.hit("host: a late timer lets the loop read first")
            self._timers[timer] = self.env.clock.call_after(_READ_FIRST, lambda: self._fire(timer))
        else:
            self._fire(timer)

    def _fire(self, timer: str) -> None:
        self._timers.pop(timer, None)
        count = self.outbox.persist_count
        # After an exception the machine may never set this timer again.
        self.env.background.call(lambda: self.take(TimerFired(timer)), "timer of a protocol", is_vital=True)
        if count < self.outbox.persist_count:
            self.ask_for_turn()
