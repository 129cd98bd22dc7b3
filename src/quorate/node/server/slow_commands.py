"""Notices a command that takes long although its cost is moderate, as with cold keys on a busy machine."""

from collections.abc import Callable
from typing import Final

from quorate.kernel import Instant, milliseconds
from quorate.node.store import KeyValueStore

# Well below an election timeout. An earlier notice would delay failovers under ordinary load.
_SLOW: Final = milliseconds(100)


class SlowCommandWatch:
    """Tells the peers that this node is busy, while an expensive command runs in one piece."""

    def __init__(self, now: Callable[[], Instant], announce_busy: Callable[[], None]) -> None:
        self._now = now
        self._announce_busy = announce_busy
        self._began_at = Instant(0)

    def watch(self, store: KeyValueStore) -> None:
        """Follow the commands of a store. One with a very high cost is announced at once."""
        store.on_slow = self._announce_busy
        store.on_expensive = self._on_expensive

    def _on_expensive(self, is_first: bool) -> None:  # noqa: FBT001 - a callback of the store
        if is_first:
            self._began_at = self._now()
        elif self._now() - self._began_at > _SLOW:
            self._announce_busy()
