"""Back-pressure for all connections together, so that many pipelines cost no heartbeat and leave room for others.

The limits of one connection add up: 200 turns of 2 ms are an election timeout, and 200 pipelines of 500 requests are
seconds of work, for which each later request would wait. So `Round` bounds the time of one iteration of the event
loop, and `Window` the requests in flight. Nothing is refused here. A request that finds no room waits in its
connection, which then stops reading.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.env import Clock
from quorate.kernel import Duration, milliseconds

_ROUND_TIME: Final = milliseconds(10)
# The window holds what the node answers in this time, so that is about the wait of a request during a flood.
_WINDOW_TIME: Final = milliseconds(100)
# After such a time without pipelines, the next ones may cost much more than the last.
_PAUSE_TIME: Final = milliseconds(1000)
_WINDOW_COUNT_MIN: Final = 1024


class Round:
    """The time that connections with much input may use in one iteration of the event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends_at: int | None = None

    def is_over(self) -> bool:
        """Return whether the time is used up. It begins with the first call in an iteration."""
        now = self._clock.now()
        if self._ends_at is None:
            self._ends_at = now + _ROUND_TIME
            self._clock.call_after(Duration(0), self._renew)
        return now >= self._ends_at

    def _renew(self) -> None:
        self._ends_at = None


class Window:
    """Places for requests in flight. Once half of them are taken, no pipeline gets more than an equal share.

    The first few requests of a pipeline need no place. So one that finds the window full still has replies to come,
    and asks again after them; it needs no other call to wake it.

    Args:
        clock: the node's clock.
        busy_ns: returns how long the node has worked since its start.
    """

    def __init__(self, clock: Clock, busy_ns: Callable[[], int]) -> None:
        self.size = _WINDOW_COUNT_MIN
        self.used_count = 0
        # How often a request has found no place.
        self.wait_count = 0
        self._clock = clock
        self._busy_ns = busy_ns
        # The places of each pipeline that holds some, or has found none since its last reply.
        self._held: dict[object, int] = {}
        # The pipelines that have asked for places in this period, and their number in the one before.
        self._askers: set[object] = set()
        self._earlier_asker_count = 0
        self._share = self.size
        self._begin_period()

    def take(self, pipeline: object) -> bool:
        """Give a pipeline one more place; return False if it must wait."""
        held_count = self._held.setdefault(pipeline, 0)
        if held_count == 0:
            self._resize()
            self._askers.add(pipeline)
            self._divide()
        if self.used_count >= self.size or (held_count >= self._share and self.used_count >= self.size // 2):
            self.wait_count += 1
            self._resize()
            self._was_full = True
            return False
        self._held[pipeline] = held_count + 1
        self.used_count += 1
        return True

    def give_back(self, pipeline: object) -> bool:
        """Free a place after a reply to a pipeline that has called `take`. Return whether it holds further ones."""
        held_count = self._held[pipeline]
        if held_count > 0:
            self.used_count -= 1
            self._answered_count += 1
        if held_count > 1:
            self._held[pipeline] = held_count - 1
            return True
        del self._held[pipeline]
        return False

    def _divide(self) -> None:
        self._share = self.size // max(len(self._askers), self._earlier_asker_count, 1)

    def _resize(self) -> None:
        span_ns = self._clock.now() - self._began_at
        if span_ns < _WINDOW_TIME:
            return
        is_busy = self._busy_ns() - self._earlier_busy_ns > span_ns // 4
        if self._was_full and not is_busy and span_ns < _PAUSE_TIME:
            # The requests wait for something else, such as a slow network. More of them delay no one.
            self.size += _WINDOW_COUNT_MIN
        else:
            self.size = max(_WINDOW_COUNT_MIN, self._answered_count * _WINDOW_TIME // span_ns)
        self._earlier_asker_count = len(self._askers)
        self._askers = set(self._held)
        self._divide()
        self._begin_period()

    def _begin_period(self) -> None:
        self._began_at = self._clock.now()
        self._earlier_busy_ns = self._busy_ns()
        self._answered_count = 0
        self._was_full = False
