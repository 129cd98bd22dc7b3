"""Online backups of a keyspace in ranges.

    file  = MAGIC header rows* end      blocks of MessagePack; the end is an empty list of rows
    block = payload bytes, CRC-32C of this payload and all earlier ones, payload
    row   = key, time, value or None    ordered by key and then by time; values include their type and expiry

A full backup has the values as of one time. An incremental one has all writes since the time of another backup.
"""

import asyncio
import struct
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from itertools import islice, pairwise, product
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

import google_crc32c

from quorate.api import SyncRangeKeyspace
from quorate.api.blocking.bridge import blocking_function
from quorate.base.common.keys import GARBAGE_ROWS, PAGES, is_page_row
from quorate.base.runtime.encryption import created
from quorate.client import Moment, RangeKeyspace, RangeTransaction, format_time, to_time
from quorate.kernel import Codec
from quorate.kernel.errors import (
    Corrupt,
    HistoryCollected,
    OperationError,
    Refused,
    Stopped,
    TooLarge,
    UsageError,
    WrongType,
)
from quorate.node.store import ARGUMENT_BYTES_MAX, range_calls

Row: TypeAlias = tuple[bytes, int, bytes | None]

MAGIC: Final = b"quorate backup 2\n"
PAGED_MAGIC: Final = b"quorate backup 3\n"
"""The same format, but some rows are pages, heads or streams, which older versions must refuse."""
MARKER: Final = range_calls.rows.RESTORE_MARKER
"""This key exists during a restore. It names the backup, and the only attempt that may write."""
# Each block is restored by one transaction.
BLOCK_ROW_COUNT: Final = 1_000
_BLOCK_BYTES: Final = 512 << 10
_KEEP_INTERVAL_S: Final = 20
_FRAME: Final = struct.Struct("<II")


class Header(NamedTuple):
    """What a file contains. `since` is 0 for a full backup."""

    keyspace: str
    since: int
    until: int


_HEADERS: Final[Codec[Header]] = Codec(Header)
_ROWS: Final[Codec[list[Row]]] = Codec(list[Row])
_END: Final = _ROWS.encode([])


async def save_backup(
    keyspace: RangeKeyspace, file: str | Path, *, as_of: Moment | None = None, after: str | Path | None = None
) -> int:
    """Save a keyspace, or its writes after an earlier backup; return the time of the data. An error leaves no file."""
    header = Header(keyspace.name, 0, to_time(as_of) or await keyspace.now())
    if after is not None:
        earlier = _verify(Path(after))
        if earlier.keyspace != keyspace.name or earlier.until > header.until:
            raise UsageError(
                f"{after} must be a backup of {keyspace.name} before {format_time(header.until)}, "
                f"but it has {earlier.keyspace} as of {format_time(earlier.until)}"
            )
        header = header._replace(since=earlier.until)
    try:
        with created(Path(file)) as target:
            target.write(MAGIC)
            crc, magic = 0, MAGIC
            async for payload, is_new in _export(keyspace, header):
                magic = PAGED_MAGIC if is_new else magic
                crc = google_crc32c.extend(crc, payload)
                target.write(_FRAME.pack(len(payload), crc) + payload)
            target.seek(0)
            target.write(magic)
    except HistoryCollected as cause:
        raise HistoryCollected(
            f"nothing was saved: the history at {format_time(header.since or header.until)} is no longer kept; "
            "save a full backup of the present, or raise history_s"
        ) from cause
    return header.until


async def _export(keyspace: RangeKeyspace, header: Header) -> AsyncIterator[tuple[bytes, bool]]:
    """Yield the payloads of a file, each with whether the rows so far need `PAGED_MAGIC`."""
    yield _HEADERS.encode(header), False
    block: list[Row] = []
    size_bytes, is_new = 0, False
    async for key, time, value in _kept_rows(keyspace, header):
        if key == MARKER:
            raise Refused("nothing was saved, because it would include a restore; save a full backup after its end")
        row_bytes = len(key) + len(value or b"")
        if block and (len(block) == BLOCK_ROW_COUNT or size_bytes + row_bytes > _BLOCK_BYTES):
            yield _ROWS.encode(block), is_new
            block, size_bytes = [], 0
        if row_bytes > (limit := range_calls.ROW_BYTES_MAX):
            raise Refused(f"nothing was saved: {key!r} has {row_bytes:,} bytes, and the limit is {limit:,}")
        block.append((key, time, value))
        size_bytes += row_bytes
        is_new = is_new or range_calls.rows.needs_format(key, value)
    if block:
        yield _ROWS.encode(block), is_new
    yield _END, is_new


async def _kept_rows(keyspace: RangeKeyspace, header: Header) -> AsyncIterator[Row]:
    """Yield the rows of a file, and ask the nodes to keep their history meanwhile."""
    executor, loop = keyspace._channel.executor, asyncio.get_running_loop()

    async def keep() -> float:
        # A node that denies this user still keeps `history_s`.
        with suppress(OperationError):
            await executor.admin([b"BACKUP", b"KEEP", keyspace.name.encode(), b"%d" % (header.since or header.until)])
        return loop.time() + _KEEP_INTERVAL_S

    due_at = await keep()
    async for row in keyspace.stored_rows(header.since or None, header.until):
        if loop.time() > due_at:
            due_at = await keep()
        yield row


