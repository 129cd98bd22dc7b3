"""Copier: makes the rows of a keyspace in ranges equal to a `MoveSource` that keeps changing.

Each span is passed twice: once to write what differs, and once to compare. Rows that change are written again and read
back. Nothing is assumed about the rows that the ranges have at first, so a new copier continues the work of any other.

Every commit compares and writes the row `FENCE`, which holds the epoch of the mover. So no commit of a former mover can
succeed after this one has begun, and none of its own whose outcome is unknown after it has written that row again.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

from quorate.base.common.keys import PAGES
from quorate.base.common.range_indexes import Indexer
from quorate.base.common.range_messages import MoveStatus
from quorate.kernel.errors import Conflict, OperationError
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.store import range_calls
from quorate.protocols.transactions import RESERVED, STRING, Commit, Get, Keys, Row, Scan

FENCE: Final = RESERVED + b"move"
ROW_COUNT: Final = 1_000
# Each row may need two entries in each of 16 global indexes.
INDEXED_ROW_COUNT: Final = 250
_BATCH_BYTES: Final = 512 << 10
_RETRY_S: Final = 0.05

Writes = dict[bytes, bytes | None]


@dataclass(slots=True)
class _Pass:
    start: bytes
    end: bytes
    # The next key.
    position: bytes
    is_comparing: bool = False


class Target:
    """The ranges, for the mover with one epoch."""

    def __init__(self, gateway: Gateway, epoch: int, status: MoveStatus) -> None:
        self.gateway = gateway
        # The time of its last commit.
        self.time = 0
        self._indexer = Indexer(gateway.run, gateway.new_id)
        self._fence = STRING + epoch.to_bytes(8)
        self._status = status
        self._is_in_doubt = True

    async def attempt(self, step: Callable[[], Awaitable[None]]) -> bool:
        """Run a step that reads and writes; return False after an error of a request."""
        try:
            if self._is_in_doubt:
                await self._take_fence()
            await step()
        except OperationError as cause:
            self._status.obstacle = str(cause)
            await asyncio.sleep(_RETRY_S)
            return False
        self._status.obstacle = ""
        return True

    async def _take_fence(self) -> None:
        read = await self.gateway.get(Get([FENCE], is_latest=True))
        if (read.rows[0][2] or b"") > self._fence:
            raise range_calls.OutdatedError("another node has continued it")
        self.time = read.at
        await self.write({})

    async def write(self, writes: Writes) -> None:
        """Commit rows."""
        self._is_in_doubt = True
        commit = Commit(self.gateway.new_id(), self.time, Keys([FENCE]), writes | {FENCE: self._fence})
        if not (vote := await self._indexer.commit(commit)).time:
            raise Conflict("the ranges have refused a commit of the move")
        self.time, self._is_in_doubt = vote.time, False

    async def read(self, keys: list[bytes]) -> list[Row]:
        """Return the current rows of sorted keys."""

        async def read(part: list[bytes]) -> list[Row]:
            return (await self.gateway.get(Get(part, self.gateway.clock.now()))).rows

        return await range_calls.read_in_parts(keys, read)

    async def scan(self, start: bytes, end: bytes, count: int) -> tuple[Writes, bytes]:
        """Return the first rows of a span, and the key up to which they are complete."""
        page = await self.gateway.scan(Scan(start, end, self.gateway.clock.now(), count))
        return {key: stored for key, _time, stored in page.rows}, min(page.resume[0], end)

    async def erase(self, row_count: int) -> None:
        """Delete all keys and pages."""
        spans = [(b"", RESERVED), PAGES]

        async def step() -> None:
            start, end = spans[0]
            found, stop = await self.scan(start, end, row_count)
            if found:
                await self.write(dict.fromkeys(found))
            spans[:1] = [(stop, end)] if stop < end else []

        while spans:
            await self.attempt(step)


class Copier:
    """The work that remains until a target equals a source. Its methods raise OutdatedError."""

    def __init__(self, source: range_calls.MoveSource, target: Target, status: MoveStatus, row_count: int) -> None:
        self._source = source
        self._target = target
        self._status = status
        self._row_count = row_count
        self._passes = deque([_Pass(b"", RESERVED, b"")])
        # Changed rows that were written, but not read back yet.
        self._written: list[bytes] = []

    @property
    def is_equal(self) -> bool:
        """Whether every row was found equal, and has not changed since."""
        source = self._source
        source.require_current()
        has_work = self._passes or self._written or source.changed or source.found
        return not has_work and source.is_readable and not source.has_loose_pages

    async def wait_for_source(self) -> None:
        """Wait until the source may be read, which it may until the next `await`."""
        while not self._source.is_readable:  # noqa: ASYNC110  (it is rare, and several groups would have to report)
            await asyncio.sleep(_RETRY_S)
        self._source.require_current()

    async def catch_up(self, batch_count: int) -> None:
        """Finish the passes that are known now; then copy at most this many batches of changed rows."""
        self._add_passes()
        last = self._passes[-1] if self._passes else None
        while self._passes and any(one is last for one in self._passes):
            if len(self._source.changed) >= self._row_count:
                await self._target.attempt(self._copy_changed)
            await self._target.attempt(self._continue_pass)
        while batch_count and (self._source.changed or self._written):
            batch_count -= await self._target.attempt(self._copy_changed)

    async def step(self) -> None:
        """Do a bounded part of the remaining work."""
        self._add_passes()
        if self._source.changed or self._written:
            await self._target.attempt(self._copy_changed)
        elif self._passes:
            await self._target.attempt(self._continue_pass)
        else:
            await asyncio.sleep(_RETRY_S)  # a group still has loose pages

    def _add_passes(self) -> None:
        self._passes.extend(_Pass(start, end, start) for start, end in self._source.found)
        self._source.found.clear()

    async def _continue_pass(self) -> None:
        source, current = self._source, self._passes[0]
        found, stop = await self._target.scan(current.position, current.end, self._row_count)
        await self.wait_for_source()
        own = source.keys(current.position, stop, self._row_count + 1)
        keys = sorted({*own, *found})
        writes: Writes = {}
        size_bytes = key_count = 0
        for number, key in enumerate(keys):
            stored = source.row(key)
            is_equal = stored == found.get(key)
            if number == self._row_count or (
                writes and not is_equal and size_bytes + len(stored or b"") > _BATCH_BYTES
            ):
                stop = key
                break
            if not is_equal:
                writes[key] = stored
                size_bytes += len(stored or b"")
            key_count += stored is not None and key < RESERVED
        if current.is_comparing:
            source.changed.update(dict.fromkeys(writes))
            self._status.compared_count += key_count
        else:
            if writes:
                await self._target.write(source.with_heads(writes))
            self._status.copied_count += key_count
            self._status.written_bytes += size_bytes
        current.position = stop
        if stop >= current.end and current.is_comparing:
            self._passes.popleft()
        elif stop >= current.end:
            current.position, current.is_comparing = current.start, True

    async def _copy_changed(self) -> None:
        source = self._source
        found = await self._target.read(sorted({*self._written, *islice(source.changed, self._row_count)}))
        await self.wait_for_source()
        writes: Writes = {}
        size_bytes, is_full = 0, False
        for key, _time, old in found:
            if not is_full and (stored := source.row(key)) != old:
                is_full = len(writes) == self._row_count or bool(
                    writes and size_bytes + len(stored or b"") > _BATCH_BYTES
                )
                if not is_full:
                    writes[key] = stored
                    size_bytes += len(stored or b"")
            if is_full:
                source.changed[key] = None
            else:
                source.changed.pop(key, None)
        self._written = list(writes)
        if writes:
            await self._target.write(source.with_heads(writes))
        self._status.written_bytes += size_bytes
