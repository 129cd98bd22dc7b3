"""Reads the lengths and strings of which RDB consists."""

from collections.abc import Callable, Iterator
from typing import Final

from quorate.base.datatypes.orders import BadFormat

STRING_BYTES_MAX: Final = 64 << 20
"""A longer string is skipped without being held in memory. It is above the limit of values, with room for packing."""
_CHUNK_BYTES: Final = 1 << 20
_COMPRESSED: Final = 0xC3
# Three bytes of LZF stand for at most 264.
_LZF_RATIO_MAX: Final = 88


class Source:
    """Bytes in RDB format. All methods raise BadFormat.

    Args:
        read: Returns this many bytes, or fewer at the end.
        spend: Called before each step with the number of bytes that it will create; it may raise.
    """

    def __init__(self, read: Callable[[int], bytes], spend: Callable[[int], None] = lambda _size_bytes: None) -> None:
        self._read = read
        self.spend = spend
        # The length of the last string that was skipped for its size, until the caller clears it.
        self.skipped_bytes = 0

    def take(self, size_bytes: int) -> bytes:
        """Return the next bytes."""
        data = self._read(size_bytes)
        if len(data) != size_bytes:
            raise BadFormat("is cut off")
        return data

    def integer(self, size_bytes: int) -> int:
        """Return a little-endian integer with a sign."""
        return int.from_bytes(self.take(size_bytes), "little", signed=True)

    def length(self) -> int:
        """Return a number without a sign."""
        self.spend(0)
        return self._length(self.take(1)[0])

    def _length(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 63) << 8 | self.take(1)[0]
        if first > 0x81:
            raise BadFormat("has an invalid length")
        return int.from_bytes(self.take(4 if first == 0x80 else 8))

    def string(self) -> bytes:
        """Return a string. One above `STRING_BYTES_MAX` is returned as empty, and sets `skipped_bytes`."""
        first = self.take(1)[0]
        if 0xC0 <= first < _COMPRESSED:
            self.spend(0)
            return b"%d" % self.integer(1 << (first & 3))
        stored_bytes = self.length() if first == _COMPRESSED else self._length(first)
        size_bytes = self.length() if first == _COMPRESSED else stored_bytes
        if stored_bytes > STRING_BYTES_MAX or size_bytes > STRING_BYTES_MAX:
            for start in range(0, stored_bytes, _CHUNK_BYTES):
                self.take(min(_CHUNK_BYTES, stored_bytes - start))
            self.skipped_bytes = max(size_bytes, stored_bytes)
            return b""
        data = self.take(stored_bytes)
        self.spend(size_bytes)
        return _decompressed(data, size_bytes) if first == _COMPRESSED else data

    def items(self, read: Callable[[bytes], Iterator[bytes | int]]) -> Iterator[bytes | int]:
        """Yield the items of a string in a compact encoding."""
        data = self.string()
        for item in () if self.skipped_bytes else read(data):
            self.spend(0)
            yield item

    def skip_module_data(self) -> None:
        """Skip what a module has written, which is a sequence of typed fields."""
        while code := self.length():
            if code in (1, 2):
                self.length()
            elif code in (3, 4):
                self.take(4 if code == 3 else 8)
            elif code == 5:
                self.string()
            else:
                raise BadFormat("has an unknown field in the data of a module")
        self.skipped_bytes = 0


def _decompressed(data: bytes, size_bytes: int) -> bytes:
    import lzf

    try:
        plain: bytes | None = lzf.decompress(data, size_bytes) if 0 < size_bytes <= _LZF_RATIO_MAX * len(data) else None
    except ValueError:
        plain = None
    if plain is None or len(plain) != size_bytes:
        raise BadFormat("has a damaged compressed string")
    return plain
