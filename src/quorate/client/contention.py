"""Repeating transactions after conflicts, at a rate that does not collapse.

If n transactions read and write one key at the same time, one succeeds and n - 1 are repeated, so all of them take
n² / 2 attempts. Therefore a transaction that had a conflict waits for its turn among those of its client that had a
conflict on the same key. A turn only saves work. The commit still decides, so a turn may safely end early.
"""

import asyncio
import contextlib
from typing import Final, Protocol, Self, TypeAlias

from quorate.client.executor import Executor
from quorate.kernel.errors import QuorateError

CONFLICT_COUNT_MAX: Final = 1_000
"""Conflicts in a row after which a function is not repeated. Probably it changes a key that it has read by itself."""
# The same for errors that the function raises by itself, as for a busy lock, unless the caller gives a limit.
_RAISED_COUNT_MAX: Final = 20
# A turn lasts this long, plus twice the time of the previous attempt. Its holder may be waiting for another contender.
_TURN_S: Final = 1.0

Turns: TypeAlias = dict[bytes, dict[asyncio.Future[None], None]]
"""Key → its contenders in order. The future of the first one is done, and it has the turn."""


class _Conflicted(Protocol):
    has_conflict: bool

    async def changed_key(self) -> bytes | None: ...


async def back_off(executor: Executor, conflict_count: int) -> None:
    """Wait after a conflict: a random time, up to 1, 2, 4 … 64 ms."""
    await asyncio.sleep(executor.rng.random() * 2 ** min(conflict_count, 6) / 1000)


class Contender:
    """The attempts of one transaction. Create it before the first one, and leave its block after the last one."""

    def __init__(self, executor: Executor, turns: Turns) -> None:
        self._conflict_count = self._raised_count = 0
        self._executor = executor
        self._turns = turns
        self._began_ns = executor.env.clock.now()
        self._place: tuple[bytes, asyncio.Future[None]] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def has_waited(self) -> bool:
        """Whether it may have a turn to give up."""
        return self._conflict_count > 0

    def may_repeat(self, conflicted: _Conflicted, attempt_count_max: int = CONFLICT_COUNT_MAX) -> bool:
        """Return whether another attempt should follow a Conflict from a transaction or from its body."""
        self._raised_count += not conflicted.has_conflict
        return self._conflict_count + 1 < attempt_count_max and (
            self._raised_count < _RAISED_COUNT_MAX or attempt_count_max != CONFLICT_COUNT_MAX
        )

    async def wait(self, conflicted: _Conflicted) -> None:
        """Wait until a transaction that had a conflict should be repeated."""
        clock, loop = self._executor.env.clock, asyncio.get_running_loop()
        turn_s = _TURN_S + 2 * (clock.now() - self._began_ns) / 1e9
        self._conflict_count += 1
        key = None
        with contextlib.suppress(QuorateError):
            key = await conflicted.changed_key()
        if key is None or (self._place is not None and self._place[0] == key):
            await back_off(self._executor, self._conflict_count - 1)  # the winner belongs to another client
        else:
            self.leave()
            turn, queue = loop.create_future(), self._turns.setdefault(key, {})
            self._place, queue[turn] = (key, turn), None
            if len(queue) == 1:
                turn.set_result(None)
            await turn
            self._timer = loop.call_later(turn_s, self.leave)
        self._began_ns = clock.now()

    def leave(self) -> None:
        """Give up the turn, or the wait for it."""
        if self._timer is not None:
            self._timer.cancel()
        if self._place is None:
            return
        (key, turn), self._place, self._timer = self._place, None, None
        queue = self._turns[key]
        del queue[turn]
        if not queue:
            del self._turns[key]
        elif not (first := next(iter(queue))).done():
            first.set_result(None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.leave()
