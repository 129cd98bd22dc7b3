"""The event loops that programs create themselves, as `asyncio.run` does. Each runs in the thread that calls it."""

import asyncio
import sys
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any, Final

from quorate.sim.executors import Executors
from quorate.sim.handles import SimHandle
from quorate.sim.interfaces import HostProcess
from quorate.sim.loop import BILLION, SimLoop, finalize_generator
from quorate.sim.order import draw_order
from quorate.sim.scheduler import Killed
from quorate.sim.threads import never
from quorate.sim.turns import Turns

# A busy loop gives the rest of the world a turn after this many callbacks, which count as this much time.
SLICE_COUNT: Final = 1_000
SLICE_S: Final = 0.01


class ThreadLoop(SimLoop):
    """An event loop with its own queue of ready callbacks."""

    def __init__(self, incarnation: HostProcess, *, is_uvloop: bool = False) -> None:
        super().__init__(incarnation)
        self.is_uvloop |= is_uvloop and self._turns is not None
        self._gate = incarnation.threads.gate
        self._ready = deque()
        self._order = draw_order(self._host.world.order, self._host.world.choices.stream("order", self._host.name))
        # After `stop`, the callback that ends `run_forever`.
        self._last: SimHandle | None = None

    def can_enter(self) -> bool:
        """Return False: only the loop's thread runs its callbacks."""
        return False

    def enter(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> None:
        """Queue a callback from an event of the world."""
        super().call_soon_threadsafe(callback, *args, context=context or Context())

    def call_soon_threadsafe(self, *args: Any, **keywords: Any) -> SimHandle:  # type: ignore[override]
        """Queue a callback; raise RuntimeError if the loop is closed."""
        self._check_open()
        return super().call_soon_threadsafe(*args, **keywords)

    def call_at_ns(
        self, when_ns: int, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> SimHandle:
        """Queue a callback at an exact time of the host's clock."""

        def due() -> None:
            handle._callback, handle._args, handle._context = callback, args, own_context
            self._ready.append(handle)

        handle = super().call_at_ns(when_ns, callback, context=context)
        handle._callback = due
        # The thread may be suspended inside that context, and a context cannot be entered twice.
        own_context, handle._context = handle._context, Context()
        return handle

    def _check_open(self) -> None:
        if self._is_closed:
            raise RuntimeError("Event loop is closed")

    def run_forever(self) -> None:
        """Run callbacks until `stop`."""
        self._check_open()
        if self._is_running or asyncio._get_running_loop() is not None:
            raise RuntimeError("Cannot run the event loop while another loop is running")
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(finalizer=finalize_generator)
        self._is_running = True
        asyncio._set_running_loop(self)
        try:
            while self._run_slice():
                self.incarnation.threads.block(never, SLICE_S)
        finally:
            self._is_running, self._last = False, None
            asyncio._set_running_loop(None)
            sys.set_asyncgen_hooks(*hooks)

    def _run_slice(self) -> bool:
        """Run until the loop is stopped (False), or has been busy for a whole slice (True)."""
        ready, order, busy_count, left_count = self._ready, self._order, 0, 0
        while busy_count < SLICE_COUNT:
            if not self.incarnation.is_alive:
                raise Killed
            if not ready and not (order and order.held):
                self.incarnation.threads.block(ready.__len__)
                busy_count = left_count = 0
            if left_count <= 0 and self._turns is not None:
                left_count = self._begin_turn(self._turns)
            busy_count, left_count = busy_count + 1, left_count - 1
            handle = ready.popleft() if order is None or self._last is not None else order.pick(ready)
            if handle is self._last:
                return False
            try:
                handle.run()
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  as asyncio does
                self.call_exception_handler({"message": f"Exception in callback {handle!r}", "exception": error})
        return True

    def _begin_turn(self, turns: Turns) -> int:
        """Take the time of a turn, and queue what has become due; return the number of callbacks in the turn."""
        ready_count = len(self._ready)
        turns.turn_count -= 1
        if turns.turn_count <= 0:
            turns.take_long(self._host.number)
        if self._scheduler.has_due_event():
            self.incarnation.threads.block(never, 1 / BILLION)
            if self.is_uvloop:
                self._ready.rotate(len(self._ready) - ready_count)
        return len(self._ready)

    def run_until_complete(self, future: Any) -> Any:
        """Run callbacks until an awaitable is done; return its result."""

        def stop(_: object) -> None:
            if is_waiting:
                self.stop()

        task, is_waiting = asyncio.ensure_future(future, loop=self), True
        task.add_done_callback(stop)
        try:
            self.run_forever()
        finally:
            is_waiting = False
            # An exception such as SystemExit reaches the caller directly.
            task._log_traceback = False
        if not task.done():
            raise RuntimeError("Event loop stopped before Future completed.")
        return task.result()

    def stop(self) -> None:
        """Make `run_forever` return after the callbacks that are ready."""
        if self._order is not None:
            self._order.release(self._ready)
        self._last = self._last or self.call_soon(never)

    def close(self) -> None:
        """Close the loop. The process continues."""
        self._is_closed = True
        self.parts[Executors].release()
