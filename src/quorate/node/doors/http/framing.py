"""The server side of h11, with limits that keep its time proportional to the input."""

from typing import Final

import h11

HEAD_BYTES_MAX: Final = 8 * 1024
_BLANKS: Final = b" " * 256


class BoundedHttp(h11.Connection):
    """One HTTP/1 connection. For any input, `next_event` raises only `h11.RemoteProtocolError`.

    h11 alone leaves two ways to stall a node. It applies its size limit only to an incomplete head, so it parses a head
    of any size that arrives in one read. And its patterns for headers, trailers and chunk sizes take quadratic time on
    an invalid line with a long run of blanks.

    So h11 gets the input in pieces, each of which ends at the size limit or within such a run. It passes the bytes of a
    body on at once. If it keeps the run instead, that is part of a line, and the remaining blanks are left out.
    """

    def __init__(self) -> None:
        super().__init__(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._pending = bytearray()
        # Blanks that were left out since the last event. They count towards the size limit.
        self._omitted_bytes = 0

    def receive_data(self, data: bytes) -> None:
        """Add received bytes. Unlike in h11, no bytes do not mean the end of the input."""
        self._pending += data

    def next_event(self) -> h11.Event | type[h11.NEED_DATA] | type[h11.PAUSED]:
        """Return the next part of a request."""
        while (event := super().next_event()) is h11.NEED_DATA and self._pending:
            self._pass_piece()
        if event is not h11.NEED_DATA:
            self._omitted_bytes = 0
        return event

    def _pass_piece(self) -> None:
        held = self.trailing_data[0]
        room_bytes = HEAD_BYTES_MAX + 1 - len(held) - self._omitted_bytes
        if room_bytes <= 0:
            raise h11.RemoteProtocolError("the head is too long", error_status_hint=431)
        spaced = self._pending[:room_bytes].replace(b"\t", b" ")
        if spaced.startswith(b" ") and held[-len(_BLANKS) :].replace(b"\t", b" ") == _BLANKS:
            end = len(spaced) - len(spaced.lstrip(b" "))
            self._omitted_bytes += end
        else:
            start = spaced.find(_BLANKS)
            end = len(spaced) if start < 0 else start + len(_BLANKS)
            super().receive_data(bytes(self._pending[:end]))
        del self._pending[:end]
