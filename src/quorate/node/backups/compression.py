"""Compresses the objects of a repository. Other threads run meanwhile."""

import zlib
from compression import zstd
from typing import Final

# On pages of tables, higher levels save little more, and take much longer.
LEVEL: Final = 1
_MAGIC: Final = b"\x28\xb5\x2f\xfd"


def compress(data: bytes) -> bytes:
    """Return one frame of zstd. Other versions of the library may return other bytes for the same data."""
    return zstd.compress(data, LEVEL)


def decompress(data: bytes | memoryview) -> bytes:
    """Undo `compress`, or the zlib of repositories up to format 4, whose first byte is another one."""
    return zstd.decompress(data) if data[: len(_MAGIC)] == _MAGIC else zlib.decompress(data)
