"""The turns of a real event loop, and the time that they take.

A turn of asyncio runs the callbacks that were ready when it began, then those of sockets, then the timers that are due.
Whatever they schedule waits for the next turn. So a timeout that is due in the turn that wakes a task cancels it before
its next step. uvloop has the same cycle, but looks at sockets and timers after the callbacks have run.

No timer is moved and no callback overtakes another. The only choice is how long a turn takes, and any such choice is a
schedule of a real loop on a busy machine. The time passes for all hosts together, so that none seems dead to another.

A long turn lasts until a timer or packet that is close, a deadline, or the next tick of a periodic `call_later` or
`call_at`; the constants below give the bounds. A deadline is a timeout, or a sleep that is followed by `.cancel()`, and
its host must just have waited as long as the turn takes.

A lookup of a name takes up to 20 ms. Other computation takes no time, except in busy waits: 10,000 readings of a clock
in one step take 10 ms, polling with `sleep(0)` advances time after 10,000 callbacks, and a million are a `Livelock`.
"""

import dis
import functools
import heapq
import operator
from collections import deque
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any, Final, Literal, Protocol, get_args

from quorate.kernel import MILLISECOND, SECOND, Duration
from quorate.sim.choices import Stream
from quorate.sim.handles import Happening, Picker, SimHandle

LoopKind = Literal["asyncio", "uvloop"]
LOOP_KINDS: Final = get_args(LoopKind)

# The default for the longest turn.
LAG: Final = Duration(SECOND)
# After a wait, all turns together take at most this time, unless one is aimed at a deadline or a tick.
BUSY_NS_MAX: Final = Duration(5 * MILLISECOND)
# Only this last share of a deadline's delay is skipped, so that work with a generous timeout never times out.
SKIPPED_SHARE_MAX: Final = 0.4
# A turn lasts until the next tick of a periodic timer only if all other events are this many times as far away, and
# the next such turn is as far away too. So these turns take at most a twentieth of any other delay.
_TICK_MARGIN: Final = 40
# Each run draws the mean number of turns from one long turn to the next; 0, the calm draw, makes no turn long.
_SPACINGS: Final = (2, 3, 5, 8, 12, 20, 40, 100, 0)
_NEVER: Final = 1 << 62
# Setting a timer takes at least this time, so that timers of equal delays keep their order.
_TIMER_NS: Final = 10
# Parts of the names of callbacks that end a wait. A wrong guess only makes a race harder to find.
_DEADLINE_WORDS: Final = ("timeout", "cancel", "deadline", "_release_waiter", "set_exception")
_SLEEP: Final = "_set_result_unless_cancelled"


@functools.cache
def _is_deadline(name: str) -> bool:
    return name != _SLEEP and any(word in name.lower() for word in _DEADLINE_WORDS)


@functools.lru_cache(maxsize=1_024)
def _cancels_next(code: CodeType, offset: int) -> bool:
    """Return whether code calls `cancel` between the await at an offset and the next one."""
    for instruction in dis.get_instructions(code):
        if instruction.offset > offset:
            if instruction.opname == "GET_AWAITABLE":
                return False
            if instruction.argval == "cancel":
                return True
    return False


def sleeps_to_cancel(frame: FrameType | None) -> bool:
    """Return whether a frame awaits the sleep of `await asyncio.sleep(…); task.cancel()`."""
    return frame is not None and "cancel" in frame.f_code.co_names and _cancels_next(frame.f_code, frame.f_lasti)


class _Queues(Protocol):
    now: int
    ready: deque[Happening | SimHandle]
    order: Picker | None
    _heap: list[tuple[int, int, Happening | SimHandle]]

    def push_shuffled(self, when: int, shuffle: int, handle: SimHandle) -> None: ...


