"""Sorts the history of a keyspace, which arrives by key, into commit order with bounded memory."""

from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from sortedcontainers import SortedDict

from quorate.base.common.range_values import Plain

BUFFER_BYTES: Final = 32 << 20
_OVERHEAD_BYTES: Final = 400


class Committed(NamedTuple):
    """All writes with one commit time; the value of a deletion is None. Resume a feed with `since=time`."""

    time: int
    writes: dict[bytes, Plain | None]


async def earliest(
    versions: AsyncIterator[tuple[bytes, int, bytes | None]], until: int
) -> tuple[list[tuple[int, dict[bytes, bytes | None]]], int]:
    """Return the first stored commits that fit into the buffer, and the time up to which none is missing."""
    commits, size_bytes = SortedDict(), 0
    async for key, time, value in versions:
        if time <= until:
            commits.setdefault(time, {})[key] = value
            size_bytes += _size(key, value)
        while size_bytes > BUFFER_BYTES and len(commits) > 1:
            dropped_time, dropped = commits.popitem()
            size_bytes -= sum(_size(*write) for write in dropped.items())
            until = dropped_time - 1
    return list(commits.items()), until


def _size(key: bytes, value: bytes | None) -> int:
    return len(key) + len(value or b"") + _OVERHEAD_BYTES
