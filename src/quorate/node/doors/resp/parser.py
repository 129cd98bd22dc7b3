"""Parses the input of one client: multibulk arrays and inline commands.

A request is a list of byte strings. An incomplete request is buffered. Invalid bytes set `error` to the message that
Redis uses, and the parser ignores all further input.

There are three readers. All give the same result for the same bytes, regardless of how the input is split into chunks:

1. *a chunk with exactly one request*: splits it at line breaks and compares each header with the actual length;
2. *a chunk with several complete requests*: uses hiredis, if the chunk claims no long array, and keeps the result if
   it encodes to the same bytes;
3. everything else: the exact reader below.

Deviations  1. The length limit of an inline command applies even if the line is already complete, so that the result
               does not depend on how the input is split.
            2. An invalid type byte is refused immediately, not when its line is complete.
            3. The total size of a request is limited too (`request_bytes_max`), not only the size of each argument.
Source      Redis 7.0, the protocol description and `processMultibulkBuffer`, `processInlineBuffer` (behaviour).
"""

import re
from collections.abc import Callable, Iterator
from typing import Any, Final

import hiredis

from quorate.base.common import limits as store_limits
from quorate.node.doors.resp.inline import split_inline

Request = list[bytes]

INLINE_BYTES_MAX: Final = 64 * 1024
UNAUTHENTICATED_BULK_BYTES_MAX: Final = 16 * 1024
UNAUTHENTICATED_COUNT_MAX: Final = 10

_STAR: Final = 42
_DOLLAR: Final = 36
# The shortest argument on the wire is "$0\r\n\r\n".
_PART_BYTES_MIN: Final = 6
# Reader 1 accepts requests up to this size; the table holds all headers it may need.
_SINGLE_BYTES_MAX: Final = 4096
_HEADERS: Final = [b"$%d" % length for length in range(_SINGLE_BYTES_MAX + 1)]
# Array header → number of pieces after splitting at line breaks, if no argument contains one.
_PIECE_COUNTS: Final = {b"*%d" % count: 2 * count + 2 for count in range(1, 64)}
# hiredis allocates the claimed length of each of a thousand arrays within each other, so it gets no long ones. It does
# not check the line break after an argument, so a header may begin anywhere. Arguments may match too; the exact reader
# then parses them, only slower.
_LONG_ARRAYS: Final = [
    (kind, re.compile(re.escape(kind) + rb"\d{4}").search) for kind in (b"*", b"~", b">", b"|", b"%")
]
_ARGUMENT_OVERHEAD_BYTES: Final = 50
_SLOW_ARGUMENT_COUNT: Final = 10_000
_FIRST_HEADER_BYTES_MAX: Final = 6
_pack: Final[Callable[[Any], bytes]] = hiredis.pack_command


def size_bytes(request: Request) -> int:
    """Return the approximate memory use of a request: n + 50 for an argument of n bytes."""
    return sum(map(len, request)) + _ARGUMENT_OVERHEAD_BYTES * len(request)


def parse_length(digits: bytes) -> int | None:
    """Parse a length like Redis: no `+`, no leading zeros, no spaces. Return None if it is invalid.

    Complexity: O(len(digits)).
    """
    body = digits[1:] if digits[:1] == b"-" else digits
    if not body.isdigit() or len(body) > 19 or (body[:1] == b"0" and digits != b"0"):
        return None
    return int(digits)


