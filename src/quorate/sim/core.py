"""The core level: protocol machines run directly on the scheduler, so that many seeds can be tested.

No event loop, no sockets, no bytes (unless a codec is given): messages are objects that links carry like datagrams.
Links, random choices, clocks, disk latencies and faults are those of the loop level, so a machine in a thin wrapper at
loop level exchanges the same messages at the same nanoseconds.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Generic, TypeVar

from quorate.kernel import (
    Call,
    Called,
    Codec,
    Duration,
    Event,
    Instant,
    Machine,
    Message,
    NodeId,
    Output,
    Persisted,
    Received,
    Record,
    Shell,
    TimerFired,
)
from quorate.sim.datagrams import OVERHEAD_BYTES
from quorate.sim.handles import DEAD, OPEN, STALLED, Gate, Happening
from quorate.sim.host import Host
from quorate.sim.world import World

M = TypeVar("M", bound=Machine)

Make = Callable[[NodeId, list[Record], Random], M]
"""Creates a node's machine from its durable records; the last argument is the machine's own random stream."""

# The size of a message on a link of bounded bandwidth if it is not encoded.
MESSAGE_BYTES = 100


class CoreHost(Shell[M]):
    """Runs one machine on the world's scheduler, keeps its records, crashes and restarts it."""

    def __init__(self, cluster: "CoreCluster[M]", host: Host) -> None:
        super().__init__()
        self.cluster = cluster
        self.host = host
        self.node = host.node
        self.number = host.number
        self.name = host.name
        self.gate = Gate(host.number)
        self.gate.state = DEAD
        # Records: durable, being written, and waiting.
        self.durable: list[Record] = []
        self.writing: list[Record] = []
        self.waiting: list[Record] = []
        self.boot_count = 0
        self.step_count = 0
        self.is_paused = False
        self._world = cluster.world
        self._scheduler = cluster.world.scheduler
        self._links = cluster.world.links
        self._time = host.time
        self._timers: dict[str, Happening] = {}
        self._persist_asked = 0
        self._persist_writing = 0

    def __repr__(self) -> str:
        return f"<CoreHost {self.name}>"

    # Life.

    def start(self) -> None:
        """Make the machine from the durable records and give it its first event."""
        self.boot_count += 1
        self.host.is_up = True
        self.gate = Gate(self.number)
        self.is_paused = False
        self._timers = {}
        self._persist_asked = self._persist_writing = 0
        self.writing, self.waiting = [], []
        rng = self._world.choices.random("env", self.name, self.boot_count)
        self._world.trace(self.name, f"start boot={self.boot_count} records={len(self.durable)}")
        self.boot(self.cluster.make(self.node, list(self.durable), rng))

    restart = start

    def stop(self) -> None:
        """End the machine. At this level there is no clean shutdown."""
        self.crash()

    def crash(self) -> None:
        """End the process: data passed to the kernel survives, data waiting in memory is lost."""
        if self.is_running:
            self._end("crash")
            self.durable += self.writing

    def power_cut(self) -> None:
        """Switch the machine off: a prefix of the write in flight survives."""
        if self.is_running:
            self._end("power cut")
            self.host.is_up = False
            kept_count = self._world.choices.stream("disk", self.name).between(0, len(self.writing))
            self.durable += self.writing[:kept_count]

    def wipe(self) -> None:
        """Cut the power and lose all records: the next start is a first start."""
        self.power_cut()
        self.durable = []

    def _end(self, how: str) -> None:
        self._world.trace(self.name, how, is_fault=True)
        self._scheduler.kill(self.gate)
        self.halt()

    def pause(self) -> None:
        """Stop the process; events that arrive are queued."""
        if self.gate.state == OPEN:
            self._world.trace(self.name, "pause")
            self.gate.state = STALLED
            self.is_paused = True

    def resume(self) -> None:
        """Continue the process with the queued events."""
        if self.is_paused and self.is_running:
            self._world.trace(self.name, "resume")
            self.is_paused = False
            self._scheduler.release(self.gate)

    # Events.

    def now(self) -> Instant:
        """Return this node's monotonic time."""
        return self._time.local(self._scheduler.now)  # type: ignore[return-value]  # a cast would cost measurable time

    _now = now

    def wall_ns(self) -> int:
        """Return this node's wall clock."""
        return self.now() + self.host.time.wall_offset_ns

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call back after the events that are already due; with `now`, `wall_ns` and `call_after` this is a `Clock`."""
        self._scheduler.at(self._scheduler.now, self.gate, callback)

    def call_after(self, after: Duration, callback: Callable[[], None]) -> "CoreTimer":
        """Call back once the span has passed by `now`, unless the process ends before."""
        return CoreTimer(self, Instant(self.now() + max(0, after)), callback)

    def call_at(self, due: Instant, callback: Callable[..., None], *args: object) -> Happening:
        """Call back at a local time, or earlier if the clock is slowed down until then."""
        return self._scheduler.at(self._time.true(due), self.gate, callback, *args)

    def call(self, call: Call) -> bool:
        """Pass a call to the machine; return False if it does not run."""
        was_running = self.is_running
        self._submit(Called(call))
        return was_running

    def _submit(self, event: Event) -> None:
        if self.gate.state == OPEN:
            self.take(event)
        elif self.gate.state == STALLED:
            self.gate.backlog.append(Happening(self.gate, self.take, (event,)))

    def _step(self, event: Event) -> None:
        self.step_count += 1
        super()._step(event)
        if self.cluster.after_step and self.is_running:
            for look in self.cluster.after_step:
                look(self, event)

    def _deliver(self, output: Output) -> None:
        self.cluster.on_deliver(self, output)

    # Network.

    def _send(self, to: NodeId, message: Message) -> None:
        target = self.cluster.hosts.get(to)
        if target is None:
            return
        codec, byte_count = self.cluster.codec, MESSAGE_BYTES
        if codec is not None:
            payload = codec.encode(message)
            byte_count = len(payload)
            message = codec.decode(payload)
        now = self._scheduler.now
        delays = self._links.datagram_delays(
            self.number, target.number, now=now, byte_count=byte_count + OVERHEAD_BYTES
        )
        # `_arrive` checks itself whether the target runs, so any gate that is always open will do.
        gate = target.host.kernel_gate
        for delay in delays:
            self._scheduler.at(now + delay, gate, target._arrive, self, message)

    def _arrive(self, sender: "CoreHost[M]", message: Message) -> None:
        if not (self._links.cut and self._links.is_cut(sender.number, self.number)):
            self._submit(Received(sender.node, message))

    # Timers.

    def _set_timer(self, timer: str, due: Instant) -> None:
        self._cancel_timer(timer)
        self._timers[timer] = self.call_at(due, self._fired, timer, due)

    def _cancel_timer(self, timer: str) -> None:
        running = self._timers.pop(timer, None)
        if running is not None:
            running.cancel()

    def _fired(self, timer: str, due: Instant) -> None:
        if self.now() < due:
            # The clock has been slowed down since the timer was set.
            self._set_timer(timer, due)
            return
        self._timers.pop(timer, None)
        self.take(TimerFired(timer))

    # Disk.

    def _persist(self, records: tuple[Record, ...]) -> None:
        self.waiting += records
        self._persist_asked += 1
        if self._persist_writing == self.outbox.persisted_count:
            self._write()

    def _write(self) -> None:
        """Start one write of all waiting records (group commit)."""
        self.writing, self.waiting = self.waiting, []
        self._persist_writing = self._persist_asked
        delay = self.host.disk.sync_delay(self._scheduler.now)
        self._scheduler.at(self._scheduler.now + delay, self.gate, self._written)

    def _written(self) -> None:
        self.durable += self.writing
        self.writing = []
        count = self._persist_writing
        if len(self.durable) > self.cluster.compact_above:
            self.durable = self.cluster.compact(self.durable)
        self.take(Persisted(count))
        if self._persist_asked > count and self.is_running and self._persist_writing == count:
            self._write()


class CoreTimer:
    """A timer that checks the clock when it fires."""

    def __init__(self, host: CoreHost[Any], due: Instant, callback: Callable[[], None]) -> None:
        self._host = host
        self._due = due
        self._callback = callback
        self._happening = host.call_at(due, self._wake)

    def _wake(self) -> None:
        if self._host.now() < self._due:
            self._happening = self._host.call_at(self._due, self._wake)
        else:
            self._callback()

    def cancel(self) -> None:
        """Cancel the callback."""
        self._happening.cancel()


class CoreCluster(Generic[M]):
    """Machines of one protocol, one per node, on one world.

    Args:
        make: makes a node's machine from its durable records.
        nodes: ids, each becomes host `n<id>` of the world.
        codec: if given, every message is encoded and decoded, so that nodes share no objects and sizes are real.
        on_deliver: called with every output of every machine.
        compact: shortens a list of durable records longer than `compact_above` to an equivalent one.
    """

    def __init__(
        self,
        world: World,
        make: Make[M],
        nodes: Sequence[int],
        *,
        codec: Codec[Any] | None = None,
        on_deliver: Callable[[CoreHost[M], Output], None] | None = None,
        compact: Callable[[list[Record]], list[Record]] | None = None,
        compact_above: int = 10_000,
    ) -> None:
        self.world = world
        self.make = make
        self.codec = codec
        self.on_deliver = on_deliver or _ignore
        self.compact = compact or list
        self.compact_above = compact_above if compact is not None else 1 << 62
        # Called after every step of every machine, to check invariants.
        self.after_step: list[Callable[[CoreHost[M], Event], None]] = []
        self.hosts: dict[NodeId, CoreHost[M]] = {}
        for node in nodes:
            self.add(node)

    def add(self, node: int) -> CoreHost[M]:
        """Add a node without starting it."""
        host = CoreHost(self, self.world.host(f"n{node}", node=node))
        self.hosts[host.node] = host
        return host

    def start(self) -> None:
        """Start every stopped node."""
        for host in self.hosts.values():
            if not host.is_running:
                host.start()

    def run_for(self, span: Duration) -> None:
        """Run the world for a span of true time; raise ProgramFailed when a machine or an invariant raised."""
        self.world.run_for(span)

    def run_until(self, is_done: Callable[[], bool], *, timeout: Duration, period: Duration) -> bool:
        """Run until a condition holds, checked once per period; return whether it held before the timeout."""
        deadline = self.world.now + timeout
        while not is_done():
            if self.world.now >= deadline:
                return False
            self.world.run_for(period)
        return True


def _ignore(_: CoreHost[Any], __: Output) -> None:
    """Drop an output."""
