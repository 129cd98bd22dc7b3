"""An asyncio event loop written from scratch: one for each process of a host, all on one scheduler.

Everything that asyncio builds on a loop (streams, tasks, locks, queues, timeouts, servers, TLS) works unmodified. This
module has the loop itself: time, callbacks, tasks and errors. The rest of asyncio's interface is in the loop's parts.
"""

import asyncio
import logging
import math
import sys
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextvars import Context
from typing import Any

from quorate.sim.executors import Executors
from quorate.sim.failures import Deadlock, Unsimulated
from quorate.sim.futures import SimFuture, SimTask
from quorate.sim.handles import DEAD, OPEN, SimHandle
from quorate.sim.interfaces import HostLoop, HostProcess
from quorate.sim.network import Network
from quorate.sim.pipes import PipeCalls
from quorate.sim.program_sockets import SocketCalls
from quorate.sim.refused import Refused
from quorate.sim.running import current, refusal, running_incarnation
from quorate.sim.sendfile import FileSending
from quorate.sim.signals import Signals
from quorate.sim.turns import sleeps_to_cancel

log = logging.getLogger("quorate.sim")

BILLION = 1_000_000_000
MILLION = 1_000_000
NEVER_NS = 1 << 63
LOOPS = "the event loop of a host runs already: await the coroutine, or start the program with Host.launch_sync"
UNSAFE = "asyncio objects are not thread-safe: from another thread, use loop.call_soon_threadsafe"

_WAKE_SLEEPER: Any = vars(asyncio.futures)["_set_result_unless_cancelled"]
_PARTS: tuple[Any, ...] = (Network, SocketCalls, FileSending, PipeCalls, Executors, Signals)
# The methods that every event loop has.
_INTERFACE = frozenset(name for name in vars(asyncio.AbstractEventLoop) if not name.startswith("_"))


