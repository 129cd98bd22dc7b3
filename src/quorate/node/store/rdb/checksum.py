"""The checksum of RDB files and payloads."""

from functools import cache
from typing import Any


@cache
def _model() -> Any:
    import anycrc

    return anycrc.Model("CRC64-REDIS")


def crc64(data: bytes | memoryview, earlier: int = 0) -> int:
    """Return the checksum of some bytes; `earlier` is that of the bytes before them.

    Example:
        >>> hex(crc64(b"6789", crc64(b"12345")))
        '0xe9c6d914c4b8d9ca'
    """
    checksum: int = _model().calc(data, earlier)
    return checksum
