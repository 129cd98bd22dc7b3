"""Batching by turns of the event loop: all requests of one turn are processed together at its end.

Stages at the end of a turn: groups propose the collected commands, links write (so that followers sync in parallel),
the log writes and syncs, links write what waited for that sync, callers receive their replies. Each stage may request
another turn.
"""

from collections.abc import Callable

from quorate.base.env import Clock
from quorate.kernel import Duration, Instant


class Turn:
    """Runs registered stages once, in order, after the callbacks of the current loop iteration."""

    def __init__(self, clock: Clock) -> None:
        # Longest time between the first request of a turn and its end, during which the loop was busy.
        self.longest = Duration(0)
        self.on_ended: Callable[[Duration], None] = lambda _span: None
        self._clock = clock
        self._asked_at = Instant(0)
        self._stages: list[Callable[[], None]] = []
        # While a turn ends, the stages that have not begun yet.
        self._coming: list[Callable[[], None]] = []
        self._is_asked = False

    def add(self, stage: Callable[[], None]) -> None:
        """Append a stage; stages run in the order in which they were added."""
        self._stages.append(stage)

    def ask(self) -> None:
        """Schedule the end of this turn; cheap to call repeatedly."""
        if not self._is_asked:
            self._is_asked = True
            self._asked_at = self._clock.now()
            self._clock.call_soon(self._end)

    def ask_for(self, stage: Callable[[], None]) -> None:
        """Like `ask`, for work of only one stage: no further turn is needed if that stage is about to run."""
        if not self._is_asked and stage not in self._coming:
            self.ask()

    def _end(self) -> None:
        self._is_asked = False
        asked_at = self._asked_at
        coming = self._coming = self._stages.copy()
        try:
            while coming:
                coming.pop(0)()
        finally:
            coming.clear()
        span = Duration(self._clock.now() - asked_at)
        self.longest = max(self.longest, span)
        self.on_ended(span)
