"""The blocks that a transaction has written, and the state of a database as a transaction sees it."""

import os
import tempfile
import weakref
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from quorate.sqlbase.core.error_codes import temporary_failure
from quorate.sqlbase.core.layout import BLOCK_BYTES, FANOUT, HEADER_BYTES, NO_TAG, SCHEMA_COOKIE, Head, block_count

ZEROS: Final = bytes(BLOCK_BYTES)
MEMORY_BLOCK_COUNT_MAX: Final = 2_048
"""A transaction that writes more blocks keeps them in a temporary file."""
_SMALL_BLOCK_COUNT_MAX: Final = 64


class Changes:
    """Changes to a file, on top of an earlier state."""

    def __init__(self, size_bytes: int, header: bytes) -> None:
        self.size_bytes = size_bytes
        self.header = header
        # Chosen at the commit.
        self.tag = NO_TAG
        # From this block on, the earlier state is cut off.
        self.floor = self._first_count = block_count(size_bytes)
        self._first_cookie = header[SCHEMA_COOKIE]
        # For each run of FANOUT blocks, a bit for each block that was written.
        self.written: dict[int, int] = {}
        self._blocks: dict[int, bytes] = {}
        self._descriptor: int | None = None

    @property
    def count(self) -> int:
        """The number of written blocks."""
        return sum(mask.bit_count() for mask in self.written.values())

    @property
    def changes_schema(self) -> bool:
        """Whether SQLite has marked the schema as changed."""
        return self.header[SCHEMA_COOKIE] != self._first_cookie

    @property
    def is_small(self) -> bool:
        """Whether it may share a commit with other transactions."""
        return self.floor == self._first_count and self.count <= _SMALL_BLOCK_COUNT_MAX and not self.changes_schema

    def get(self, number: int) -> bytes | None:
        """Return a block; None if it is that of the earlier state."""
        if (block := self._blocks.get(number)) is not None:
            return block
        if self._descriptor is not None and self.written.get(number // FANOUT, 0) >> number % FANOUT & 1:
            return os.pread(self._descriptor, BLOCK_BYTES, number * BLOCK_BYTES)
        return ZEROS if number >= self.floor else None

    def put(self, number: int, block: bytes) -> None:
        """Replace a block."""
        run, place = divmod(number, FANOUT)
        self.written[run] = self.written.get(run, 0) | 1 << place
        self._blocks[number] = block
        if len(self._blocks) > MEMORY_BLOCK_COUNT_MAX:
            try:
                self._spill()
            except OSError as cause:
                raise temporary_failure(cause) from cause

    def _spill(self) -> None:
        if self._descriptor is None:
            with tempfile.TemporaryFile(prefix="quorate-sql-") as file:
                self._descriptor = os.dup(file.fileno())
            weakref.finalize(self, os.close, self._descriptor).atexit = False
        for number, block in self._blocks.items():
            if os.pwrite(self._descriptor, block, number * BLOCK_BYTES) != BLOCK_BYTES:
                raise OSError("there is no space for a large transaction")
        self._blocks.clear()

    def truncate(self, size_bytes: int) -> None:
        """Cut the file."""
        count = block_count(size_bytes)
        self.size_bytes, self.floor = size_bytes, min(self.floor, count)
        self._blocks = {number: block for number, block in self._blocks.items() if number < count}
        for run in [run for run in self.written if (run + 1) * FANOUT > count]:
            self.written[run] &= (1 << max(0, count - run * FANOUT)) - 1

    def numbers_in(self, run: int) -> Iterator[int]:
        """Yield the written blocks of one run."""
        mask = self.written.get(run, 0)
        while mask:
            lowest = mask & -mask
            yield run * FANOUT + lowest.bit_length() - 1
            mask ^= lowest

    def numbers(self) -> Iterator[int]:
        """Yield all written blocks."""
        for run in self.written:
            yield from self.numbers_in(run)

    def absorb(self, later: "Changes") -> None:
        """Add the changes that were made on top of these."""
        if later.floor < block_count(self.size_bytes):
            self.truncate(later.floor * BLOCK_BYTES)
        for number in later.numbers():
            self.put(number, later.get(number) or ZEROS)
        self.size_bytes, self.header, self.tag = later.size_bytes, later.header, later.tag


def read_blocks(block: Callable[[int], bytes], header: bytes, offset: int, end: int) -> bytes:
    """Return a span of the file that has these blocks and this header."""
    if end <= HEADER_BYTES:
        return header[offset:end]
    first, start = divmod(offset, BLOCK_BYTES)
    if first and not start and end - offset == BLOCK_BYTES:
        return block(first)
    data = b"".join([block(number) for number in range(first, block_count(end))])
    return (data if first else header + data[HEADER_BYTES:])[start : start + max(0, end - offset)]


def write_blocks(old_block: Callable[[int], bytes], changes: Changes, data: bytes, offset: int) -> None:
    """Write one page of SQLite, which is a part of a block, a block, or several. The caller keeps the header."""
    if offset == 0:
        data = ZEROS[:HEADER_BYTES] + data[HEADER_BYTES:]
    for done in range(0, len(data), BLOCK_BYTES):
        number, start = divmod(offset + done, BLOCK_BYTES)
        block = data[done : done + BLOCK_BYTES]
        if len(block) < BLOCK_BYTES or not number:
            old = old_block(number)
            block = old[:start] + block + old[start + len(block) :]
            if block == old:
                continue
        changes.put(number, block)
    changes.size_bytes = max(changes.size_bytes, offset + len(data))


class View(NamedTuple):
    """A version, and transactions on top of it whose commit is not known yet; the latest one first."""

    head: Head
    layers: tuple[Changes, ...] = ()

    @property
    def top(self) -> Head | Changes:
        """What has the tag, size and header of this state."""
        return self.layers[0] if self.layers else self.head
