"""The threads of a simulated process, and calls that block.

Each is a thread of the operating system, so thread-local data and C libraries work. Only one of them or the scheduler
runs at any moment. A thread runs until it blocks or is preempted, and continues after a delay drawn from the seed. Only
lines of the program's own code are preempted: libraries fill caches, so their lines differ from run to run.

Every blocking call is `Threads.block` with a condition, which the scheduler evaluates after each step.

A switch between threads takes up to 0.1 ms of simulated time.
"""

import _thread
import asyncio
import contextlib
import math
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, Final

from quorate.kernel.errors import UsageError
from quorate.sim.choices import Stream
from quorate.sim.failures import Deadlock, ScriptFailed
from quorate.sim.futures import settle
from quorate.sim.handles import STALLED, Gate
from quorate.sim.interfaces import HostProcess, HostThread
from quorate.sim.own_code import is_own_code
from quorate.sim.running import between_tasks, current, outside
from quorate.sim.scheduler import Killed
from quorate.sim.time import BILLION

THREAD_COUNT_MAX: Final = 1_000
SWITCH_NS_MAX: Final = 100_000
# A callback of a host's own event loop that blocks for longer, without a timeout, is reported as a deadlock.
LOOP_BLOCK_NS_MAX: Final = 600 * BILLION
# A thread that catches `Killed` this often stays suspended forever.
KILL_COUNT_MAX: Final = 100

# In a tuple, where patches do not replace it.
_REAL_ACQUIRE: Final = (_thread.LockType.acquire,)


def never() -> bool:
    """Return False: the condition of a sleep."""
    return False


