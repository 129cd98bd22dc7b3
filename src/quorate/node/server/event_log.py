"""EventLog: writes the log of a node process as text or JSON, limits its rate, and keeps the latest events."""

import logging
from collections import deque
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, TextIO

import msgspec

from quorate.node.doors.http import LogEvent

_WINDOW_S: Final = 60
_LINE_COUNT_MAX: Final = 30
"""Per window and per statement in the source, so that a frequent event cannot hide a rare one."""
_KEPT_COUNT: Final = 1_000
_MESSAGE_LENGTH_MAX: Final = 2_000
_ESCAPES: Final = {code: f"\\x{code:02x}" for code in range(32)}


@dataclass(slots=True)
class _Window:
    start_s: float
    line_count: int = 0


class EventLog(logging.StreamHandler[TextIO]):
    """A handler for the root logger. Debug and critical lines are never dropped."""

    def __init__(self, stream: TextIO, node: int, *, as_json: bool = False) -> None:
        super().__init__(stream)
        self.events: deque[LogEvent] = deque(maxlen=_KEPT_COUNT)
        self._node = node
        self._as_json = as_json
        self._windows: dict[tuple[str, int], _Window] = {}

    def emit(self, record: logging.LogRecord) -> None:
        """Write a line unless its statement is above the limit; its next line then has the number of dropped ones."""
        if logging.DEBUG < record.levelno < logging.CRITICAL:
            window = self._windows.setdefault((record.pathname, record.lineno), _Window(record.created))
            if not 0 <= record.created - window.start_s < _WINDOW_S:
                record.dropped_count = max(0, window.line_count - _LINE_COUNT_MAX)
                window.start_s, window.line_count = record.created, 0
            window.line_count += 1
            if window.line_count > _LINE_COUNT_MAX:
                return
        super().emit(record)

    def format(self, record: logging.LogRecord) -> str:
        """Keep an event, and return its line."""
        message = record.getMessage()[:_MESSAGE_LENGTH_MAX].translate(_ESCAPES).encode(errors="replace").decode()
        if dropped_count := getattr(record, "dropped_count", 0):
            message += f" ({dropped_count} similar lines were dropped)"
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        event = LogEvent(time, self._node, record.levelname, record.name, message)
        if record.levelno > logging.DEBUG:
            self.events.append(event)
        error = {"traceback": logging.Formatter().formatException(record.exc_info)} if record.exc_info else {}
        if self._as_json:
            return msgspec.json.encode(msgspec.structs.asdict(event) | error).decode()
        return "\n".join([f"{time} {event.level} {event.source}: {message}", *error.values()])


def recent_events() -> list[LogEvent]:
    """Return the latest events of this process, oldest first; nothing if it has no `EventLog`."""
    return next((list(one.events) for one in logging.getLogger().handlers if isinstance(one, EventLog)), [])
