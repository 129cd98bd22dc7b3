"""The durability barrier: which effects are released now, and which wait for a write.

No I/O, so every host, real or simulated, shares this code.
"""

from collections import deque
from typing import Final

from quorate.kernel.effects import Deliver, Effect, Persist, Send

_HELD: Final = (Send, Deliver)


class Outbox:
    """Holds each `Send` and `Deliver` until every earlier `Persist` is stable.

    The rule applies across steps: a response that needs no write of its own still waits for older writes in flight. For
    example, a repeated vote request must not be answered before the vote is on disk.

    Invariants: held effects are released in order of arrival; `persisted_count <= persist_count`.
    """

    def __init__(self) -> None:
        # `Persist` effects seen, and known to be stable, since the start.
        self.persist_count = 0
        self.persisted_count = 0
        self._held: deque[tuple[int, Send | Deliver]] = deque()

    @property
    def held_count(self) -> int:
        """Number of effects that wait for a write."""
        return len(self._held)

    def push(self, effects: list[Effect]) -> list[Effect]:
        """Add the effects of one step; return those to perform now, in order (including writes and timers).

        Complexity: O(len(effects)).
        """
        if self.persisted_count == self.persist_count:
            # Fast path for the most common case: no write is in flight and this step adds none.
            for effect in effects:
                if type(effect) is Persist:
                    break
            else:
                return effects
        now: list[Effect] = []
        for effect in effects:
            if type(effect) is Persist:
                self.persist_count += 1
                now.append(effect)
            elif self.persisted_count < self.persist_count and isinstance(effect, _HELD) and not effect.eager:
                self._held.append((self.persist_count, effect))
            else:
                now.append(effect)
        return now

    def persisted(self, count: int) -> list[Send | Deliver]:
        """Mark the first `count` writes as stable; return the effects that this releases, in order.

        Complexity: O(effects released).
        """
        assert self.persisted_count <= count, "stable writes never become unstable"
        assert count <= self.persist_count, "only requested writes can become stable"
        self.persisted_count = count
        released: list[Send | Deliver] = []
        while self._held and self._held[0][0] <= count:
            released.append(self._held.popleft()[1])
        return released
