"""Holds the work of a process while a move switches its database, and until it reaches the side that writes.

A task that must not run twice is lost if it meets the fence. So a switch first announces itself with one advisory
lock. Workers then begin nothing, and keep taking a second lock while such tasks still run. The switch waits until that
lock stays free; see `postgresql/moves/workers.py`. Both locks of a worker end with their statement, so a pooler does no
harm. Outside of a move, nothing here sends a statement.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable
from typing import Final

from quorate.services.tickets import statements
from quorate.services.tickets.gate import SourceGate
from quorate.services.tickets.sources import SourceError, registry

# Work may begin for this time after a look. A switch waits for several times as long.
_LOOK_S: Final = 0.4


class _Fence:
    """What a process knows of the fence of one database."""

    def __init__(self, gate: SourceGate) -> None:
        self.gate = gate
        self.is_announced = False
        self._refusal = ""
        self._is_shut = False
        self._looked_at = -math.inf
        self._turn = asyncio.Lock()

    async def refusal(self) -> str:
        """Return why no work may begin; empty if it may."""
        now = asyncio.get_running_loop().time
        oldest = now() - _LOOK_S
        async with self._turn:
            if self._looked_at <= oldest:
                began_at = now()
                try:
                    self._refusal, self._looked_at = await self._look(), began_at
                except SourceError as error:
                    self._refusal, self._looked_at = f"{self.gate.source.title}: {error}", now()
        return self._refusal

    async def _look(self) -> str:
        source = self.gate.source
        [[has_fence, is_shut, is_primary, self.is_announced]] = await self.gate.link.fetch(statements.READ_FENCE)
        # The end of a move replaces a shut fence by a read-only default.
        self._is_shut = is_shut or (self._is_shut and not is_primary)
        source.is_in_move = has_fence or self._is_shut
        if self._is_shut:
            return f"{source.title} is read-only, because a move has sent its writes to the other side"
        return f"a move is about to switch {source.title}" if self.is_announced else ""


class Fences:
    """Those of all databases of a client. `own_gates` returns the gates of these databases."""

    def __init__(self, own_gates: Callable[[], list[SourceGate]]) -> None:
        self._own_gates = own_gates
        self._fences: dict[SourceGate, _Fence] = {}

    async def require_open(self) -> None:
        """Raise SourceError if no work may begin."""
        for fence in self._of_moves():
            if refusal := await fence.refusal():
                raise SourceError(refusal)

    async def delay_switches(self, is_running: Callable[[], bool]) -> None:
        """Make each switch wait, and return when the work has ended that must not meet one."""
        while is_running() and (fences := self._of_moves()):
            await asyncio.gather(*(_delay_briefly(fence) for fence in fences))

    def _of_moves(self) -> list[_Fence]:
        """A process that writes to one side may also read from the other, which then holds nothing."""
        if not is_any_in_move():
            return []
        gates = [gate for gate in self._own_gates() if not gate.source.is_mirror]
        written = [gate for gate in gates if gate.was_primary] or gates
        return [self._fences.setdefault(gate, _Fence(gate)) for gate in written if gate.source.is_in_move]


def is_any_in_move() -> bool:
    """Return whether this process has seen a fence, open or shut."""
    return any(source.is_in_move for source in registry.sources)


async def _delay_briefly(fence: _Fence) -> None:
    await fence.refusal()
    if fence.is_announced:
        with contextlib.suppress(SourceError):
            await fence.gate.link.fetch(statements.DELAY_SWITCH)
            return
    await asyncio.sleep(_LOOK_S / 2)
