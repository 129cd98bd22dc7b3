"""The server side of gRPC: HTTP/2 frames, flow control, and length-prefixed messages.

Source: RFC 9113; "gRPC over HTTP2". Deviations: every protocol error ends the connection; header names are not
validated, because they are never passed on; priorities and `grpc-timeout` are ignored (clients cancel by themselves).
"""

import asyncio
import struct
from typing import Any, Final
from urllib.parse import quote

import hpack

from quorate.node.doors.etcd.call import BATCH_COUNT_MAX, HEAD_BYTES_MAX, REQUEST_BYTES_MAX, Call, Carrier, too_large
from quorate.node.doors.etcd.codec import Decoder, to_protobuf
from quorate.node.doors.etcd.headers import HeaderDecoder
from quorate.node.store import etcd

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM, ACK, END_HEADERS, PADDED, HAS_PRIORITY = 1, 1, 4, 8, 32
PROTOCOL_ERROR, FLOW_ERROR, SIZE_ERROR, REFUSED, COMPRESSION_ERROR, CALM_DOWN, NEEDS_HTTP_1 = 1, 3, 6, 7, 9, 11, 13

STREAM_COUNT_MAX: Final = 1_000
_CREDIT: Final = 3 * STREAM_COUNT_MAX
"""Frames per second that need not lead to a response. Each frame of a response allows a few more."""
_FRAME_CREDIT: Final = 4
_TURN_FRAME_COUNT: Final = 512
_REPEATED_COUNT_MAX: Final = 4
_FRAME_BYTES: Final = 16_384
_WINDOW_BYTES: Final = 4 << 20
_FIRST_WINDOW_BYTES, _WINDOW_BYTES_MAX = 65_535, (1 << 31) - 1
_SIZES: Final = {PRIORITY: 5, RESET: 4, PING: 8, WINDOW_UPDATE: 4}
_HEAD: Final = struct.Struct(">IBI")
_NAMES: Final = {f"/{one.full_service}/{name}".encode(): name for name, one in etcd.METHODS.items() if one.path}


def frame(kind: int, flags: int, stream: int, payload: bytes | bytearray = b"") -> bytes:
    """Return a frame."""
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def header_block(headers: dict[str, str]) -> bytes:
    """Encode headers without the dynamic table, so that the result is valid on every connection."""
    return hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*pair) for pair in headers.items()], huffman=False)


# It first sets the size of the dynamic table to 0, which satisfies every limit that a client may announce.
_RESPONSE: Final = b"\x20" + header_block({":status": "200", "content-type": "application/grpc"})
_SUCCESS: Final = header_block({"grpc-status": "0"})
# A frame with `_RESPONSE`, and the start of a DATA frame up to its message; a frame with `_SUCCESS`.
_OPENING: Final = struct.Struct(f">IBI{len(_RESPONSE)}sIBIxI")
_CLOSING: Final = struct.Struct(f">IBI{len(_SUCCESS)}s")
_OPENING_WORD, _CLOSING_WORD = len(_RESPONSE) << 8 | HEADERS, len(_SUCCESS) << 8 | HEADERS


class _Violation(Exception):
    """The client broke a rule. The arguments are the error code and the reason."""


