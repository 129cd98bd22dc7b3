"""Hosts: machines that boot, crash, lose power, stall and restart."""

import asyncio
import errno
import random
import signal
import sys
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import Any, Final

from quorate.base.env import Env
from quorate.kernel import Duration, NodeId
from quorate.kernel.errors import UsageError
from quorate.kernel.processes import State
from quorate.sim.datagrams import SimDatagramSocket
from quorate.sim.disk import DiskPolicy, SimDisk
from quorate.sim.env import make_env
from quorate.sim.failures import Revoked
from quorate.sim.graveyard import keep
from quorate.sim.handles import DEAD, OPEN, STALLED, Gate, SimHandle
from quorate.sim.interfaces import DatagramPort, HostLoop, HostProcess, Surroundings
from quorate.sim.loop import SimLoop
from quorate.sim.running import current, outside, running_incarnation
from quorate.sim.scheduler import BUSY_COUNT
from quorate.sim.sockets import DESCRIPTOR_MIN, Acceptor, SimSocket
from quorate.sim.threads import Threads, never
from quorate.sim.time import BILLION, HostTime

Main = Callable[[Env], Coroutine[Any, Any, Any]]

EPHEMERAL_PORT_MIN: Final = 32_768
EPHEMERAL_PORT_MAX: Final = 60_999
CLOCK_READING_NS: Final = 1_000


