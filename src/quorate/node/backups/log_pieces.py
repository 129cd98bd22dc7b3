"""Cuts a long stretch of a group's log into pieces, so that the memory of an archiver does not grow with its lag."""

from collections.abc import AsyncIterator
from typing import Final

from msgspec import Raw
from msgspec.msgpack import decode
from msgspec.structs import replace

from quorate.base.env import Address
from quorate.node.backups.range_backup import Row
from quorate.node.backups.repository import Segment, is_group
from quorate.node.backups.source import Source
from quorate.node.server import exports
from quorate.protocols.ordering import Entry

PIECE_BYTES: Final = 16 << 20
# A node rounds the time of an entry up to the end of its millisecond.
_ROUNDING_US: Final = 1_000


async def pieces_after(head: Segment, source: Source, at: Address) -> AsyncIterator[tuple[exports.Opened, list[Raw]]]:
    """Yield the rest of a part's log as if from several calls of `Source.log`."""
    if not is_group(head.part):  # its rows come in the order of their keys, so no prefix is complete
        yield await source.log(at, head.part, head.position, head.checksum)
        return
    view = await source.open_log(at, head.part, head.position, head.checksum)
    rows: list[Raw] = []
    size_bytes = 0
    time_us = head.time_us
    async for _index, row in source.pairs(at, view):
        if size_bytes >= PIECE_BYTES:
            _key, written_us, data = decode(rows[-1], type=Row)
            last = decode(data or b"", type=Entry)
            time_us = min(max(time_us, written_us - _ROUNDING_US), view.time_us)
            yield replace(view, position=last.index, checksum=exports.checksum_of(last), time_us=time_us), rows
            rows = []
            size_bytes = 0
        rows.append(Raw(row))
        size_bytes += len(row)
    yield view, rows
