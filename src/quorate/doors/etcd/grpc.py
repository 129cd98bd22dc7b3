"""The server side of gRPC: HTTP/2 frames, flow control, and length-prefixed messages.

Source: RFC 9113; "gRPC over HTTP2". Deviations: every protocol error ends the connection; header names are not
validated, because they are never passed on; priorities and `grpc-timeout` are ignored (clients cancel by themselves).
"""

import asyncio
import struct
from typing import Any, Final, cast
from urllib.parse import quote

import hpack

from quorate.doors.etcd.call import BATCH_COUNT_MAX, HEAD_BYTES_MAX, REQUEST_BYTES_MAX, Call, Carrier, too_large
from quorate.doors.etcd.codec import Decoder, to_protobuf
from quorate.store import etcd

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM, ACK, END_HEADERS, PADDED, HAS_PRIORITY = 1, 1, 4, 8, 32
PROTOCOL_ERROR, FLOW_ERROR, SIZE_ERROR, REFUSED, COMPRESSION_ERROR, CALM_DOWN, NEEDS_HTTP_1 = 1, 3, 6, 7, 9, 11, 13

STREAM_COUNT_MAX: Final = 1_000
_CREDIT: Final = 3 * STREAM_COUNT_MAX
"""Frames per second that need not lead to a response. Each frame of a response allows a few more."""
_TURN_FRAME_COUNT: Final = 512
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


class _Violation(Exception):
    """The client broke a rule. The arguments are the error code and the reason."""


class _Stream(Call):
    def __init__(self, session: "GRPCSession", number: int, headers: dict[bytes, bytes]) -> None:
        path = headers.get(b":path", b"")
        super().__init__(session.connection, _NAMES.get(path) or "/" + path[1:100].decode("latin-1"), headers)
        self._session, self._number = session, number
        # What it may still send, in addition to the initial window of the session.
        self.window_bytes = 0
        self._output = bytearray()
        self._trailers: bytes | None = None
        self._has_begun = False
        # Received and consumed, but not yet returned to the client's window.
        self.consumed_bytes = 0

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

    def _write(self, kind: int, flags: int, payload: bytes | bytearray) -> None:
        self._session.credit += 4
        self.connection.write(frame(kind, flags, self._number, payload))

    def send(self, response: Any) -> None:
        if not self.is_closed:
            if not self._has_begun:
                self._has_begun = True
                self._write(HEADERS, END_HEADERS, _RESPONSE)
            data = to_protobuf(response)
            self._output += len(data).to_bytes(5) + data
            self.connection.server.note_bytes(len(data))
            self.drain()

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
        self._input = bytearray()
        self._consumed_bytes = self._last_stream = 0
        # Stream, flags and bytes of a header block that continues in the next frame.
        self._block: tuple[int, int, bytes] | None = None
        self._decoder = hpack.Decoder(max_header_list_size=HEAD_BYTES_MAX)
        # The last header block and its content, if it did not change the decoder's table.
        self._repeated: dict[bytes, dict[bytes, bytes]] = {}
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
        self._input += data
        try:
            has_more = self._read_frames()
        except _Violation as cause:
            self.go_away(*cause.args)
            self.connection.close()
            return
        self.connection.hold_input(is_held=has_more)
        if has_more:
            asyncio.get_running_loop().call_soon(self.connection.data_received, b"")
        if self._has_new_window:
            self._has_new_window = False
            for stream in [stream for stream in self.calls.values() if stream._output]:
                stream.drain()
                stream.on_writable()

    def _read_frames(self) -> bool:
        data, work_count = self._input, 0
        while len(data) >= _HEAD.size and work_count < _TURN_FRAME_COUNT:
            word, flags, number = _HEAD.unpack_from(data)
            size_bytes, kind = divmod(word, 256)
            if size_bytes > _FRAME_BYTES or size_bytes != _SIZES.get(kind, size_bytes):
                raise _Violation(SIZE_ERROR, "a frame has the wrong size")
            if len(data) < _HEAD.size + size_bytes:
                break
            payload = bytes(data[_HEAD.size : _HEAD.size + size_bytes])
            del data[: _HEAD.size + size_bytes]
            work_count += 1 if kind == DATA else 1 + size_bytes // 16
            if kind != DATA or not payload:
                self.credit -= 1
                if self.credit < 0:
                    raise _Violation(CALM_DOWN, "too many frames that lead to no response")
            self._on_frame(kind, flags, number & _WINDOW_BYTES_MAX, payload)
        return work_count >= _TURN_FRAME_COUNT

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
            self._on_data(self.calls.get(number), flags, payload)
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
            headers, self._last_stream = self._repeated.get(block) or self._decode(block), number
            if headers.get(b":path", b"").startswith((b"/health", b"/version", b"/v3/")):
                # An error of gRPC has the status 200, which other clients would take for success.
                raise _Violation(NEEDS_HTTP_1, "the JSON gateway needs HTTP/1.1")
            # A call that was reset counts as long as it runs: otherwise resets would lift the limit.
            if len(self.calls) >= self._call_count_max or len(self.connection.running) >= 2 * STREAM_COUNT_MAX:
                self.connection.write(frame(RESET, 0, number, REFUSED.to_bytes(4)))
                return
            stream = self.calls[number] = _Stream(self, number, headers)
            stream.is_complete = bool(flags & END_STREAM)
            self.connection.begin(stream)

    def _decode(self, block: bytes) -> dict[bytes, bytes]:
        try:
            headers = dict(cast("list[tuple[bytes, bytes]]", self._decoder.decode(block, raw=True)))
        except (hpack.HPACKError, ValueError, IndexError) as cause:
            raise _Violation(COMPRESSION_ERROR, "the headers are damaged or too large") from cause
        self._repeated = {block: headers} if min(block, default=0) >= 128 else {}  # only references to the table
        return headers

    def _on_data(self, stream: _Stream | None, flags: int, payload: bytes) -> None:
        self._consumed_bytes += len(payload)
        if self._consumed_bytes > _WINDOW_BYTES // 4:
            self.connection.write(frame(WINDOW_UPDATE, 0, 0, self._consumed_bytes.to_bytes(4)))
            self._consumed_bytes = 0
        if stream is not None:
            data = _unpadded(flags, payload)
            if stream.is_complete or len(stream.input) + len(data) > _WINDOW_BYTES:
                raise _Violation(FLOW_ERROR, "data after the end of the stream or of its window")
            stream.input += data
            stream.consumed_bytes += len(payload) - len(data)
            stream.is_complete = bool(flags & END_STREAM)
            stream.wake()


def _unpadded(flags: int, payload: bytes) -> bytes:
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise _Violation(PROTOCOL_ERROR, "the padding is longer than its frame")
    return payload[1 : len(payload) - payload[0]]
