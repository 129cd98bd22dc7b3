"""What a node knows of the drains of its port. Only the primary's node needs it, so it is not in the record."""

import asyncio
from collections import deque
from typing import Final

from quorate.postgresql.channel import Drained

_KEPT_COUNT_MAX: Final = 16


class Drains:
    """The last outcomes, and the option of the switchover in progress."""

    def __init__(self) -> None:
        # The supervisor is told this with each view; 0 if sessions may be ended.
        self.abandoning_epoch = 0
        self._abandoned: Drained | None = None
        # With the times of their arrival.
        self._outcomes: deque[tuple[float, Drained]] = deque(maxlen=_KEPT_COUNT_MAX)

    def add(self, drained: Drained) -> None:
        """Handle the end of a drain."""
        self._outcomes.append((asyncio.get_running_loop().time(), drained))
        if drained.is_abandoned:
            self._abandoned = drained

    def notes(self, age_ms_max: int) -> list[str]:
        """Return what the drains of the last milliseconds did to sessions."""
        now_s = asyncio.get_running_loop().time()
        recent = [drained for at_s, drained in self._outcomes if (now_s - at_s) * 1_000 <= age_ms_max]
        return [sentence for drained in recent for sentence in _sentences(drained)]

    def begin_switchover(self, epoch: int, *, may_end_sessions: bool) -> None:
        """Note the option before the record names a successor. It stays if the command gives up before the end."""
        self.abandoning_epoch, self._abandoned = 0 if may_end_sessions else epoch, None

    def end_switchover(self) -> None:
        """Forget the option, because the record names no successor."""
        self.abandoning_epoch = 0

    @property
    def obstacles(self) -> str:
        """Why the last switchover was abandoned, in lines; empty if it was not."""
        return "" if self._abandoned is None else "\n".join(_sentences(self._abandoned))


def _sentences(drained: Drained) -> list[str]:
    return [f"the drain {note}" for note in drained.notes]
