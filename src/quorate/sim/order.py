"""The order of tasks that are ready at the same time, as a choice of the run.

asyncio runs callbacks first in, first out, and so do the orders "real" and "fifo". The others go beyond a real loop: a
task that is about to continue in the program's own code may be late, as if that code had some more
`await asyncio.sleep(0)`. Plain callbacks, and tasks that continue inside a library, are never overtaken.

Source: Burckhardt et al. 2010, "A randomized scheduler with probabilistic guarantees of finding bugs" (PCT).
Deviations: the length of a run is not known in advance, so priorities change at a rate that each run draws; and no task
waits indefinitely, because another one may poll for its result. The paper's bound therefore does not apply.

Shuffling all callbacks would break the order that asyncio documents. So races inside libraries are found only through
timing and faults.
"""

import asyncio
import heapq
from collections import deque
from types import CoroutineType, GeneratorType
from typing import Any, Final, Literal, get_args

from quorate.sim.choices import Stream
from quorate.sim.own_code import is_own_code

Order = Literal["real", "mixed", "random", "pct", "fifo"]
ORDERS: Final = get_args(Order)

# After this many callbacks, all tasks that PCT holds back get their turn.
OVERTAKE_COUNT_MAX: Final = 200


def _may_be_late(callback: Any) -> bool:
    """Return whether a callback continues a task whose innermost frame outside asyncio is the program's own."""
    task = getattr(callback, "__self__", None)
    # The step of a task has no name; other methods, such as `cancel`, are plain callbacks.
    if not isinstance(task, asyncio.Task) or getattr(callback, "__name__", "task_wakeup") != "task_wakeup":
        return False
    awaited: Any = task.get_coro()
    is_own = False
    while True:
        if type(awaited) is CoroutineType:
            found, awaited = is_own_code(awaited.cr_code.co_filename), awaited.cr_await
        elif type(awaited) is GeneratorType:
            found, awaited = is_own_code(awaited.gi_code.co_filename), awaited.gi_yieldfrom
        else:
            # Compiled coroutines and asynchronous generators hide their frames.
            return is_own and (awaited is None or type(awaited).__name__ == "FutureIter")
        if found is not None:
            is_own = found


class RandomOrder:
    """Moves a share of the tasks whose turn has come to the end of the queue. Calm draws change nothing."""

    def __init__(self, dice: Stream, share: float) -> None:
        self._draw = dice.draw
        self._share = share
        # Ready callbacks that are not in the queue: a heap of (rank, arrival, handle).
        self.held: list[tuple[float, int, Any]] = []

    def pick(self, ready: deque[Any]) -> Any:
        """Remove and return the handle that runs next."""
        while len(ready) > 1 and self._draw() < self._share and _may_be_late(ready[0]._callback):
            ready.rotate(-1)
        return ready.popleft()

    def release(self, ready: deque[Any]) -> None:
        """Put the held callbacks back."""
        ready.extendleft(item[2] for item in sorted(self.held, reverse=True))
        self.held.clear()


class PriorityOrder(RandomOrder):
    """Runs the ready task of the lowest rank; after a share of the steps, that task gets the highest rank."""

    def __init__(self, dice: Stream, share: float) -> None:
        super().__init__(dice, share)
        self._arrival_count = 0
        self._overtake_count = 0

    def pick(self, ready: deque[Any]) -> Any:
        """Remove and return the handle that runs next. Complexity: amortised O(log tasks)."""
        held = self.held
        self._overtake_count = self._overtake_count + 1 if held else 0
        while ready and self._overtake_count < OVERTAKE_COUNT_MAX:
            handle = ready.popleft()
            if not _may_be_late(handle._callback):
                return handle
            task = handle._callback.__self__
            if not hasattr(task, "sim_rank"):
                task.sim_rank = self._draw()
            self._arrival_count += 1
            heapq.heappush(held, (task.sim_rank, self._arrival_count, handle))
        handle = heapq.heappop(held)[2]
        if self._draw() < self._share:
            handle._callback.__self__.sim_rank = self._arrival_count
        return handle


def draw_order(order: str, dice: Stream) -> RandomOrder | None:
    """Return the strategy of one run; None for asyncio's order, which a calm draw also gives."""
    draw = dice.draw()
    if order in {"real", "fifo"} or draw >= (0.8 if order == "mixed" else 0.999):
        return None
    if order == "pct" or (order == "mixed" and draw < 0.3):
        return PriorityOrder(dice, 1 / (2 << dice.below(8)))
    return RandomOrder(dice, (0.5, 0.5, 0.1)[dice.below(3)])