class SimLoop(Refused, HostLoop):
    """The event loop of one process of a host.

    Its parts provide the other methods of `asyncio.AbstractEventLoop`, under the same names.
    """

    def __init__(self, incarnation: HostProcess) -> None:
        self.incarnation = incarnation
        self._gate = incarnation.gate
        incarnation.loops.append(self)
        self._host = incarnation.host
        self._scheduler = self._host.world.scheduler
        self._ready = self._scheduler.ready
        self._turns = turns = self._scheduler.turns
        self.is_uvloop = turns is not None and turns.is_uvloop
        self._is_closed = False
        self._is_running = False
        self._is_debug = False
        self._task_factory: Any = None
        self._exception_handler: Callable[[asyncio.AbstractEventLoop, dict[str, Any]], object] | None = None
        self._threads = incarnation.threads.running
        # In a patched world: the tasks that still exist, done or not, in order of creation.
        self.tasks: dict[weakref.ref[Any], None] = {}
        self.parts = {kind: kind(self) for kind in _PARTS}

    def __repr__(self) -> str:
        return f"<SimLoop of {self._host.name}>"

    # -- running ----------------------------------------------------------------------------------------------------

    def run_forever(self) -> None:
        """Run the whole world until this loop is stopped."""
        _refuse_nested_run()
        self._is_running = True
        try:
            self._scheduler.run()
        finally:
            self._is_running = False

    def run_until_complete(self, future: Awaitable[Any]) -> Any:
        """Run the whole world until an awaitable is done; return its result."""
        _refuse_nested_run()
        task = asyncio.ensure_future(future, loop=self)
        task.add_done_callback(lambda _: self._scheduler.stop())
        self._is_running = True
        try:
            if not task.done() and not self._scheduler.run() and not task.done():
                raise Deadlock(f"{task!r} waits, but no event is left that could wake it")
        finally:
            self._is_running = False
        return task.result()

    def stop(self) -> None:
        """Make `run_forever` return."""
        self.call_soon(self._scheduler.stop)

    def is_running(self) -> bool:
        """Return whether callbacks of this loop run."""
        return self._is_running or asyncio._get_running_loop() is self

    def is_closed(self) -> bool:
        """Return whether the loop was closed."""
        return self._is_closed

    def close(self) -> None:
        """Stop running callbacks."""
        if not self._is_closed:
            self._is_closed = True
            self._scheduler.kill(self._gate)

    async def shutdown_asyncgens(self) -> None:
        """Do nothing: generators are closed when they are dropped."""

    # -- callbacks --------------------------------------------------------------------------------------------------

    def can_enter(self) -> bool:
        """Return whether an event of the host's kernel may call the program directly."""
        return self._gate.state == OPEN and (self._turns is None or not self._turns.is_polling)

    def enter(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> None:
        """Run a callback from an event of the world, as soon as this loop can."""
        if self._turns is not None and self._turns.is_polling:
            self.call_soon_threadsafe(callback, *args, context=context or Context())
        else:
            self.incarnation.enter(callback, *args, context=context)

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> SimHandle:  # type: ignore[override]
        """Call back in this iteration, after all callbacks that were scheduled before."""
        if self._threads:
            self._check_thread()
        handle = SimHandle(self._gate, callback, args, context, -1)
        self._ready.append(handle)
        return handle

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> SimHandle:
        """Call back as `call_soon` does, from any thread."""
        handle = SimHandle(self._gate, callback, args, context, -1)
        self._ready.append(handle)
        return handle

    def _check_thread(self) -> None:
        """Fail the run if another thread of the process uses this loop while it runs: a real loop would not wake."""
        caller, process = asyncio._get_running_loop(), self.incarnation
        if caller is self or running_incarnation() is not process or not process.is_alive:
            return
        # Events of the kernel have neither a thread nor a task, except for one that is in a blocking call.
        has_task = caller is not None and asyncio.current_task() is not None and not process.is_blocked
        is_program = current.thread is not None or has_task
        if is_program and (self._is_running or self is process.loop) and not self._host.world.has_inline_executors:
            raise refusal(RuntimeError(UNSAFE))

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> SimHandle:
        """Call back after a delay in seconds, rounded up to a nanosecond; never if it is infinite."""
        if delay == math.inf:
            return SimHandle(self._gate, callback, args, context, NEVER_NS)
        span = -int(-delay * BILLION // 1)
        if self._turns is None:
            return self.call_at_ns(self.time_ns() + max(0, span), callback, *args, context=context)
        when_ns = self.time_ns() + span
        if self.is_uvloop:
            # Its clock and its timers have whole milliseconds, so a timer can be early.
            if round(delay * 1_000) <= 0:
                return self.call_soon(callback, *args, context=context)
            when_ns = ((when_ns - span) // MILLION + round(delay * 1_000)) * MILLION
        handle = self.call_at_ns(when_ns, callback, *args, context=context)
        if callback is _WAKE_SLEEPER and sleeps_to_cancel(sys._getframe(1).f_back):
            self._turns.add_deadline(self._host.time.true(when_ns), handle)
        return handle

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> SimHandle:
        """Call back at the first nanosecond at which `time()` is at least `when` (seconds); never if it is infinite."""
        if when == math.inf:
            return SimHandle(self._gate, callback, args, context, NEVER_NS)
        if self.is_uvloop:
            return self.call_later(when - self.time_ns() // MILLION / 1_000, callback, *args, context=context)
        when_ns = round(when * BILLION)
        # A callback that runs too early would schedule itself again at the same time, forever.
        while when_ns / BILLION < when:
            when_ns += 1
        return self.call_at_ns(when_ns, callback, *args, context=context)

    def call_at_ns(
        self, when_ns: int, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> SimHandle:
        """Call back at an exact time of this loop's clock."""
        if self._threads:
            self._check_thread()
        handle = SimHandle(self._gate, callback, args, context, when_ns)
        if self._turns is None:
            self._scheduler.push(self._host.time.true(when_ns), handle)
        else:
            # After a blocking call the host's clock stands still, so timers of equal delays have equal times.
            keeps_ties = self.is_uvloop or self.incarnation.busy_until > self._scheduler.now
            self._turns.add_timer(self._host.time.true(when_ns), handle, keeps_ties=keeps_ties)
        return handle

    def time_ns(self) -> int:
        """Return this host's monotonic time, including blocking calls of the current callback."""
        return self._host.time.local(self._host.departs_at())

    def wall_ns(self) -> int:
        """Return nanoseconds since 1970 by this host's wall clock."""
        return self.time_ns() + self._host.time.wall_offset_ns

    def time(self) -> float:
        """Return this host's monotonic time in seconds."""
        # Not through `time_ns`, because asyncio reads this clock often.
        return self._host.time.local(self._host.departs_at()) / BILLION

    # -- futures and tasks ------------------------------------------------------------------------------------------

    def create_future(self) -> SimFuture:
        """Return a future whose hash is its birth number."""
        future = SimFuture(loop=self)
        future.birth = self._scheduler.birth()
        return future

    def create_task(
        self, coro: Coroutine[Any, Any, Any], *, name: str | None = None, context: Context | None = None, **rest: Any
    ) -> asyncio.Task[Any]:
        """Return a task whose hash is its birth number."""
        if self._task_factory is not None:
            task: asyncio.Task[Any] = self._task_factory(self, coro, **rest)
            if name is not None:
                task.set_name(name)
            return task
        task = SimTask(self._scheduler.birth(), coro, loop=self, name=name, context=context)
        if self._host.world.is_patched:
            self.tasks[weakref.ref(task, self.tasks.pop)] = None
        return task

    def set_task_factory(self, factory: Any) -> None:
        """Set the factory that creates tasks."""
        self._task_factory = factory

    def get_task_factory(self) -> Any:
        """Return the factory in use."""
        return self._task_factory

    # -- errors -----------------------------------------------------------------------------------------------------

    def set_exception_handler(self, handler: Any) -> None:
        """Set the program's handler for uncaught errors."""
        self._exception_handler = handler

    def get_exception_handler(self) -> Any:
        """Return the program's handler."""
        return self._exception_handler

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run at the end of the step."""
        error = context.get("exception") or RuntimeError(context.get("message", "error without a message"))
        if self._gate.state != DEAD:
            log.error("%s: %s: %r", self._host.name, context.get("message"), error)
            # asyncpg leaves such a future behind when an attempt to connect is cancelled; a real loop only logs it.
            is_abandoned = type(context.get("future")) is SimFuture and isinstance(error, ConnectionError)
            if not (is_abandoned and self._host.world.is_patched):
                self._scheduler.errors.append(error)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Report an uncaught error."""
        if self._gate.state == DEAD:
            return
        if self._exception_handler is None:
            self.default_exception_handler(context)
        else:
            self._exception_handler(self, context)

    def get_debug(self) -> bool:
        """Return whether debug mode is on."""
        return self._is_debug

    def set_debug(self, enabled: bool) -> None:  # noqa: FBT001  asyncio's signature
        """Set debug mode."""
        self._is_debug = enabled


class _Delegate:
    """A method that a part provides. Unlike a property, it allows programs to replace the method of one loop."""

    def __init__(self, kind: type, name: str) -> None:
        self._kind, self._name = kind, name

    def __get__(self, loop: SimLoop | None, _: object = None) -> Any:
        return self if loop is None else getattr(loop.parts[self._kind], self._name)


for _kind in _PARTS:
    for _name in _INTERFACE.intersection(vars(_kind)):
        setattr(SimLoop, _name, _Delegate(_kind, _name))
# The names by which asyncio's transports for pipes call these methods.
for _name in ("add_reader", "add_writer", "remove_reader", "remove_writer"):
    setattr(SimLoop, f"_{_name}", _Delegate(SocketCalls, _name))


def finalize_generator(generator: AsyncGenerator[Any, Any]) -> None:
    """Close a dropped generator on the loop that dropped it."""

    async def close() -> None:
        await generator.aclose()

    loop = asyncio._get_running_loop()
    if loop is not None and not loop.is_closed():
        loop.create_task(close())


def _refuse_nested_run() -> None:
    if running_incarnation() is not None:
        raise refusal(Unsimulated(LOOPS))
