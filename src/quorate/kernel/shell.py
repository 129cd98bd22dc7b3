"""The only interpreter of effects: it passes events to a machine one at a time and performs the effects in order.

Real nodes, simulated nodes, Maelstrom nodes and manually driven tests differ only in what sending, writing and waiting
mean to them. Those are the five methods that a subclass provides.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from quorate.kernel.effects import CancelTimer, Deliver, Effect, Persist, Send, SetTimer
from quorate.kernel.events import Event, Message, Output, Persisted, Record, Started
from quorate.kernel.ids import NodeId
from quorate.kernel.machine import Machine
from quorate.kernel.outbox import Outbox
from quorate.kernel.time import Instant, later

M = TypeVar("M", bound=Machine)


class Shell(ABC, Generic[M]):
    """Runs one machine at a time, from `boot` to `halt`.

    An event that arrives while effects are performed waits in a queue, so the machine is never re-entered. When a write
    becomes stable, the effects that waited for it are performed before the machine learns of it. A `halt` in the middle
    of a step drops the remaining effects, like a crash.
    """

    machine: M
    is_running: bool

    def __init__(self) -> None:
        # Called after every step, before its effects are performed.
        self.on_step: Callable[[Event, list[Effect]], None] | None = None
        self.outbox = Outbox()
        self.is_running = False
        self._events: deque[Event] = deque()
        self._is_busy = False
        # Counts boots and halts, to notice them in the middle of a step.
        self._life = 0

    def boot(self, machine: M) -> None:
        """Start a machine with its first event."""
        assert not self.is_running, "a shell runs one machine at a time"
        self.machine = machine
        self.outbox = Outbox()
        self.is_running = True
        self._life += 1
        self.take(Started())

    def halt(self) -> None:
        """Stop the machine: ignore further events, and drop those that wait."""
        self.is_running = False
        self._life += 1
        self._events.clear()

    def take(self, event: Event) -> None:
        """Pass an event to the machine, now or after the events before it; ignore it if the machine has stopped."""
        if not self.is_running:
            return
        if self._is_busy:
            self._events.append(event)
            return
        self._is_busy = True
        try:
            self._step(event)
            while self._events:
                self._step(self._events.popleft())
        finally:
            self._is_busy = False

    def _step(self, event: Event) -> None:
        now, life = self._now(), self._life
        if type(event) is Persisted:
            self._perform(self.outbox.persisted(event.count), now)
            if self._life != life:
                return
        effects = self.machine.step(event, now=now)
        if self.on_step is not None:
            self.on_step(event, effects)
        if effects:
            self._perform(self.outbox.push(effects), now)

    def _perform(self, effects: Iterable[Effect], now: Instant) -> None:
        life = self._life
        for effect in effects:
            # The most frequent effects come first.
            if type(effect) is Send:
                self._send(effect.to, effect.message)
            elif type(effect) is SetTimer:
                self._set_timer(effect.timer, later(now, effect.after) if effect.after > 0 else now)
            else:
                if type(effect) is Deliver:
                    self._deliver(effect.output)
                elif type(effect) is Persist:
                    self._persist(effect.records)
                elif type(effect) is CancelTimer:
                    self._cancel_timer(effect.timer)
                if self._life != life:
                    return

    @abstractmethod
    def _now(self) -> Instant:
        """Return the node's monotonic time."""

    @abstractmethod
    def _send(self, to: NodeId, message: Message) -> None:
        """Send a message to a peer, best effort."""

    @abstractmethod
    def _persist(self, records: tuple[Record, ...]) -> None:
        """Start a write. When it is stable, `take` a `Persisted` with the number of stable writes since the boot."""

    @abstractmethod
    def _deliver(self, output: Output) -> None:
        """Pass an output to the owner of the machine."""

    @abstractmethod
    def _set_timer(self, timer: str, due: Instant) -> None:
        """Start or restart a timer. At `due`, `take` a `TimerFired`."""

    @abstractmethod
    def _cancel_timer(self, timer: str) -> None:
        """Cancel a timer if it is running."""
