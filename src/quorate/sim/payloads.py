"""Describes packets for a diagram: HTTP/1, WebSocket, HTTP/2 with gRPC, RESP, and anything else as printable text.

Source: RFC 9112, RFC 6455 §5.2, RFC 7692 §7.2.2, RFC 9113 §4.1; the wire formats of gRPC and Protocol Buffers.
"""

import re
import zlib
from collections.abc import Callable
from contextlib import suppress
from io import BytesIO
from typing import Any, Final

TEXT_BYTES_MAX: Final = 400
# A stream with a larger message is no longer decoded.
MESSAGE_BYTES_MAX: Final = 1 << 20

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_SETTINGS: Final = re.compile(rb"\0\0.\x04\0{5}", re.DOTALL)
_HTTP: Final = re.compile(rb"([A-Z]+ \S+) HTTP/1\.[01]\r\n|HTTP/1\.[01] (\d{3}[^\r]*)\r\n")
_RESP: Final = re.compile(rb"([*$:%~>]-?\d+|[+-][A-Z][^\r]*|_)\r\n")
_TLS: Final = re.compile(rb"[\x14-\x17]\x03[\x01-\x04]")
_OPCODES: Final = {0: "continuation", 1: "text", 2: "binary", 8: "close", 9: "ping", 10: "pong"}
_FRAMES: Final = {3: "RST_STREAM", 4: "SETTINGS", 6: "PING", 7: "GOAWAY", 8: "WINDOW_UPDATE"}


class Decoder:
    """Describes the packets of one direction of a connection, which must be given in order."""

    def __init__(self, read: Callable[[BytesIO], str] | None = None) -> None:
        # Reads one message; raises EOFError, without a change of state, if the message is incomplete.
        self._read: Callable[[BytesIO], str] = read or self._read_any
        self._pending = b""
        self._inflater: Any = None
        self._header_table: Any = None
        self._header_block = b""
        self._is_grpc = False

    def describe(self, payload: bytes) -> str:
        """Return the messages that a packet completes, as one line; "…" for other parts. Never raises."""
        if not payload:
            return "FIN"
        data, self._pending = self._pending + payload, b""
        reader = BytesIO(data)
        texts = []
        while (start := reader.tell()) < len(data):
            try:
                texts.append(self._read(reader))
            except Exception as error:  # noqa: BLE001  programs may send any bytes, and the report must still appear
                if isinstance(error, EOFError) and len(data) - start < MESSAGE_BYTES_MAX:
                    self._pending = data[start:]
                else:
                    self._read = _read_rest
                # A part of a binary message is not readable. The packet that completes it shows the whole message.
                is_binary_part = self._pending and self._read != self._read_any
                texts.append("…" if is_binary_part else printable(data[max(start, len(data) - len(payload)) :]))
                break
        return "; ".join(filter(None, texts))[:TEXT_BYTES_MAX] or "…"

    def _read_any(self, reader: BytesIO) -> str:
        data, start = reader.getvalue(), reader.tell()
        if data.startswith(_PREFACE, start) or _SETTINGS.match(data, start):
            reader.seek(start + len(_PREFACE) * data.startswith(_PREFACE, start))
            self._read = self._read_http2
            return "HTTP/2"
        if first := _HTTP.match(data, start):
            headers = list(iter(lambda: _line(reader).lower(), b""))
            if b"upgrade: websocket" in headers:
                self._read = self._read_websocket
                return f"{printable(first[1] or first[2])} (WebSocket)"
            return f"{printable(first[1] or first[2])} {_read_rest(reader)}".rstrip()
        if _TLS.match(data, start):
            return f"TLS, {len(reader.read())} bytes"
        return _read_resp(reader) if _RESP.match(data, start) else _read_rest(reader)

    def _read_websocket(self, reader: BytesIO) -> str:
        first, second = _take(reader, 2)
        length = second & 127
        if length >= 126:
            length = int.from_bytes(_take(reader, 2 if length == 126 else 8))
        mask = _take(reader, 4) if second & 128 else bytes(4)
        body = bytes(byte ^ mask[place % 4] for place, byte in enumerate(_take(reader, length)))
        opcode = _OPCODES[first & 15]
        if first & 64 or (opcode == "continuation" and self._inflater):
            self._inflater = self._inflater or zlib.decompressobj(-15)
            body = self._inflater.decompress(body + (b"\0\0\xff\xff" if first & 128 else b""), MESSAGE_BYTES_MAX)
        if opcode == "close" and body:
            body = b"%d %b" % (int.from_bytes(body[:2]), body[2:])
        return f"WebSocket {opcode} {printable(body)}".rstrip()

    def _read_http2(self, reader: BytesIO) -> str:
        head = _take(reader, 9)
        body, kind, flags = _take(reader, int.from_bytes(head[:3])), head[3], head[4]
        if kind not in {0, 1, 9}:  # DATA, HEADERS, CONTINUATION
            return _FRAMES.get(kind, f"frame of type {kind}")
        if flags & 8:  # PADDED
            body = body[1 : len(body) - body[0]]
        if kind:
            self._header_block += body[5:] if flags & 32 else body  # PRIORITY
            text = self._headers() if flags & 4 else "headers"  # END_HEADERS
        elif self._is_grpc and body[:1] == b"\0":
            text = _protobuf(body[5:])
        else:
            text = printable(body) or "end"
        return f"{'gRPC' if self._is_grpc else 'stream'} #{int.from_bytes(head[5:])} {text}"

    def _headers(self) -> str:
        import hpack  # Python programs that speak HTTP/2 depend on it

        self._header_table = self._header_table or hpack.Decoder()
        headers, self._header_block = dict(self._header_table.decode(self._header_block)), b""
        self._is_grpc |= headers.get("content-type", "").startswith("application/grpc")
        words = [headers[name] for name in (":method", ":path", ":status") if name in headers]
        words += [f"{name}={headers[name]}" for name in ("grpc-status", "grpc-message") if name in headers]
        return " ".join(words)


