"""The event queue of the whole world, ordered by virtual time.

Source: discrete-event simulation with a binary heap; ties are broken by order of arrival, never by address.
"""

import asyncio
import gc
import heapq
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from quorate.sim.failures import Deadlock, Livelock, ProgramFailed
from quorate.sim.handles import DEAD, OPEN, STALLED, Gate, Happening, Picker, SimHandle
from quorate.sim.turns import Turns

# Collect garbage every 16,384 steps, and all generations every 1,048,576.
COLLECT_MASK: Final = (1 << 14) - 1
COLLECT_FULL_MASK: Final = (1 << 20) - 1

# This many callbacks in a row, or clock readings in one callback, are a busy wait.
BUSY_COUNT: Final = 10_000
# From then on, this many callbacks take at most this much time.
BUSY_SLICE_COUNT: Final = 100
BUSY_SLICE_NS: Final = 1_000_000


class Killed(BaseException):
    """Unwinds the stack of a blocking call whose process or run has ended."""


class Scheduler:
    """Runs all callbacks in order of time, and those of the same time in order of scheduling.

    Args:
        livelock_limit: maximum number of callbacks in a row without a wait for virtual time.
    """

    def __init__(self, *, livelock_limit: int = 1_000_000) -> None:
        # True time of the world, in nanoseconds since its beginning.
        self.now = 0
        # Rolling hash of (time, host, length of the queue) of every callback: equal for equal runs.
        self.trace_hash = 0
        self.step_count = 0
        self.livelock_limit = livelock_limit
        # Whether virtual time passes during a busy wait.
        self.has_busy_time = False
        self.ready: deque[Happening | SimHandle] = deque()
        self.world_gate = Gate(0)
        self.errors: list[BaseException] = []
        # Called after every step, to check invariants; None costs nothing.
        self.after_step: Callable[[], None] | None = None
        # Called with the callback before every step, by audits; None costs nothing.
        self.before_step: Callable[[Happening | SimHandle], None] | None = None
        # Chooses among ready tasks; None: first in, first out.
        self.order: Picker | None = None
        # Divides callbacks into turns that take time; None: all ready callbacks run before the next event.
        self.turns: Turns | None = None
        # Callback → (gate, condition). After each step, those whose condition holds are called, and remove themselves.
        self.watches: dict[Callable[[], None], tuple[Gate, Callable[[], object]]] = {}
        self._heap: list[tuple[int, int, Happening | SimHandle]] = []
        self._sequence = 0
        self._births = 0
        # Number of plain objects that got a hash in the current step, and the number of that step.
        self.serial_count = 0
        self._serial_step = 0
        self._is_stopping = False
        self._sweep_at = 4_096

    # -- scheduling ---------------------------------------------------------------------------------------------------

    def birth(self) -> int:
        """Return the next serial number, for objects that need a deterministic order."""
        self._births += 1
        return self._births

    def serial(self) -> int:
        """Return the hash of a plain object.

        It depends only on earlier hashes in the same step, because an object that outlives runs is new only in the
        first run.
        """
        if self._serial_step != self.step_count:
            self._serial_step, self.serial_count = self.step_count, 0
        self.serial_count += 1
        return self.step_count + self.serial_count

    def at(self, when: int, gate: Gate, callback: Callable[..., object], *args: Any) -> Happening:
        """Call back at a true time, not before now. Complexity: O(log n)."""
        # A copy of `push`, because this is the hottest call of the core level.
        happening = Happening(gate, callback, args)
        self._sequence += 1
        heapq.heappush(self._heap, (when if when > self.now else self.now, self._sequence, happening))  # noqa: FURB136
        if len(self._heap) > self._sweep_at:
            self._sweep()
        return happening

    def push(self, when: int, handle: Happening | SimHandle) -> None:
        """Queue a handle for a true time. Complexity: O(log n)."""
        self._sequence += 1
        heapq.heappush(self._heap, (max(when, self.now), self._sequence, handle))
        if len(self._heap) > self._sweep_at:
            self._sweep()

    def push_shuffled(self, when: int, shuffle: int, handle: SimHandle) -> None:
        """Queue a timer, which may be overdue. Unless `shuffle` is 0, it changes the order among those of one time."""
        self._sequence = sequence = self._sequence + 1
        heapq.heappush(self._heap, (when, (sequence * sequence * shuffle % 1_021 << 48) + sequence, handle))
        if len(self._heap) > self._sweep_at:
            self._sweep()

    def _sweep(self) -> None:
        """Drop cancelled handles, so that timers that are reset again and again do not pile up."""
        self._heap = [item for item in self._heap if not item[2].is_cancelled]
        heapq.heapify(self._heap)
        self._sweep_at = max(4_096, 2 * len(self._heap))

    def retime(self, gate: Gate, true_time_of: Callable[[int], int]) -> None:
        """Reschedule a host's timers after its clock changed its rate. Complexity: O(n)."""
        self._heap = [
            (max(self.now, true_time_of(handle.when_ns)), sequence, handle)
            if isinstance(handle, SimHandle) and handle.gate is gate
            else (when, sequence, handle)
            for when, sequence, handle in self._heap
        ]
        heapq.heapify(self._heap)

    def stop(self) -> None:
        """Make `run` return after the current callback."""
        self._is_stopping = True

    # -- gates ----------------------------------------------------------------------------------------------------

    def release(self, gate: Gate) -> None:
        """Open a stalled gate; its queued callbacks run next, in order."""
        if gate.state != STALLED:
            return
        gate.state = OPEN
        self.ready.extend(gate.backlog)
        gate.backlog.clear()

    def kill(self, gate: Gate) -> None:
        """Close a gate permanently: its callbacks never run again."""
        gate.state = DEAD
        for callback, (owner, _) in list(self.watches.items()):
            if owner is gate:
                del self.watches[callback]
        gate.backlog.clear()

    # -- running --------------------------------------------------------------------------------------------------

    def next_time(self) -> int | None:
        """Return the time of the next event, or None if the queue is empty."""
        if self.ready:
            return self.now
        while self._heap and (self._heap[0][2].is_cancelled or self._heap[0][2].gate.state == DEAD):
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def has_due_event(self) -> bool:
        """Return whether the time of a queued event has come."""
        return bool(self._heap) and self._heap[0][0] <= self.now

    def run(self, deadline: int | None = None) -> bool:
        """Run until `stop`, until nothing is left, or until a true time.

        Returns:
            True when stopped; False when nothing is left before the deadline (time is then the deadline).

        Raises:
            ProgramFailed: a callback raised, or reported an error to its loop's handler.
            Livelock: virtual time no longer advances.
        """
        self._is_stopping = False
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(None)
        is_collecting = gc.isenabled()
        gc.disable()
        self._end_turns_at(deadline)
        try:
            return self._run(deadline)
        finally:
            if self.order is not None and self.order.held:
                self.order.release(self.ready)
            if is_collecting:
                gc.enable()
            asyncio._set_running_loop(outer)

    def run_inside(self, condition: Callable[[], object], deadline: int) -> bool:
        """Run from inside a callback until a condition holds or the run fails; return False at the deadline.

        A request to stop, and a failure, take effect when that callback has returned.
        """
        is_stopping, outer_end = self._is_stopping, self.turns.end if self.turns is not None else None
        self._end_turns_at(deadline)
        try:
            while not condition():
                self._is_stopping = False
                if not self._run(deadline, condition):
                    return False
                is_stopping |= self._is_stopping
        except (Deadlock, Livelock, ProgramFailed) as error:
            self.errors.append(error)
        finally:
            self._is_stopping = is_stopping
            self._end_turns_at(outer_end)
        return True

    def _end_turns_at(self, end: int | None) -> None:
        if self.turns is not None:
            self.turns.end_at(end)

    def _check_watches(self) -> None:
        for callback in [callback for callback, (_, condition) in self.watches.items() if condition()]:
            callback()

    def _run(self, deadline: int | None, until: Callable[[], object] | None = None) -> bool:
        # One long loop, because a call per event costs a fifth of the speed.
        ready, order, watches, turns = self.ready, self.order, self.watches, self.turns
        current: asyncio.AbstractEventLoop | None = None
        left_count, spin_count, spin_count_max = 0, 0, min(BUSY_COUNT, self.livelock_limit)
        while not self._is_stopping and (until is None or not until()):
            if watches:
                self._check_watches()
            if turns is not None and ((left_count := left_count - 1) <= 0 or not ready):
                heap, now = self._heap, self.now
                if ready and turns.turn_count > 1 and not turns.is_polling and not (heap and heap[0][0] <= now):
                    # What `begin` does in most turns.
                    turns.turn_count -= 1
                    left_count = len(ready)
                else:
                    is_idle = not ready
                    if not (left_count := turns.begin()):
                        return self._wait_until(deadline)
                    if is_idle and self.now > now:
                        spin_count = 0
            if order is not None and (len(ready) > 1 or order.held):
                handle = order.pick(ready)
            elif ready:
                handle = ready.popleft()
            else:
                heap = self._heap
                if not heap or (deadline is not None and heap[0][0] > deadline):
                    return self._wait_until(deadline)
                when, _, handle = heapq.heappop(heap)
                if when > self.now:
                    self.now, spin_count = when, 0
                if order is not None:
                    self._add_ties(when)
            callback = handle._callback
            if callback is None:
                continue
            gate = handle.gate
            if gate.state:
                if gate.state == STALLED:
                    gate.backlog.append(handle)
                continue
            if gate.loop is not current:
                current = gate.loop
                asyncio._set_running_loop(current)
            self.trace_hash = hash((self.trace_hash, self.now, gate.number, len(ready)))
            self.step_count += 1
            if not self.step_count & COLLECT_MASK:
                # After a fixed number of steps, so that finalizers run at the same step in every run.
                gc.collect(2 if not self.step_count & COLLECT_FULL_MASK else 1)
            spin_count += 1
            if self.before_step is not None:
                self.before_step(handle)
            try:
                if handle._context is None:
                    callback(*handle._args)
                else:
                    handle._context.run(callback, *handle._args)
            except Killed:
                pass
            except KeyboardInterrupt, SystemExit:
                raise
            except BaseException as error:  # noqa: BLE001  any exception of a program fails the run, not the loop
                self.errors.append(error)
            if self.after_step is not None:
                self.after_step()
            if self.errors:
                self.raise_errors()
            if spin_count > spin_count_max and not self._spin(spin_count, handle, deadline):
                return False
        return True

    def _wait_until(self, deadline: int | None) -> bool:
        """Advance to the deadline of a run that has nothing to do before it; return False."""
        if deadline is not None:
            self.now = max(self.now, deadline)
        return False

    def _add_ties(self, when: int) -> None:
        """Queue the other timers of a time. As in asyncio, they run before the tasks that they wake."""
        heap = self._heap
        while heap and heap[0][0] == when and type(heap[0][2]) is SimHandle:
            self.ready.append(heapq.heappop(heap)[2])

    def _spin(self, count: int, last: Happening | SimHandle, deadline: int | None) -> bool:
        """Advance time although callbacks are ready, since they may poll for an event; return False at the deadline."""
        if count > self.livelock_limit:
            raise Livelock(f"{count} callbacks ran without a pause until {self.now} ns; the last was {last!r}")
        if self.has_busy_time and not count % BUSY_SLICE_COUNT and not self._is_stopping:
            heap, when = self._heap, self.now + BUSY_SLICE_NS
            if heap:
                when = min(when, heap[0][0])
            if deadline is not None and when > deadline:
                return self._wait_until(deadline)
            self.now = max(self.now, when)
            while heap and heap[0][0] <= when:
                self.ready.append(heapq.heappop(heap)[2])
        return True

    def raise_errors(self) -> None:
        """Raise the first reported error, if there is one."""
        if self.errors:
            errors, self.errors = self.errors, []
            if isinstance(errors[0], Deadlock | Livelock | ProgramFailed):
                raise errors[0]
            raise ProgramFailed(f"at {self.now} ns: {type(errors[0]).__name__}: {errors[0]}") from errors[0]