class Incarnation:
    """One process of a host, from start to crash."""

    def __init__(self, host: "Host", boot_count: int) -> None:
        self.host = host
        self.boot_count = boot_count
        self.gate = Gate(host.number)
        self.is_alive = True
        self.is_paused = False
        self.busy_until = 0
        self._reading_step = self._reading_count = 0
        # Whether a callback of its event loop is in a blocking call.
        self.is_blocked = False
        # While an inline executor runs a function: the time of its blocking calls, which delays only the result.
        self.inline_ns: int | None = None
        self.signal_handlers: dict[int, Any] = {}
        # Release what the operating system would release.
        self.on_end: list[Callable[[], None]] = []
        self.threads = Threads(self)
        # Its values of the attributes that are declared with `per_process`.
        self.state: State = {}
        self.loops: list[HostLoop] = []
        # For programs that do not use `Env`: their random stream, the random stream of OpenSSL, and the
        # time of the last `uuid1`.
        self.chance: random.Random | None = None
        self.cipher_chance: random.Random | None = None
        self.last_uuid_time = 0
        self.uuid_state: dict[str, int | None] = {}
        # Sockets, and open files below the mount, by descriptor.
        self.descriptors: dict[int, Any] = {}
        self.last_descriptor = DESCRIPTOR_MIN
        # A dict, because its order is deterministic.
        self.sockets: dict[SimSocket, None] = {}
        # Once it has ended: its tasks and other objects that must not be finalized.
        self.remains: list[object] = []
        self.loop = SimLoop(self)  # type: ignore[abstract]  # unsupported calls keep the base class's refusal
        self.gate.loop = self.loop

    def add_descriptor(self, opened: object) -> int:
        """Return a new descriptor for a file or socket."""
        self.last_descriptor += 1
        self.descriptors[self.last_descriptor] = opened
        return self.last_descriptor

    def check(self) -> None:
        """Raise Revoked if this process has ended."""
        if not self.is_alive:
            raise Revoked(f"{self.host.name} of boot {self.boot_count} has ended: its Env is no longer usable")

    def enter(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> None:
        """Run a callback of this program from an event of the world: now, or later if the process is stalled."""
        if self.gate.state == OPEN:
            outer = asyncio._get_running_loop()
            asyncio._set_running_loop(self.loop)
            try:
                (context or Context()).run(callback, *args)
            finally:
                asyncio._set_running_loop(outer)
        elif self.gate.state == STALLED:
            self.host.world.scheduler.ready.append(SimHandle(self.gate, callback, args, context, -1))

    def stall(self, span: int) -> None:
        """Block the calling thread or loop, as a blocking call does. Anything it sends leaves after the call."""
        if self.inline_ns is not None:
            self.inline_ns += span
            return
        if self.threads.running and running_incarnation() is self:
            # The other threads must run before the call returns.
            self.threads.block(never, max(span, 1) / BILLION)
            return
        scheduler = self.host.world.scheduler
        self.busy_until = max(self.busy_until, scheduler.now) + span
        if self.gate.state != DEAD:
            self.gate.state = STALLED
            scheduler.at(self.busy_until, self.host.kernel_gate, self.maybe_release)

    def count_clock_reading(self) -> None:
        """Advance time if one step reads the clock very often, so that a busy wait ends."""
        scheduler = self.host.world.scheduler
        if self._reading_step != scheduler.step_count:
            self._reading_step, self._reading_count = scheduler.step_count, 0
        elif scheduler.has_busy_time and not current.import_depth:
            self._reading_count += 1
            if not self._reading_count % BUSY_COUNT:
                self.stall(BUSY_COUNT * CLOCK_READING_NS)

    def pause(self) -> None:
        """Stop the process, as SIGSTOP does."""
        self.is_paused = True
        for gate in (self.gate, self.threads.gate):
            if gate.state == OPEN:
                gate.state = STALLED

    def resume(self) -> None:
        """Continue the process."""
        self.is_paused = False
        self.host.world.scheduler.release(self.threads.gate)
        self.maybe_release()

    def maybe_release(self) -> bool:
        """Continue the event loop, unless it is paused or in a blocking call."""
        scheduler = self.host.world.scheduler
        if self.is_paused or self.is_blocked or scheduler.now < self.busy_until:
            return False
        scheduler.release(self.gate)
        return True

    def end(self) -> None:
        """End the process: nothing runs again, no `finally`, no `__aexit__`, no cancellation."""
        # First, so that any code that still holds the Env can no longer use it.
        self.is_alive = False
        self.host.world.scheduler.kill(self.gate)
        self.host.world.scheduler.kill(self.threads.gate)
        for release in self.on_end:
            release()
        for task in [task for loop in self.loops for task in asyncio.all_tasks(loop)]:
            task._log_destroy_pending = False  # type: ignore[attr-defined]  # abandoned on purpose
            self.remains.append(task)
            # Otherwise each later `all_tasks` would visit the remains of all worlds.
            asyncio._unregister_task(task)
        # Including the callbacks of its connections, so that no `__del__` writes or warns.
        self.remains += [sock.owner for sock in self.sockets]
        self.host.world.ended.append(self)
        keep(self.host.world)


class Host:
    """One machine. It outlives its processes and owns the disk and the clocks."""

    def __init__(self, world: Surroundings, *, name: str, number: int, node: NodeId, disk: DiskPolicy) -> None:
        self.world = world
        self.name = name
        self.number = number
        self.node = node
        self.ip = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        dice = world.choices.stream("host", name)
        self.time = HostTime(origin_ns=dice.below(1_000) * 1_000_000_000)
        self.disk = SimDisk(world.choices.stream("disk", name), policy=disk)
        # Events of this machine's kernel. They run even while its program is stalled or dead.
        self.kernel_gate = Gate(number)
        self.is_up = True
        self.power_count = 1
        self.boot_count = 0
        self.incarnation: Incarnation | None = None
        self.listeners: dict[int, Acceptor] = {}
        self.datagrams: dict[int, DatagramPort] = {}
        # Directories created below the mount; they survive crashes and power cuts.
        self.directories: dict[str, None] = {}
        self.main: Main | None = None
        self.task: asyncio.Task[Any] | None = None
        self._next_port = EPHEMERAL_PORT_MIN + dice.below(EPHEMERAL_PORT_MAX - EPHEMERAL_PORT_MIN)

    def __repr__(self) -> str:
        return f"<Host {self.name}>"

    # -- life -------------------------------------------------------------------------------------------------------

    @property
    def is_running(self) -> bool:
        """Return whether a process exists (it may be paused, or its main coroutine may have returned)."""
        return self.incarnation is not None and self.incarnation.is_alive

    @property
    def is_paused(self) -> bool:
        """Return whether the process is stopped by `pause`."""
        return self.incarnation is not None and self.incarnation.is_paused

    def boot(self) -> Incarnation:
        """Start a process without a program."""
        if self.is_running:
            raise UsageError(
                f"{self.name} already runs a program, and a host runs one at a time: launch the second on another "
                "host, or as a task of the first; to replace the first, call crash() before"
            )
        if not self.is_up:
            self.is_up = True
            self.power_count += 1
        self.boot_count += 1
        self.incarnation = Incarnation(self, self.boot_count)
        self.kernel_gate.loop = self.incarnation.loop
        return self.incarnation

    def start(self, main: Main) -> asyncio.Task[Any]:
        """Boot and run a program; return its main task (await it with `world.result`).

        An exception that leaves the program fails the run, unless the task is awaited.
        """
        incarnation = self.boot()
        self.main = main
        self.world.trace(self.name, f"start boot={self.boot_count}")
        env = make_env(incarnation)
        self.task = incarnation.loop.create_task(main(env), name=f"{self.name} main")
        self.task.add_done_callback(self._main_ended, context=Context())
        return self.task

    def launch(self, program: Callable[..., Coroutine[Any, Any, Any]], *args: Any) -> asyncio.Task[Any]:
        """Boot and run a program that does not use `Env`: a coroutine function and its arguments.

        `World(patch=True)` gives it this host's clocks, randomness, files and sockets. `restart` calls it again.
        """
        return self.start(lambda _: program(*args))

    def launch_sync(self, program: Callable[..., Any], *args: Any, **keywords: Any) -> asyncio.Task[Any]:
        """Boot and run a plain function, such as `uvicorn.run`, as the main thread. It may block and run loops."""

        async def main() -> Any:
            assert self.incarnation is not None, "this is its task"
            return await self.incarnation.threads.run_main(lambda: program(*args, **keywords))

        return self.launch(main)

    def script(self, path: str, *argv: str) -> asyncio.Task[Any]:
        """Boot and run a file as `python path argv …` does."""
        from quorate.sim.foreign import run_script

        return self.launch(run_script, path, argv)

    def _main_ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and not self.world.is_awaited(task) and task.exception() is not None:
            error = task.exception()
            assert error is not None, "just tested"
            self.world.scheduler.errors.append(error)

    def restart(self) -> asyncio.Task[Any]:
        """Run the last program again; powers the machine on if it is off."""
        assert self.main is not None, "restart needs a program that was started before"
        return self.start(self.main)

    def stop(self, number: int = signal.SIGTERM) -> None:
        """Send a signal. Without a handler, cancel the main task, or raise SystemExit in the main thread."""
        incarnation = self.incarnation
        handler = incarnation.signal_handlers.get(number) if incarnation is not None else None
        if handler == signal.SIG_IGN:
            return
        if incarnation is not None and incarnation.threads.main is not None:
            incarnation.threads.main.interrupts.append(
                partial(handler, number, None) if callable(handler) else sys.exit
            )
        elif incarnation is not None and callable(handler):
            incarnation.loop.call_soon_threadsafe(handler, number, None, context=Context())
        elif self.task is not None and not self.task.done():
            # Any thread may send a signal.
            with outside():
                self.task.cancel()

    def crash(self) -> None:
        """End the process at once (kill -9): the kernel closes its connections, the page cache survives."""
        incarnation = self._end("crash")
        if incarnation is not None:
            for sock in incarnation.sockets:
                sock.close()

    def power_cut(self) -> None:
        """Switch the machine off: it sends nothing more, and un-synced writes are lost, torn or reordered."""
        if not self.is_up:
            return
        incarnation = self._end("power cut")
        self.is_up = False
        if incarnation is not None:
            for sock in incarnation.sockets:
                sock.forget()
        self.disk.power_cut()

    def wipe(self) -> None:
        """Switch the machine off and replace its disk with an empty one."""
        self.power_cut()
        self.disk.wipe()

    def _end(self, how: str) -> Incarnation | None:
        incarnation = self.incarnation
        if incarnation is None or not incarnation.is_alive:
            return None
        self.world.trace(self.name, how, is_fault=True)
        incarnation.end()
        self.kernel_gate.loop = None
        self.incarnation = None
        self.listeners.clear()
        self.datagrams.clear()
        self.disk.process_ended()
        return incarnation

    def pause(self) -> None:
        """Stop the process, as SIGSTOP does; the kernel keeps running."""
        if self.incarnation is not None:
            self.world.trace(self.name, "pause")
            self.incarnation.pause()

    def resume(self) -> None:
        """Continue the process."""
        if self.incarnation is not None and self.incarnation.is_paused:
            self.world.trace(self.name, "resume")
            self.incarnation.resume()

    # -- clocks -----------------------------------------------------------------------------------------------------

    def departs_at(self) -> int:
        """Return the true time at which the program's current action takes effect outside the host."""
        now = self.world.scheduler.now
        incarnation = self.incarnation
        return now if incarnation is None or incarnation.busy_until < now else incarnation.busy_until

    def set_drift(self, drift_ppb: int) -> None:
        """Change the rate of the clocks: nanoseconds gained per second of true time. Complexity: O(timers)."""
        # From the end of the current blocking call: the program has already seen the time up to there.
        self.time.set_drift(self.departs_at(), drift_ppb)
        if self.incarnation is not None:
            self.world.scheduler.retime(self.incarnation.gate, self.time.true)
            self.world.scheduler.retime(self.incarnation.threads.gate, self.time.true)

    def jump_wall(self, span: Duration) -> None:
        """Set the wall clock forward or back. The monotonic clock is not affected."""
        self.time.wall_offset_ns += span

    # -- kernel -----------------------------------------------------------------------------------------------------

    def ephemeral_port(self) -> int:
        """Return an unused port."""
        while True:
            self._next_port += 1
            if self._next_port > EPHEMERAL_PORT_MAX:
                self._next_port = EPHEMERAL_PORT_MIN
            if self._next_port not in self.listeners and self._next_port not in self.datagrams:
                return self._next_port

    def bind_listener(self, port: int, acceptor: Acceptor) -> None:
        """Bind a listener to a port; raise OSError if the port is in use."""
        if port in self.listeners:
            raise OSError(errno.EADDRINUSE, f"address {self.name}:{port} is in use")
        self.listeners[port] = acceptor

    def bind_datagrams(
        self,
        incarnation: HostProcess,
        local: tuple[str, int],
        receiver: Callable[[tuple[str, int], bytes], None],
        on_refused: Callable[[OSError], None] | None = None,
    ) -> SimDatagramSocket:
        """Bind a receiver to a UDP port; raise OSError if the port is in use."""
        port = local[1] or self.ephemeral_port()
        if port in self.datagrams:
            raise OSError(errno.EADDRINUSE, f"address {self.name}:{port} is in use")
        bound = self.datagrams[port] = SimDatagramSocket(incarnation, (local[0], port), receiver, on_refused)
        return bound

    def accept(self, sock: SimSocket) -> None:
        """Accept a new connection. The kernel does so at once, the program when it runs."""
        acceptor = self.listeners.get(sock.local[1])
        if acceptor is None or self.incarnation is None:
            sock.refuse()
            return
        self.incarnation.sockets[sock] = None
        acceptor.accept(sock)