class RequestParser:
    """Parses the requests of one connection.

    Invariants: `error` is never reset; input is buffered only while a request is incomplete, at most
    `request_bytes_max` plus one received chunk.

    Args:
        bulk_bytes_max: maximum bytes of one argument, 4,096 or more.
        count_max: maximum number of arguments, 1,024 or more.
        request_bytes_max: maximum total bytes of the arguments of one request, at least `bulk_bytes_max`.
        native: whether hiredis may be used.
        allows_long: called when an argument above `OLD_ARGUMENT_BYTES_MAX` begins and when it is complete; returns
            whether the cluster accepts it. Also called for each chunk of a request with very many arguments, which
            keeps a node as busy.
    """

    __slots__ = (
        "_allows_long",
        "_argument_bytes",
        "_arguments",
        "_buffer",
        "_bulk_bytes_max",
        "_count_max",
        "_fast_bytes_max",
        "_missing_count",
        "_needed_bytes",
        "_offset",
        "_request_bytes_max",
        "error",
        "is_authenticated",
    )

    def __init__(
        self,
        *,
        bulk_bytes_max: int,
        count_max: int,
        request_bytes_max: int,
        native: bool = True,
        allows_long: Callable[[], bool] = lambda: True,
    ) -> None:
        assert bulk_bytes_max >= _SINGLE_BYTES_MAX, "reader 1 does not check this limit"
        assert count_max >= 1024, "reader 1 does not check this limit"
        assert request_bytes_max >= bulk_bytes_max, "a request can hold its longest argument"
        self._bulk_bytes_max = bulk_bytes_max
        self._allows_long = allows_long
        self._count_max = count_max
        self._request_bytes_max = request_bytes_max
        # Chunks up to this size cannot exceed a limit, whatever they contain.
        self._fast_bytes_max = (
            min(bulk_bytes_max, store_limits.OLD_ARGUMENT_BYTES_MAX, count_max * _PART_BYTES_MIN) if native else 0
        )
        # The message after "-ERR ", set by invalid input.
        self.error: str | None = None
        # Before authentication, limits are smaller and requests are parsed one at a time.
        self.is_authenticated = True
        # Bytes of an incomplete request; None if empty, so that idle connections use no memory.
        self._buffer: bytearray | None = None
        # Offset in the buffer where the exact reader continues.
        self._offset = 0
        # Buffer length needed before parsing can continue.
        self._needed_bytes = 0
        # The current array: number of missing arguments, arguments read so far, and their total bytes.
        self._missing_count = 0
        self._arguments: Request = []
        self._argument_bytes = 0

    @property
    def buffered_bytes(self) -> int:
        """The number of buffered bytes of an incomplete request."""
        return 0 if self._buffer is None else len(self._buffer) - self._offset

    @property
    def held_bytes(self) -> int:
        """The approximate memory use of an incomplete request."""
        parsed_bytes = self._argument_bytes + _ARGUMENT_OVERHEAD_BYTES * len(self._arguments)
        return self.buffered_bytes + (parsed_bytes if self._missing_count else 0)

    def close(self) -> None:
        """Release buffered input and ignore all further input."""
        self._refuse("closed")

    def feed(self, data: bytes) -> list[Request]:
        """Add received bytes; return the requests that are complete now, in order.

        Complexity: O(len(data)) over the life of a connection, regardless of the chunks.
        """
        requests = self.take_whole(data)
        if requests is None:
            self.append(data)
            requests = [request for request in self.requests() if request]
        return requests

    def append(self, data: bytes) -> None:
        """Add received bytes without parsing them yet."""
        if self.error is not None:
            return
        if self._buffer is None:
            self._buffer = bytearray(data)
        else:
            self._buffer += data

    def requests(self) -> Iterator[Request]:
        """Parse appended bytes, one request at a time, with the limits that apply at that moment.

        Also yields empty lines and arrays as empty lists, so that the caller can stop after any number of them.
        """
        while (request := self._next_request()) is not None:
            yield request

    def take_whole(self, data: bytes) -> list[Request] | None:
        """Return the requests of a chunk of complete requests, or None if the caller must use `append` instead."""
        if self._buffer is not None or self.error is not None or not self.is_authenticated:
            return None
        length = len(data)
        if length == 0:
            return []
        if length <= _SINGLE_BYTES_MAX:
            pieces = data.split(b"\r\n")
            if _PIECE_COUNTS.get(pieces[0]) == (count := len(pieces)) and not pieces[-1]:
                arguments = pieces[2::2]
                if count == 6 and pieces[1] == _HEADERS[len(pieces[2])] and pieces[3] == _HEADERS[len(pieces[4])]:
                    return [arguments]  # such as GET; the loop takes twice as long
                position = 1
                for argument in arguments:
                    if pieces[position] != _HEADERS[len(argument)]:
                        break
                    position += 2
                else:
                    return [arguments]
        if length > self._fast_bytes_max:
            return None
        if data[0] != _STAR or data[-2:] != b"\r\n" or data.find(b"\r", 2, _FIRST_HEADER_BYTES_MAX) < 0:
            return None
        for kind, search in _LONG_ARRAYS:
            if kind in data and search(data, 1):
                return None
        return self._feed_hiredis(data)

    @staticmethod
    def _feed_hiredis(data: bytes) -> list[Request] | None:
        # Use a new reader each time: a reader keeps an incomplete array, invisibly, and would return it to the next
        # client.
        reader = hiredis.Reader()
        requests: list[Request] = []
        get: Callable[[], Any] = reader.gets
        try:
            reader.feed(data)
            request = get()
            while request is not False:
                requests.append(request)
                request = get()
            # hiredis accepts every type of reply. Requests are right if they give the same bytes when they are encoded.
            is_exact = b"".join(map(_pack, map(tuple, requests))) == data
        except Exception:  # noqa: BLE001 - the exact reader produces the error message
            return None
        return requests if is_exact and all(requests) else None

    def _next_request(self) -> Request | None:
        """Return the next complete request, or None if more bytes are needed or the input is invalid."""
        buffer = self._buffer
        if buffer is None or self.error is not None or len(buffer) < self._needed_bytes:
            return None
        if self._missing_count == 0:
            if self._offset >= len(buffer):
                self._buffer = None
                self._offset = self._needed_bytes = 0
                return None
            if buffer[self._offset] != _STAR:
                return self._read_inline(buffer)
            if not self._read_array_header(buffer):
                return None
        if self._missing_count + len(self._arguments) > _SLOW_ARGUMENT_COUNT:
            self._allows_long()
        while self._missing_count > 0:
            if not self._read_part(buffer):
                return None
        request, self._arguments = self._arguments, []
        return request

    def _wait(self, buffer: bytearray, needed_bytes: int) -> None:
        """Record the buffer length needed to continue, and drop parsed bytes to bound the buffer."""
        if self._offset > 0:
            del buffer[: self._offset]
            needed_bytes -= self._offset
            self._offset = 0
        self._needed_bytes = needed_bytes

    def _refuse(self, sentence: str) -> None:
        self.error = "Protocol error: " + sentence
        self._buffer = None
        self._arguments = []
        self._offset = self._needed_bytes = self._missing_count = 0

    def _read_inline(self, buffer: bytearray) -> Request | None:
        """Return the words of a line (none for an empty line), or None if it is incomplete or invalid."""
        if buffer.startswith(b"\x16\x03\x01", self._offset):  # its client would wait for the rest of the handshake
            self._refuse("this port does not use TLS")
            return None
        end = buffer.find(b"\n", self._offset)
        if (len(buffer) if end < 0 else end) - self._offset > INLINE_BYTES_MAX:
            self._refuse("too big inline request")
            return None
        if end < 0:
            self._wait(buffer, len(buffer) + 1)
            return None
        line = bytes(buffer[self._offset : end]).removesuffix(b"\r")
        self._offset = end + 1
        words = split_inline(line)
        if words is None:
            self._refuse("unbalanced quotes in request")
        return words

    def _read_length(self, buffer: bytearray, too_big: str) -> int | bytes | None:
        """Return the number in the header at the offset, its text if it is not a number, None if incomplete."""
        end = buffer.find(b"\r", self._offset, self._offset + INLINE_BYTES_MAX)
        if end < 0 and len(buffer) - self._offset >= INLINE_BYTES_MAX:
            self._refuse(too_big)
            return None
        if end < 0 or end + 2 > len(buffer):
            self._wait(buffer, len(buffer) + 1)
            return None
        digits = bytes(buffer[self._offset + 1 : end])
        self._offset = end + 2
        length = parse_length(digits)
        return digits if length is None else length

    def _read_array_header(self, buffer: bytearray) -> bool:
        count = self._read_length(buffer, "too big mbulk count string")
        if count is None:
            return False
        if isinstance(count, bytes) or count > self._count_max:
            self._refuse("invalid multibulk length")
            return False
        if count > UNAUTHENTICATED_COUNT_MAX and not self.is_authenticated:
            self._refuse("unauthenticated multibulk length")
            return False
        # Zero and negative counts are skipped without a reply, as in Redis.
        self._missing_count = max(0, count)
        self._argument_bytes = 0
        return True

    def _read_part(self, buffer: bytearray) -> bool:
        offset = self._offset
        if offset >= len(buffer):
            self._wait(buffer, len(buffer) + 1)
            return False
        if buffer[offset] != _DOLLAR:
            self._refuse(f"expected '$', got '{chr(buffer[offset]) if 32 <= buffer[offset] < 127 else '?'}'")
            return False
        length = self._read_length(buffer, "too big bulk count string")
        if length is None:
            return False
        if (
            isinstance(length, bytes)
            or not 0 <= length <= self._bulk_bytes_max
            or (length > store_limits.OLD_ARGUMENT_BYTES_MAX and not self._allows_long())
        ):
            self._refuse("invalid bulk length")
            return False
        if length > UNAUTHENTICATED_BULK_BYTES_MAX and not self.is_authenticated:
            self._refuse("unauthenticated bulk length")
            return False
        if self._argument_bytes + length > self._request_bytes_max:
            self._refuse("too big request")
            return False
        start = self._offset
        end = start + length
        if end + 2 > len(buffer):
            # The header is parsed again when the argument is complete, which saves storing the length.
            self._offset = offset
            self._wait(buffer, end + 2)
            return False
        self._arguments.append(bytes(buffer[start:end] if length < INLINE_BYTES_MAX else memoryview(buffer)[start:end]))
        self._argument_bytes += length
        self._missing_count -= 1
        # The two bytes after an argument are skipped without a check, as in Redis.
        self._offset = end + 2
        return True
