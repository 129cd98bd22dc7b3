"""The numbers, strings and fields of which PostgreSQL's messages and binary values consist."""

from collections.abc import Sequence
from typing import Final

from quorate.sqlbase.values import sql_error

_NULL: Final = b"\xff\xff\xff\xff"


def utf8(data: bytes) -> str:
    """Return the text that a client has sent."""
    try:
        text = data.decode()
    except UnicodeDecodeError as cause:
        raise sql_error("22021", f'invalid byte sequence for encoding "UTF8": 0x{data[cause.start]:02x}') from None
    if "\0" in text:
        raise sql_error("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
    return text


def packed_fields(fields: Sequence[bytes | None]) -> bytes:
    """Return values, each after its length."""
    return b"".join([_NULL if one is None else len(one).to_bytes(4) + one for one in fields])


def packed_row(fields: Sequence[bytes | None]) -> bytes:
    """Return a row of a result, or of COPY in the binary format."""
    return len(fields).to_bytes(2) + packed_fields(fields)


class WireReader:
    """A cursor over bytes. If they are too few or too many, it raises an error with a given code."""

    def __init__(self, data: bytes, sqlstate: str) -> None:
        self.data = data
        self._offset = 0
        self._sqlstate = sqlstate

    def take(self, count: int) -> bytes:
        """Read some bytes."""
        if not 0 <= count <= len(self.data) - self._offset:
            raise sql_error(self._sqlstate, "insufficient data left in message")
        self._offset += count
        return self.data[self._offset - count : self._offset]

    def rest(self) -> bytes:
        """Read all bytes that are left."""
        return self.take(len(self.data) - self._offset)

    def signed(self, size: int) -> int:
        """Read an integer of this many bytes."""
        return int.from_bytes(self.take(size), signed=True)

    def unsigned(self, size: int) -> int:
        """Read an integer of this many bytes that is never negative."""
        return int.from_bytes(self.take(size))

    def numbers(self, size: int) -> list[int]:
        """Read a count, and that many unsigned integers."""
        return [self.unsigned(size) for _ in range(self.unsigned(2))]

    def string(self) -> str:
        """Read a text that ends with a zero."""
        data = self.take(self.data.find(b"\0", self._offset) - self._offset)
        self._offset += 1
        return utf8(data)

    def field(self) -> bytes | None:
        """Read a length and a value."""
        size = self.signed(4)
        return None if size == -1 else self.take(size)

    def expect_end(self) -> None:
        """Raise the error if bytes are left."""
        if self._offset < len(self.data):
            raise sql_error(self._sqlstate, "incorrect binary data format: bytes are left at the end")