class _Stream(Call):
    # What it may still send, in addition to the initial window of the session.
    window_bytes = 0
    # Received and consumed, but not yet returned to the client's window.
    consumed_bytes = 0
    _trailers: bytes | None = None
    _has_begun = False

    def __init__(self, session: "GRPCSession", number: int, name: str, headers: dict[bytes, bytes]) -> None:
        Call.__init__(self, session.connection, name, headers)
        self._session, self._number = session, number
        self._output = bytearray()

    @property
    def held_bytes(self) -> int:
        return super().held_bytes + len(self._output)

    @property
    def is_writable(self) -> bool:
        return not self._output and super().is_writable

    def _ready_bytes(self) -> int:
        end = 0
        for _ in range(BATCH_COUNT_MAX):
            size_bytes = int.from_bytes(self.input[end + 1 : end + 5])
            if size_bytes > REQUEST_BYTES_MAX:
                raise too_large()
            if end + 5 + size_bytes > len(self.input):
                break
            end += 5 + size_bytes
        return end

    def _decode(self, shape: type, data: bytes) -> list[Any]:
        self.consumed_bytes += len(data)
        if self.consumed_bytes > _WINDOW_BYTES // 4 and not (self.is_complete or self.is_closed):
            self._write(WINDOW_UPDATE, 0, self.consumed_bytes.to_bytes(4))
            self.consumed_bytes = 0
        requests, decoder, end = [], Decoder(), 0
        while end < len(data):
            if data[end]:
                raise etcd.EtcdError(etcd.Code.UNIMPLEMENTED, "compressed requests are not supported")
            start, end = end + 5, end + 5 + int.from_bytes(data[end + 1 : end + 5])
            requests.append(decoder.protobuf(shape, data[start:end]))
        return requests

    def peek(self) -> Any:
        data = self.input
        size_bytes = int.from_bytes(data[:5])  # with the flag of compression, so that such a size never fits
        is_whole = self.is_complete and size_bytes == len(data) - 5 and size_bytes <= _FRAME_BYTES
        if is_whole and not self.is_closed and self.connection.server.try_pace(size_bytes + 5):
            try:
                return Decoder().protobuf(etcd.METHODS[self.name].request, bytes(data[5:]))
            except ValueError, IndexError, RecursionError:
                pass
        return None

    def _write(self, kind: int, flags: int, payload: bytes | bytearray) -> None:
        self._session.credit += _FRAME_CREDIT
        self.connection.write(frame(kind, flags, self._number, payload))

    def send(self, response: Any) -> None:
        if not self.is_closed:
            self._send(to_protobuf(response))

    def _send(self, data: bytes) -> None:
        if not self._has_begun:
            self._has_begun = True
            self._write(HEADERS, END_HEADERS, _RESPONSE)
        self._output += len(data).to_bytes(5) + data
        self.connection.server.note_bytes(len(data))
        self.drain()

    def respond(self, response: Any) -> None:
        if self.is_closed:
            return
        session, number, data = self._session, self._number, to_protobuf(response)
        size_bytes = len(data) + 5
        room_bytes = min(_FRAME_BYTES, session.window_bytes, session.initial_bytes + self.window_bytes)
        if size_bytes > room_bytes or self._has_begun or not self.is_complete:
            self._send(data)
            self.finish(None)
            return
        # The same three frames at once.
        self.is_closed = True
        session.window_bytes -= size_bytes
        session.credit += 3 * _FRAME_CREDIT
        del session.calls[number]
        self.connection.write(
            _OPENING.pack(_OPENING_WORD, END_HEADERS, number, _RESPONSE, size_bytes << 8, 0, number, len(data))
            + data
            + _CLOSING.pack(_CLOSING_WORD, END_HEADERS | END_STREAM, number, _SUCCESS)
        )

    def finish(self, error: etcd.EtcdError | None) -> None:
        if not self.is_closed:
            self.close()
            status = error and {"grpc-status": str(error.code), "grpc-message": quote(error.message, safe=" :,;/")}
            self._trailers = (b"" if self._has_begun else _RESPONSE) + (header_block(status) if status else _SUCCESS)
            self.drain()

    def drain(self) -> None:
        """Send what the windows allow."""
        session, output = self._session, self._output
        while output:
            size_bytes = min(len(output), _FRAME_BYTES, session.window_bytes, session.initial_bytes + self.window_bytes)
            if size_bytes <= 0:
                return
            self.window_bytes -= size_bytes
            session.window_bytes -= size_bytes
            self._write(DATA, 0, output[:size_bytes])
            del output[:size_bytes]
        if self._trailers is not None:
            self._write(HEADERS, END_HEADERS | END_STREAM, self._trailers)
            if not self.is_complete:
                self._write(RESET, 0, bytes(4))
            del session.calls[self._number]