def _payloads(file: Path) -> Iterator[bytes]:
    """Yield the header and the blocks of rows. Raise Corrupt."""
    with file.open("rb") as source:
        if source.read(len(MAGIC)) not in (MAGIC, PAGED_MAGIC):
            raise Corrupt(f"{file} is not a file of `quorate backup export`; if it is packed or encrypted, undo that")
        crc = 0
        while len(frame := source.read(_FRAME.size)) == _FRAME.size:
            size_bytes, expected = _FRAME.unpack(frame)
            payload = source.read(min(size_bytes, ARGUMENT_BYTES_MAX))
            crc = google_crc32c.extend(crc, payload)
            if not 0 < len(payload) == size_bytes or crc != expected or (payload == _END and source.read(1)):
                break
            if payload == _END:
                return
            yield payload
        raise Corrupt(f"{file} is damaged or truncated before offset {source.tell():,}; use another copy")


def _verify(file: Path) -> Header:
    payloads = _payloads(file)
    header = _HEADERS.decode(next(payloads))
    for payload in payloads:
        _ROWS.decode(payload)
    return header


async def restore_backup(keyspace: RangeKeyspace, files: Sequence[str | Path], *, until: Moment | None = None) -> int:
    """Fill an empty keyspace from a full backup and its increments, in any order; return the time of the data.

    Raises:
        Corrupt: A file is damaged; nothing was written.
        UsageError: The files do not form a chain that includes `until`, or the keyspace has keys; nothing was written.
        Stopped: A part may have been written. Repeat the call.
    """
    if isinstance(files, str | Path):
        raise UsageError(f"files must be a list, got {files!r}; nothing was written")
    chain = sorted((_verify(file), file) for file in map(Path, files))
    if not chain or chain[0][0].since:
        raise UsageError("one of the files must be a full backup; nothing was written")
    for (earlier, previous), (later, file) in pairwise(chain):
        if (earlier.keyspace, earlier.until) != (later.keyspace, later.since):
            raise UsageError(f"{file} was not saved with --after {previous}; give one chain. Nothing was written")
    first, last = chain[0][0], chain[-1][0]
    until = to_time(until) or last.until
    if not first.until <= until <= last.until:
        raise UsageError(
            f"until must be from {format_time(first.until)} to {format_time(last.until)}, "
            f"got {format_time(until)}; nothing was written"
        )
    plan = f"{first.keyspace} {first.until} {until} ".encode()
    attempt = plan + b"%d" % await keyspace.now()

    async def maybe_begin(tx: RangeTransaction) -> bool:
        if not (await tx.get(MARKER) or b"").startswith(plan):
            if found := await _describe_first_key(tx):
                raise UsageError(f"the keyspace {keyspace.name} is not empty ({found}); nothing was written")
            if await _maybe_clear_pages(keyspace, tx):
                return False
        tx.put(MARKER, attempt)
        return True

    while not await keyspace.run(maybe_begin, isolation="serializable"):
        pass
    try:
        # A reader gets the pages as of the last commit in the range of their head, so the heads must come later.
        for are_pages, (_header, file) in product((True, False), chain):
            for block in map(_ROWS.decode, islice(_payloads(file), 1, None)):
                if rows := [one for one in block if one[1] <= until and is_page_row(one[0]) == are_pages]:
                    await write_rows(keyspace, rows, attempt)
        await write_rows(keyspace, [(MARKER, 0, None)], attempt)
    except (OperationError, Corrupt, OSError) as cause:
        raise Stopped(f"the restore may be incomplete; repeat it with the same arguments ({cause})") from cause
    return until


async def _maybe_clear_pages(keyspace: RangeKeyspace, tx: RangeTransaction) -> bool:
    """Delete some rows that deleted collections have left, if there are any. The backup may have the same ids."""
    count = 0
    for span in (GARBAGE_ROWS, PAGES):
        async for key, _time, _stored in keyspace.stored_rows(None, tx.read_time, span):
            tx.put_stored(key, None)
            if (count := count + 1) == BLOCK_ROW_COUNT:
                return True
    return count > 0


async def _describe_first_key(tx: RangeTransaction) -> str:
    try:
        return "".join([f"it has the key {key!r}" async for key, _value in tx.scan(limit=1)])
    except WrongType as cause:
        return str(cause)


async def write_rows(keyspace: RangeKeyspace, rows: list[Row], attempt: bytes = b"") -> None:
    """Write rows in few transactions; with an attempt, only while it is in `MARKER`."""

    async def write(tx: RangeTransaction) -> None:
        if attempt and await tx.get(MARKER) != attempt:
            raise Refused("another restore has taken over")
        for key, _time, stored in rows:
            tx.put_stored(key, stored)

    try:
        await keyspace.run(write, isolation="serializable")
    except TooLarge:  # together with the entries of global indexes
        if len(rows) == 1:
            raise
        await write_rows(keyspace, rows[: len(rows) // 2], attempt)
        await write_rows(keyspace, rows[len(rows) // 2 :], attempt)


save_backup_sync = blocking_function(save_backup, SyncRangeKeyspace)
restore_backup_sync = blocking_function(restore_backup, SyncRangeKeyspace)
