"""Follows the boundaries of the messages in one direction of a session. It does no I/O."""

import struct
from typing import Final

_HEADER: Final = struct.Struct("!BI")
HEAD_BYTES_MAX: Final = 128
"""This much of a message holds a health check, or the name of an application."""


class Frames:
    """It keeps no more than the head of one message, however long that message is.

    Args:
        kinds: the types of the messages whose heads `feed` returns.
    """

    def __init__(self, kinds: bytes) -> None:
        self._kinds = frozenset(kinds)
        # The beginning of a head that is not complete yet, or the length of the rest of a message.
        self._partial = b""
        self._rest_bytes = 0

    @property
    def is_between_messages(self) -> bool:
        """Whether the last message is complete."""
        return not self._partial and not self._rest_bytes

    def feed(self, data: bytes) -> list[bytes]:
        """Handle the next bytes. Return the heads that they complete, each with its type and length."""
        if self._partial:
            data = self._partial + data
        offset, end = self._rest_bytes, len(data)
        # Each row of each result passes this loop.
        heads, kinds, unpack, last_header = [], self._kinds, _HEADER.unpack_from, end - _HEADER.size
        while offset <= last_header:
            kind, size_bytes = unpack(data, offset)
            if kind in kinds:
                head_end = offset + min(1 + size_bytes, HEAD_BYTES_MAX)
                if head_end > end:
                    break
                heads.append(data[offset:head_end])
            offset += 1 + size_bytes
        self._partial, self._rest_bytes = data[offset:], max(0, offset - end)
        return heads