class GRPCSession:
    """One HTTP/2 connection, after its preface."""

    def __init__(self, connection: Carrier) -> None:
        self.connection = connection
        self.calls: dict[int, _Stream] = {}
        self.credit = _CREDIT
        # What the connection may still send / the initial window of each stream.
        self.window_bytes = self.initial_bytes = _FIRST_WINDOW_BYTES
        self._has_new_window = False
        self._call_count_max = STREAM_COUNT_MAX
        # Received bytes, and the position of the first frame in them that has not been handled.
        self._input, self._offset = b"", 0
        # The streams that `feed` has opened so far. They begin at its end, when most have their request.
        self._opened: list[_Stream] = []
        self._consumed_bytes = self._last_stream = 0
        # Stream, flags and bytes of a header block that continues in the next frame.
        self._block: tuple[int, int, bytes] | None = None
        self._decoder = HeaderDecoder()
        # The name and headers of some blocks that arrived since the decoder's table last changed.
        self._repeated: dict[bytes, tuple[str, dict[bytes, bytes]]] = {}
        settings = struct.pack(">HIHIHI", 3, STREAM_COUNT_MAX, 4, _WINDOW_BYTES, 6, HEAD_BYTES_MAX)
        connection.write(frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, _WINDOW_BYTES.to_bytes(4)))

    def renew_credit(self) -> None:
        """Allow the frames of another second."""
        self.credit = _CREDIT

    def go_away(self, code: int = 0, reason: str = "") -> None:
        """Refuse further calls, and tell the client that it may repeat them elsewhere."""
        self._call_count_max = 0
        self.connection.write(frame(GOAWAY, 0, 0, struct.pack(">II", self._last_stream, code) + reason.encode()))

    def feed(self, data: bytes) -> None:
        """Handle received bytes. After many frames, continue in the next turn of the event loop."""
        if data:
            self._input, self._offset = self._input[self._offset :] + data, 0
        try:
            has_more = self._read_frames()
        except _Violation as cause:
            self.go_away(*cause.args)
            self.connection.close()
            return
        if self._opened:
            opened, self._opened = self._opened, []
            self.connection.begin(opened)
        self.connection.hold_input(is_held=has_more)
        if has_more:
            asyncio.get_running_loop().call_soon(self.connection.data_received, b"")
        if self._has_new_window:
            self._has_new_window = False
            for stream in [stream for stream in self.calls.values() if stream._output]:
                stream.drain()
                stream.on_writable()

    def _read_frames(self) -> bool:
        data, offset, work_count = self._input, self._offset, 0
        while (start := offset + 9) <= len(data) and work_count < _TURN_FRAME_COUNT:
            word, flags, number = _HEAD.unpack_from(data, offset)
            size_bytes, kind, number = word >> 8, word & 255, number & _WINDOW_BYTES_MAX
            if size_bytes > _FRAME_BYTES or (kind in _SIZES and size_bytes != _SIZES[kind]):
                raise _Violation(SIZE_ERROR, "a frame has the wrong size")
            if start + size_bytes > len(data):
                break
            offset = start + size_bytes
            work_count += 1 if kind == DATA else 1 + size_bytes // 16
            if kind != DATA or not size_bytes:
                self.credit -= 1
                if self.credit < 0:
                    raise _Violation(CALM_DOWN, "too many frames that lead to no response")
            if self._block is None and kind == DATA and number in self.calls:
                self._on_data(self.calls[number], flags, data[start:offset])
            elif self._block is None and kind == HEADERS and flags == END_HEADERS:
                self._on_headers(number, flags, data[start:offset])
            else:
                self._on_frame(kind, flags, number, data[start:offset])
        has_more = work_count >= _TURN_FRAME_COUNT
        self._input, self._offset = (data, offset) if has_more else (data[offset:], 0)
        return has_more

    def _on_frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if self._block is not None and kind == CONTINUATION and number == self._block[0]:
            self._on_headers(number, self._block[1] | flags & END_HEADERS, self._block[2] + payload)
        elif self._block is not None or kind in (CONTINUATION, PUSH) or (number and kind in (SETTINGS, PING)):
            raise _Violation(PROTOCOL_ERROR, "unexpected frame")
        elif kind == HEADERS:
            self._on_headers(number, flags, _unpadded(flags, payload)[5 if flags & HAS_PRIORITY else 0 :])
        elif kind in (DATA, RESET) and not 0 < number <= self._last_stream:
            raise _Violation(PROTOCOL_ERROR, "the stream was never opened")
        elif kind == DATA:
            self._on_data(None, flags, payload)
        elif kind == RESET and number in self.calls:
            self.calls.pop(number).close()
        elif kind == WINDOW_UPDATE and (owner := self.calls.get(number) if number else self):
            owner.window_bytes += int.from_bytes(payload) & _WINDOW_BYTES_MAX
            self._has_new_window = True
            if owner.window_bytes > _WINDOW_BYTES_MAX:
                raise _Violation(FLOW_ERROR, "a window is too large")
        elif kind == SETTINGS and not flags & ACK:
            if len(payload) % 6:
                raise _Violation(SIZE_ERROR, "a setting is incomplete")
            self.initial_bytes = dict(struct.iter_unpack(">HI", payload)).get(4, self.initial_bytes)
            self._has_new_window = True
            self.connection.write(frame(SETTINGS, ACK, 0))
        elif kind == PING and not flags & ACK:
            self.connection.write(frame(PING, ACK, 0, payload))

    def _on_headers(self, number: int, flags: int, block: bytes) -> None:
        if len(block) > HEAD_BYTES_MAX:
            raise _Violation(CALM_DOWN, f"the headers exceed {HEAD_BYTES_MAX} bytes")
        if number % 2 == 0 or number <= self._last_stream:
            raise _Violation(PROTOCOL_ERROR, "headers must open a new stream")
        self._block = None if flags & END_HEADERS else (number, flags, block)
        if self._block is None:
            (name, headers), self._last_stream = self._repeated.get(block) or self._decode(block), number
            # A call that was reset counts as long as it runs: otherwise resets would lift the limit.
            running_count = len(self.connection.running) + len(self._opened)
            if len(self.calls) >= self._call_count_max or running_count >= 2 * STREAM_COUNT_MAX:
                self.connection.write(frame(RESET, 0, number, REFUSED.to_bytes(4)))
                return
            stream = self.calls[number] = _Stream(self, number, name, headers)
            stream.is_complete = flags & END_STREAM != 0
            self._opened.append(stream)

    def _decode(self, block: bytes) -> tuple[str, dict[bytes, bytes]]:
        try:
            headers, is_repeatable = self._decoder.decode(block)
        except ValueError as cause:
            raise _Violation(COMPRESSION_ERROR, "the headers are damaged or too large") from cause
        path = headers.get(b":path", b"")
        if path.startswith((b"/health", b"/version", b"/v3/")):
            # An error of gRPC has the status 200, which other clients would take for success.
            raise _Violation(NEEDS_HTTP_1, "the JSON gateway needs HTTP/1.1")
        found = _NAMES.get(path) or "/" + path[1:100].decode("latin-1"), headers
        if not is_repeatable or len(self._repeated) >= _REPEATED_COUNT_MAX:
            self._repeated.clear()
        if is_repeatable:
            self._repeated[block] = found
        return found

    def _on_data(self, stream: _Stream | None, flags: int, payload: bytes) -> None:
        self._consumed_bytes += len(payload)
        if self._consumed_bytes > _WINDOW_BYTES // 4:
            self.connection.write(frame(WINDOW_UPDATE, 0, 0, self._consumed_bytes.to_bytes(4)))
            self._consumed_bytes = 0
        if stream is not None:
            data = _unpadded(flags, payload) if flags & PADDED else payload
            if stream.is_complete or len(stream.input) + len(data) > _WINDOW_BYTES:
                raise _Violation(FLOW_ERROR, "data after the end of the stream or of its window")
            stream.input += data
            stream.consumed_bytes += len(payload) - len(data)
            stream.is_complete = flags & END_STREAM != 0
            stream.wake()


def _unpadded(flags: int, payload: bytes) -> bytes:
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise _Violation(PROTOCOL_ERROR, "the padding is longer than its frame")
    return payload[1 : len(payload) - payload[0]]
