"""Records the packets, events and log lines of a run. They are decoded and drawn only if a report needs them."""

from collections import deque
from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Final

from quorate.sim.sights import Named, Sight

if TYPE_CHECKING:
    from quorate.kernel import spacetime

ROW_COUNT_MAX: Final = 60
# Beyond either limit, the oldest events are dropped.
SIGHT_COUNT_MAX: Final = 100_000
CONTENT_BYTES_MAX: Final = 64 << 20


class Observer:
    """Keeps the latest events of a run."""

    def __init__(self) -> None:
        self.sights: deque[Sight] = deque()
        self.count = 0
        # Name given to `World.sometimes` → whether its condition was ever true.
        self.reached: dict[str, bool] = {}
        # Each statement that a real server has answered, with a checksum of the answer.
        self.answers: list[tuple[str, int]] = []
        # Called with (source, target, payload) for every packet; used by audits.
        self.on_payload: Callable[[str, str, bytes], object] | None = None
        self._content_bytes = 0

    def arrived(
        self, at: int, source: Named, target: Named, sent_at: int, parts: Sequence[bytes], *, stream: Hashable = None
    ) -> None:
        """Record a packet that reached a host."""
        payload = b"".join(parts)
        if self.on_payload is not None:
            self.on_payload(source.name, target.name, payload)
        self._add(Sight(at, target.name, payload, "event", source.name, sent_at, stream))

    def missed(self, at: int, source: Named, target: Named, content: str | bytes) -> None:
        """Record a packet that did not reach a host."""
        self._add(Sight(at, target.name, content, "lost", source.name))

    def happened(self, at: int, host: str, text: str, kind: "spacetime.Kind" = "event") -> None:
        """Record an event on a host."""
        self._add(Sight(at, host, text, kind))

    def _add(self, sight: Sight) -> None:
        self.count += 1
        self.sights.append(sight)
        self._content_bytes += len(sight.content)
        while self._content_bytes > CONTENT_BYTES_MAX or len(self.sights) > SIGHT_COUNT_MAX:
            self._content_bytes -= len(self.sights.popleft().content)

    def diagram(self, *, row_count_max: int = ROW_COUNT_MAX) -> str:
        """Return a space-time diagram of the events around the faults and before the end."""
        from quorate.kernel import spacetime
        from quorate.sim.report import rows_of

        return spacetime.to_text(rows_of(self, row_count_max))