class Turns:
    """Begins the turns of a scheduler, and draws how long they take.

    Args:
        scheduler: the scheduler whose time and queues it changes.
        dice: the source of every choice.
        lag: the longest turn.
        kind: the loop whose order the hosts' own loops have.
        on_stall: called with the number of a host and the length of a turn that is aimed at one of its timers.
    """

    def __init__(
        self, scheduler: _Queues, dice: Stream, lag: Duration, kind: LoopKind, on_stall: Callable[[int, int], None]
    ) -> None:
        self.lag = lag
        self.is_uvloop = kind == "uvloop"
        # Whether the kernel's events of this turn run now. They then queue the program's callbacks.
        self.is_polling = False
        self._scheduler = scheduler
        self._draw = dice.draw
        self._spacing = _SPACINGS[dice.below(len(_SPACINGS))]
        # The number of turns until the next long one, and of timers until the next that takes long to set.
        self.turn_count = self._draw_count()
        self._timer_count = self._draw_count()
        # Shuffles timers of `call_at` with equal times, whose order asyncio leaves undefined.
        self._shuffle = int((1 - dice.draw()) * 1_021) if self._spacing and not self.is_uvloop else 0
        self._on_stall = on_stall
        self._busy_ns = min(lag, BUSY_NS_MAX)
        self._busy_until: int = self._busy_ns
        # The time at which the current call of `Scheduler.run` must end.
        self.end: int | None = None
        # While polling: the timers of this turn, and the number of callbacks that were ready before it.
        self._timers: list[Any] = []
        self._ready_count = 0
        # A heap of (time, serial number, earliest time from which it may be aimed at, timer).
        self._deadlines: list[tuple[int, int, int, SimHandle]] = []
        self._deadline_count = 0
        # By host: when its last wait ended, and the time to which an aimed turn may last.
        self._woke_at: dict[int, int] = {}
        self._reach: dict[int, int] = {}
        # By host and name of the callback: the latest timer that is not a sleep or a deadline, and whether it is a
        # tick, which repeats the timer before it.
        self._latest: dict[tuple[int, str], tuple[SimHandle, int, bool]] = {}
        self._next_tick_aim_at = 0

    def _draw_count(self) -> int:
        """Return a count that is about the spacing on average, and often small. A calm draw ends all long turns."""
        draw = self._draw()
        return 1 + int(draw * draw * 3 * self._spacing) if self._spacing and draw < 1 - 1e-9 else _NEVER

    # -- timers -----------------------------------------------------------------------------------------------------

    def add_timer(self, when: int, handle: SimHandle, *, keeps_ties: bool) -> None:
        """Queue a timer for a true time. That takes time, so timers with different delays can fire in either order."""
        scheduler = self._scheduler
        if self._spacing:
            name = getattr(handle._callback, "__qualname__", "")
            if _is_deadline(name):
                self.add_deadline(when, handle)
            elif name != _SLEEP:
                self._note_callback(name, when, handle)
            scheduler.now += _TIMER_NS
            self._timer_count -= 1
            if not self._timer_count:
                self._timer_count = self._draw_count()
                scheduler.now += int(max(0, self._busy_until - scheduler.now) * (1 - self._draw()) ** 3)
        scheduler.push_shuffled(when, 0 if keeps_ties else self._shuffle, handle)

    def _note_callback(self, name: str, when: int, handle: SimHandle) -> None:
        key = handle.gate.number, name
        before, was_due_at, _ = self._latest.get(key, (None, 0, False))
        is_tick = (
            before is not None
            and was_due_at <= self._scheduler.now
            and before._callback == handle._callback
            and all(map(operator.is_, before._args, handle._args))
        )
        self._latest[key] = handle, when, is_tick

    def add_deadline(self, when: int, handle: SimHandle) -> None:
        """Note a timer that cancels something, as a target for aimed turns."""
        if self.turn_count > _NEVER // 2:
            return
        deadlines, now = self._deadlines, self._scheduler.now
        if not deadlines:
            self._woke_at.clear()
        self._woke_at.setdefault(handle.gate.number, now)
        self._deadline_count += 1
        heapq.heappush(deadlines, (when, self._deadline_count, when - int((when - now) * SKIPPED_SHARE_MAX), handle))
        if len(deadlines) > 2 * len(self._scheduler._heap) + 64:
            self._deadlines = sorted(item for item in deadlines if item[0] > now and not item[3].is_cancelled)

    # -- turns ------------------------------------------------------------------------------------------------------

    def end_at(self, end: int | None) -> None:
        """Set the time beyond which no turn waits or is aimed."""
        self.end = end
        if end is not None:
            self._busy_until = min(self._busy_until, end)

    def begin(self) -> int:
        """Wait for work, and queue what has become due.

        Returns:
            The number of callbacks to run before the next call; 0 if there is no work until the end.
        """
        scheduler = self._scheduler
        ready, heap, order, end = scheduler.ready, scheduler._heap, scheduler.order, self.end
        if self.is_polling:
            self.is_polling = False
            if count := self._add_timers(self._timers):
                return count
        if not ready and not (order is not None and order.held):
            while heap and heap[0][2]._callback is None:
                heapq.heappop(heap)
            if not heap or (end is not None and heap[0][0] > end):
                return 0
            if (when := heap[0][0]) > scheduler.now:
                scheduler.now, self._busy_until = when, when + self._busy_ns
                if end is not None and end < self._busy_until:
                    self._busy_until = end
                if self._deadlines:
                    self._note_wait(heap[0][2].gate.number)
        self.turn_count -= 1
        if self.turn_count <= 0:
            self.take_long(None)
        now = scheduler.now
        if not heap or heap[0][0] > now:
            return len(ready) or 1
        due = [heapq.heappop(heap)[2]]
        if not ready and not (heap and heap[0][0] <= now):
            ready.append(due[0])
            return 1
        while heap and heap[0][0] <= now:
            due.append(heapq.heappop(heap)[2])
        return self._add_due(due)

    def _note_wait(self, number: int) -> None:
        """Allow an event to be as late as it was awaited, so that periodic work loses at most one period to an aim."""
        now = self._scheduler.now
        reach = 2 * now - self._woke_at.get(number, now)
        self._woke_at[number] = now
        if reach > self._reach.get(number, 0):
            self._reach[number] = reach

    def _add_due(self, due: list[Any]) -> int:
        ready = self._scheduler.ready
        self._ready_count = len(ready)
        events = [handle for handle in due if handle._context is None] if len(due) > 1 else None
        if not events:
            return self._add_timers(due)
        # The kernel first takes all that has arrived, so that a socket is read once in a turn.
        self.is_polling, self._timers = True, [handle for handle in due if handle._context is not None]
        ready.extendleft(reversed(events))
        return len(events)

    def _add_timers(self, timers: list[Any]) -> int:
        ready = self._scheduler.ready
        ready.extend(timers)
        if self.is_uvloop:
            ready.rotate(max(0, len(ready) - self._ready_count))
        return len(ready)

    def take_long(self, number: int | None) -> None:
        """Advance the time by a long turn of the host with a number; None: of the hosts that have work."""
        self.turn_count = self._draw_count()
        scheduler = self._scheduler
        if not (self._deadlines and self._aim_at_deadline(number)) and scheduler._heap:
            self._aim_at_event(number)

    def _aim_at_event(self, number: int | None) -> None:
        """Last until one of the next events if it is near, or else until a tick."""
        scheduler = self._scheduler
        # The first items of a heap contain its earliest ones.
        near = [item[0] for item in scheduler._heap[:7] if scheduler.now < item[0] <= self._busy_until]
        if near:
            scheduler.now = sorted(near)[int(self._draw() ** 2 * len(near))]
        elif self._latest and scheduler.now >= self._next_tick_aim_at:
            self._aim_at_tick(number)

    def _aim_at_tick(self, number: int | None) -> None:
        """Last until a periodic timer of a host that has work fires, as if a garbage collection delayed that work."""
        scheduler = self._scheduler
        now, heap = scheduler.now, scheduler._heap
        latest = now + self.lag if self.end is None else min(now + self.lag, self.end)
        for (owner, _), (tick, when, is_tick) in self._latest.items():
            if (
                is_tick
                and now < when <= latest
                and not tick.is_cancelled
                and (owner == number or self._has_work(owner))
            ):
                far = now + _TICK_MARGIN * (when - now)
                if all(at >= far or other is tick or other.is_cancelled for at, _, other in heap):
                    scheduler.now, self._next_tick_aim_at = when, far
                    self._on_stall(owner, when - now)
                    return

    def _aim_at_deadline(self, number: int | None) -> bool:
        """Last until a deadline of a host that has work; return False if none is in reach."""
        scheduler, deadlines = self._scheduler, self._deadlines
        now, last = scheduler.now, None
        latest = now + self.lag if self.end is None else min(now + self.lag, self.end)
        while deadlines:
            when, _, opens_at, handle = deadlines[0]
            if when > now and not handle.is_cancelled:
                owner = handle.gate.number
                if when > latest or opens_at > now or when > self._reach.get(owner, 0):
                    break
                # The earliest deadline is often that of a task that is about to finish, so later ones are tried too.
                if (last is not None and self._draw() >= 0.6) or not (owner == number or self._has_work(owner)):
                    break
                last = when, owner
            heapq.heappop(deadlines)
        if last is None:
            return False
        scheduler.now = last[0]
        self._on_stall(last[1], last[0] - now)
        return True

    def _has_work(self, number: int) -> bool:
        ready, heap = self._scheduler.ready, self._scheduler._heap
        if heap and heap[0][0] <= self._scheduler.now and heap[0][2].gate.number == number:
            return True
        return any(handle.gate.number == number for handle in ready)