def printable(data: bytes) -> str:
    """Return the beginning of some bytes as one line."""
    text = data[:TEXT_BYTES_MAX].decode(errors="surrogateescape").replace("\r\n", " ").rstrip("\n ")
    return "".join(letter if letter.isprintable() else "·" for letter in text)


def _read_rest(reader: BytesIO) -> str:
    return printable(reader.read())


def _take(reader: BytesIO, byte_count: int) -> bytes:
    data = reader.read(byte_count)
    if len(data) < byte_count:
        raise EOFError
    return data


def _line(reader: BytesIO) -> bytes:
    line = reader.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    return line.rstrip(b"\r\n")


def _read_resp(reader: BytesIO, *, is_nested: bool = False) -> str:
    line = _line(reader)
    kind, rest = line[:1], line[1:]
    if line in {b"_", b"$-1", b"*-1"}:
        return "(nil)"
    if kind in b"$=!":
        return printable(_take(reader, int(rest) + 2)[:-2]) or '""'
    if kind in b"*~>%":
        items = " ".join(_read_resp(reader, is_nested=True) for _ in range(int(rest) * (2 if kind == b"%" else 1)))
        return f"[{items}]" if is_nested or not items else items
    return ("(error) " if kind == b"-" else "") + printable(rest)


def _protobuf(data: bytes) -> str:
    """Return the fields of a message by number, or its bytes if another codec made it."""
    reader, fields = BytesIO(data), []
    with suppress(EOFError, KeyError, OverflowError):
        while reader.tell() < len(data):
            number, wire_type = divmod(_varint(reader), 8)
            if wire_type == 0:
                fields.append(f"{number}: {_varint(reader)}")
            elif wire_type == 2:
                fields.append(f'{number}: "{printable(_take(reader, _varint(reader)))}"')
            else:
                fields.append(f"{number}: 0x{_take(reader, {1: 8, 5: 4}[wire_type])[::-1].hex()}")
        return f"{{{', '.join(fields)}}}"
    return printable(data)


def _varint(reader: BytesIO) -> int:
    value = 0
    for shift in range(0, 70, 7):
        (byte,) = _take(reader, 1)
        value |= (byte & 127) << shift
        if byte < 128:
            return value
    raise OverflowError