class SimThread:
    """One thread of a process."""

    def __init__(self, threads: "Threads", thread: threading.Thread) -> None:
        self.threads = threads
        self.thread = thread
        self.is_done = False
        # Signal handlers, which run in the thread's current or next blocking call.
        self.interrupts: list[Callable[[], object]] = []
        # Active whenever the thread runs.
        self.context: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext
        self._turn, self._scheduler_turn = _thread.allocate_lock(), _thread.allocate_lock()
        self._kill_count = 0
        self._line_count = 0
        # Since it last blocked.
        self.preemption_count = 0

    def start(self) -> None:
        """Create the real thread, which waits for `resume`."""
        thread: Any = self.thread
        run, is_daemon = thread.run, thread.daemon
        # As a daemon, so that the interpreter can exit while it is suspended.
        thread.daemon, thread.run = True, lambda: self._main(run)
        with outside():
            self._turn.acquire()
            self._scheduler_turn.acquire()
            threading.Thread.start(thread)
            self._scheduler_turn.acquire()
        thread._daemonic = is_daemon
        del thread.run

    def _main(self, run: Callable[[], object]) -> None:
        incarnation = self.threads.incarnation
        current.incarnation, current.thread = incarnation, self
        try:
            self.suspend()
            if self is not self.threads.main:
                self.allow_preemption()
            try:
                run()
            except Exception as error:
                if threading.excepthook is threading.__excepthook__ or not incarnation.is_alive:
                    raise
                threading.excepthook(threading.ExceptHookArgs((type(error), error, error.__traceback__, self.thread)))
        except BaseException as error:  # noqa: BLE001  fails the run, as an uncaught error of a task does
            if incarnation.is_alive and not isinstance(error, SystemExit):
                self.threads.scheduler.errors.append(error)
        finally:
            sys.settrace(None)
            current.incarnation = current.thread = None
            self.is_done = True
            self._scheduler_turn.release()

    def resume(self) -> None:
        """Run the thread until it suspends itself or ends. Called by the scheduler."""
        with self.context():
            self._turn.release()
            _REAL_ACQUIRE[0](self._scheduler_turn)
        if self.is_done:
            del self.threads.running[id(self.thread)]
            with outside():
                threading.Thread.join(self.thread)

    def suspend(self) -> None:
        """Return control to the scheduler until `resume`; raise Killed if the process has ended by then."""
        if not 0 < self._kill_count < KILL_COUNT_MAX:
            self._scheduler_turn.release()
            _REAL_ACQUIRE[0](self._turn)
        if not self.threads.incarnation.is_alive:
            self._kill_count += 1
            raise Killed

    def frames(self) -> Iterator[FrameType]:
        """Yield the thread's frames in the program's own code, innermost first."""
        frame = sys._current_frames().get(self.thread.ident or 0)
        while frame is not None:
            if is_own_code(frame.f_code.co_filename):
                yield frame
            frame = frame.f_back

    def allow_preemption(self) -> None:
        """Start to count the lines that this thread runs."""
        if self.threads.incarnation.host.world.order != "fifo":
            self._draw_line_count()
            sys.settrace(self._on_call)
            for frame in self.frames():
                frame.f_trace = self._on_line

    def _draw_line_count(self) -> None:
        # More than n lines with probability 1/n. Slices grow in a long computation, since each switch takes real time.
        self._line_count = int(1 / (1.0001 - self.threads.dice.draw())) << self.preemption_count // 32

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        return self._on_line if is_own_code(frame.f_code.co_filename) and not current.import_depth else None

    def _on_line(self, _frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line" and self.threads.incarnation.is_alive:
            self._line_count -= 1
            if self._line_count <= 0:
                self.preemption_count += 1
                self._draw_line_count()
                self.threads.schedule(self.resume)
                self.suspend()
        return self._on_line


class Threads:
    """The threads of one process."""

    def __init__(self, incarnation: HostProcess) -> None:
        self.incarnation = incarnation
        self.scheduler = incarnation.host.world.scheduler
        # Threads continue while the host's own event loop is blocked, so they have their own gate.
        self.gate = Gate(incarnation.host.number)
        # By the `id` of the `threading.Thread`, in order of start.
        self.running: dict[int, SimThread] = {}
        # The first thread of a synchronous program.
        self.main: HostThread | None = None
        # This process's copy of each executor that it has used.
        self.pools: dict[Any, Any] = {}

    @property
    def dice(self) -> Stream:
        """Return the stream of delays and preemptions."""
        return self.incarnation.host.world.choices.stream("threads", self.incarnation.host.name)

    def start(self, thread: threading.Thread) -> SimThread:
        """Start a thread; raise RuntimeError if there are too many."""
        self.incarnation.check()
        if len(self.running) >= THREAD_COUNT_MAX:
            raise RuntimeError(f"can't start new thread: a simulated process has at most {THREAD_COUNT_MAX}")
        started = SimThread(self, thread)
        started.start()
        self.running[id(thread)] = started
        self.schedule(started.resume)
        if self.main is not None and current.thread is self.main:
            self.main.allow_preemption()
        return started

    def schedule(self, callback: Callable[[], object]) -> None:
        """Call back after the time that a switch between threads takes."""
        self.scheduler.at(self.scheduler.now + 1 + self.dice.below(SWITCH_NS_MAX), self.gate, callback)

    def block(self, condition: Callable[[], object], timeout_s: float | None = None) -> bool:
        """Block the caller until a condition without side effects holds; return False if the time is over first."""
        thread, deadline = current.thread, None
        if timeout_s is not None:
            deadline = self.incarnation.host.time.true(self.incarnation.loop.time_ns() + math.ceil(timeout_s * BILLION))
        while not condition():
            if thread is not None and thread.interrupts:
                thread.interrupts.pop(0)()
            elif deadline is not None and self.incarnation.host.departs_at() >= deadline:
                return False
            elif thread is None:
                self._block_loop(condition, deadline)
            else:
                thread.preemption_count = 0
                self._when(lambda: thread.interrupts or condition(), deadline, thread.resume)
                thread.suspend()
        return True

    def _when(self, condition: Callable[[], object], deadline: int | None, callback: Callable[[], object]) -> None:
        def wake() -> None:
            del self.scheduler.watches[wake]
            if timer is not None:
                timer.cancel()
            self.schedule(callback)

        timer = None if deadline is None else self.scheduler.at(deadline, self.gate, wake)
        self.scheduler.watches[wake] = (self.gate, condition)

    def _block_loop(self, condition: Callable[[], object], deadline: int | None) -> None:
        """Run the rest of the world from inside a callback of the host's own loop, which has no thread to suspend."""
        incarnation, scheduler = self.incarnation, self.scheduler
        if incarnation.is_alive and not scheduler.errors:
            woken: list[None] = []
            self._when(condition, deadline, lambda: woken.append(None))
            incarnation.is_blocked, incarnation.gate.state = True, STALLED
            limit = (deadline or scheduler.now) + LOOP_BLOCK_NS_MAX
            with between_tasks(), outside():
                if not scheduler.run_inside(lambda: woken or not incarnation.is_alive, limit):
                    blocked = f"a blocking call on the event loop of {incarnation.host.name} does not return"
                    scheduler.errors.append(Deadlock("; ".join([blocked, *self.describe()])))
            incarnation.is_blocked = False
            incarnation.maybe_release()
        if scheduler.errors or not incarnation.is_alive:
            raise Killed

    def describe(self) -> list[str]:
        """Return where the threads wait in the program's own code."""
        return [
            f"a thread of {self.incarnation.host.name} waits at {frame.f_code.co_filename}:{frame.f_lineno}"
            for thread in self.running.values()
            if (frame := next(thread.frames(), None)) is not None
        ]

    async def run_main(self, program: Callable[[], Any], context: Any = contextlib.nullcontext) -> Any:
        """Run a synchronous program as the main thread, and wait for the threads that are not daemons."""
        done = asyncio.get_running_loop().create_future()

        def is_alone() -> bool:
            workers = [thread for pool in self.pools.values() for thread in pool._threads]
            return all(one is self.main or one.thread.daemon or one.thread in workers for one in self.running.values())

        def main() -> None:
            result = None
            failure: Exception | None = None
            try:
                result = program()
                self.block(is_alone)
            except SystemExit as end:
                if end.code not in {None, 0}:
                    failure = ScriptFailed(
                        f"the program of {self.incarnation.host.name} ended with exit status {end.code}"
                    )
            except Exception as error:  # noqa: BLE001  passed to the awaiting task
                failure = error
            with outside():
                settle(done, result, failure)

        if not self.incarnation.host.world.is_patched:
            raise UsageError("scripts and synchronous programs need World(patch=True)")
        self.main = self.start(threading.Thread(target=main, name="MainThread"))
        self.main.context = context
        return await done
