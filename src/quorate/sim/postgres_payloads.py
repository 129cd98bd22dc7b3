"""Describes the packets of PostgreSQL's protocol for a diagram.

Source: PostgreSQL documentation, "Message Formats".
"""

from io import BytesIO
from typing import Any, Final

from quorate.sim.payloads import Decoder, _take, printable

PORT: Final = 5432
_OF_CLIENT: Final = {b"X": "terminate", b"d": "copy data", b"c": "copy done", b"f": "copy failed"}
_OF_SERVER: Final = {b"R": "logged in", b"1": "prepared", b"G": "ready to copy", b"d": "copy data", b"s": "row limit"}


def decoder_for(stream: Any) -> Decoder:
    """Return the decoder for one direction of a connection, given as (source, target), or for a datagram (None)."""
    match stream:
        case (_, (_, port)) if port == PORT:
            return Decoder(_Client().read)
        case ((_, port), _) if port == PORT:
            return Decoder(_read_server)
    return Decoder()


class _Client:
    def __init__(self) -> None:
        self._statements: dict[bytes, bytes] = {}

    def read(self, reader: BytesIO) -> str:
        kind = _take(reader, 1)
        if kind == b"\0":
            # The first messages have no type, and this was the first byte of their length.
            code = _take(reader, int.from_bytes(_take(reader, 3)) - 4)[:4]
            return {b"\x04\xd2\x16\x2e": "cancel", b"\x04\xd2\x16\x2f": "TLS?"}.get(code, "login")
        body = _body(reader)
        if kind == b"Q":
            return _sql(body[:-1])
        if kind == b"P":
            name, self._statements[name], _ = body.split(b"\0", 2)
            return f"prepare {_sql(self._statements[name])}"
        if kind == b"B":
            _, name, rest = body.split(b"\0", 2)
            values = _values(rest[2 + 2 * int.from_bytes(rest[:2]) :])
            return _sql(self._statements.get(name, name)) + (f" with {values}" if values != "()" else "")
        return _OF_CLIENT.get(kind, "")


def _read_server(reader: BytesIO) -> str:
    if reader.getvalue() == b"N":
        reader.read()
        return "no TLS"
    kind, body = _take(reader, 1), _body(reader)
    if kind == b"D":
        return _values(body)
    if kind == b"C":
        return printable(body[:-1])
    if kind in b"EN":
        fields = {field[:1]: field[1:] for field in body.split(b"\0")}
        return printable(b"%b %b %b" % (fields[b"S"], fields[b"C"], fields[b"M"]))
    if kind == b"A":
        return "notification " + printable(body[4:].replace(b"\0", b" "))
    return "ready" if kind == b"Z" and reader.tell() == 6 else _OF_SERVER.get(kind, "")


def _body(reader: BytesIO) -> bytes:
    length = int.from_bytes(_take(reader, 4))
    if length < 4:
        raise ValueError("not a message of PostgreSQL")
    return _take(reader, length - 4)


def _sql(text: bytes) -> str:
    return printable(b" ".join(text.split()))


def _values(data: bytes) -> str:
    """Return a row or the parameters of a statement. Types are not known, so short binary values count as integers."""
    reader, texts = BytesIO(data), []
    for _ in range(int.from_bytes(reader.read(2))):
        length = int.from_bytes(reader.read(4), signed=True)
        value = reader.read(max(length, 0))
        is_integer = length in {1, 2, 4, 8} and value[0] in {0, 1, 255}
        texts.append(
            "NULL" if length < 0 else str(int.from_bytes(value, signed=True)) if is_integer else printable(value)
        )
    return f"({', '.join(texts)})"
