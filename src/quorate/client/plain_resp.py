"""RESP3 in plain Python, for applications without hiredis. It returns the same values as hiredis 3.2.

redis-py switches to hiredis as soon as that is installed, so `quorate-client` does not bring it into an application.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

_INCOMPLETE: Final = object()
_TRUTHS: Final = {b"t": True, b"f": False}
# A verbatim string begins with its format, such as "txt:".
_FORMAT_BYTES: Final = 4


class PushNotification(list[Any]):
    """A message that answers no request."""


class _Aggregate(NamedTuple):
    """An array, set, map or push message whose elements are still arriving."""

    kind: bytes
    element_count: int
    elements: list[Any]

    def to_value(self) -> Any:
        if self.kind == b"%":
            return dict(zip(self.elements[::2], self.elements[1::2], strict=True))
        return PushNotification(self.elements) if self.kind == b">" else self.elements


def pack_command(args: Sequence[bytes | memoryview]) -> bytes:
    """Return a request as an array of bulk strings."""
    pieces: list[bytes | memoryview] = [b"*%d\r\n" % len(args)]
    for arg in args:
        pieces += (b"$%d\r\n" % len(arg), arg, b"\r\n")
    return b"".join(pieces)


class Reader:
    """Parses a stream of replies. It keeps the elements that it has read, so a large reply takes linear time."""

    def __init__(
        self, *, protocol_error: type[Exception], reply_error: Callable[[str], object], not_enough_data: object
    ) -> None:
        self._protocol_error = protocol_error
        self._reply_error = reply_error
        self._not_enough_data = not_enough_data
        self._buffer = bytearray()
        self._offset = 0
        # The innermost one is the last.
        self._open: list[_Aggregate] = []

    def feed(self, data: bytes) -> None:
        """Add bytes that have arrived."""
        del self._buffer[: self._offset]
        self._offset = 0
        self._buffer += data

    def gets(self) -> Any:
        """Return the next reply, or `not_enough_data`. Raise `protocol_error` if the stream is not RESP."""
        try:
            while (value := self._read_element()) is not _INCOMPLETE:
                if isinstance(value, _Aggregate):
                    self._open.append(value)
                elif self._open:
                    self._open[-1].elements.append(value)
                else:
                    return value
                while len(self._open[-1].elements) == self._open[-1].element_count:
                    value = self._open.pop().to_value()
                    if not self._open:
                        return value
                    self._open[-1].elements.append(value)
        except (ValueError, KeyError, TypeError) as cause:  # TypeError: the key of a map is an array
            raise self._protocol_error(f"the reply is not RESP: {cause}") from cause
        return self._not_enough_data

    def _read_element(self) -> Any:
        buffer = self._buffer
        kind = bytes(buffer[self._offset : self._offset + 1])
        if kind not in b"$=*~%>:+(-,#_":  # an empty buffer passes
            raise ValueError(f"{kind!r} is not a type")
        line_end = buffer.find(b"\r\n", self._offset)
        if line_end < 0:
            return _INCOMPLETE
        line = bytes(buffer[self._offset + 1 : line_end])
        start = line_end + 2
        if kind not in b"$=" or line == b"-1":
            value = self._parse_line(kind, line)
            self._offset = start
            return value
        end = start + _to_count(line)
        if len(buffer) < end + 2:
            return _INCOMPLETE
        self._offset = end + 2
        return bytes(buffer[start + _FORMAT_BYTES if kind == b"=" else start : end])

    def _parse_line(self, kind: bytes, line: bytes) -> Any:
        match kind:
            case b":":
                return int(line)
            case b"+" | b"(":
                return line
            case b"-":
                return self._reply_error(line.decode(errors="replace"))
            case b",":
                return float(line)
            case b"#":
                return _TRUTHS[line]
        if kind == b"_" or line == b"-1":
            return None
        count = _to_count(line)
        return _Aggregate(kind, 2 * count if kind == b"%" else count, [])


def _to_count(line: bytes) -> int:
    if not line.isdigit():
        raise ValueError(f"{line[:20]!r} is not a length")
    return int(line)
