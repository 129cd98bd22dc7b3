"""Records the packets, events and log lines of a run. They are decoded and drawn only if a report needs them."""

import logging
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from quorate.kernel.deprecation import old_code, warn_deprecated
from quorate.sim.running import running_incarnation

if TYPE_CHECKING:
    from quorate.kernel import spacetime
    from quorate.sim.host import Host

ROW_COUNT_MAX: Final = 60
# Beyond either limit, the oldest events are dropped.
SIGHT_COUNT_MAX: Final = 100_000
CONTENT_BYTES_MAX: Final = 64 << 20


class _WithOldArguments(msgspec.StructMeta):
    def __call__(self, *args: Any, **keywords: Any) -> Any:
        if "text" in keywords or (len(args) > 3 and args[3] not in ("event", "fault", "lost", "log", "note")):
            return old_code("sim").sight(*args, **keywords)
        return super().__call__(*args, **keywords)


class Sight(msgspec.Struct, frozen=True, gc=False, metaclass=_WithOldArguments):
    """One recorded event: a packet that arrived or was held, or an event on a host."""

    # True time in nanoseconds at which it arrived or happened.
    at: int
    host: str
    # A description, or the payload of a packet.
    content: str | bytes
    kind: "spacetime.Kind" = "event"
    # The sender and the time of sending; None for an event on a host.
    source: str | None = None
    sent_at: int | None = None
    # Identifies one direction of a connection; None for a datagram.
    stream: Hashable = None


# Skips the test for old arguments, because every packet becomes a sight.
_new_sight: Callable[..., Sight] = partial(msgspec.StructMeta.__call__, Sight)


class Observer:
    """Keeps the latest events of a run."""

    def __init__(self, limit: int | None = None) -> None:
        if limit is not None:
            warn_deprecated("Observer(limit)", "Observer(), which limits its memory itself")
        self._count_max = SIGHT_COUNT_MAX if limit is None else limit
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
        self, at: int, source: "Host", target: "Host", sent_at: int, parts: Sequence[bytes], *, stream: Hashable = None
    ) -> None:
        """Record a packet that reached a host."""
        payload = b"".join(parts)
        if self.on_payload is not None:
            self.on_payload(source.name, target.name, payload)
        self._add(_new_sight(at, target.name, payload, "event", source.name, sent_at, stream))

    def missed(self, at: int, source: "Host", target: "Host", content: str | bytes) -> None:
        """Record a packet that did not reach a host."""
        self._add(_new_sight(at, target.name, content, "lost", source.name))

    def happened(self, at: int, host: str, text: str, kind: "spacetime.Kind" = "event") -> None:
        """Record an event on a host."""
        self._add(_new_sight(at, host, text, kind))

    def _add(self, sight: Sight) -> None:
        self.count += 1
        self.sights.append(sight)
        self._content_bytes += len(sight.content)
        while self._content_bytes > CONTENT_BYTES_MAX or len(self.sights) > self._count_max:
            self._content_bytes -= len(self.sights.popleft().content)

    def diagram(self, *, row_count_max: int = ROW_COUNT_MAX) -> str:
        """Return a space-time diagram of the events around the faults and before the end."""
        from quorate.kernel import spacetime
        from quorate.sim.report import rows_of

        return spacetime.to_text(rows_of(self, row_count_max))


@contextmanager
def observing_logs() -> Iterator[None]:
    """Record what programs on hosts log. Levels and handlers stay as they are, so the run does not change."""
    original = logging.getLogRecordFactory()

    def make_record(*args: Any, **keywords: Any) -> logging.LogRecord:
        record = original(*args, **keywords)
        incarnation = running_incarnation()
        if incarnation is not None and (observer := incarnation.host.world.links.observer) is not None:
            # As in `logging`, a message that cannot be formatted must not fail the program.
            with suppress(Exception):
                cause = f": {record.exc_info[1]!r}" if record.exc_info else ""
                text = f"{record.levelname} {record.name}: {record.getMessage()}{cause}"
                observer.happened(incarnation.host.world.now, incarnation.host.name, text, "log")
        return record

    logging.setLogRecordFactory(make_record)
    try:
        yield
    finally:
        logging.setLogRecordFactory(original)
