"""PageSweeper: removes the pages that no head uses, with ordinary transactions; see `base/datatypes/rows.py`.

A Redis command that drops pages writes a garbage row, which the leader of that row finds within a second. A Python
transaction overwrites a head without reading it, so each leader also checks the owners of its pages once a minute.
Local rows only tell where to look. Each step decides from a snapshot, so any node can continue and two can run at once.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator, Mapping
from itertools import islice
from typing import Final

from quorate.base.common.keys import GARBAGE_ROWS, PAGES
from quorate.base.common.range_indexes import Indexer
from quorate.kernel import seconds
from quorate.kernel.errors import OperationError
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.replica import RangeReplica
from quorate.node.store import prefix_end, range_calls
from quorate.protocols.transactions import RESERVED, STRING, Commit, Get, Keys, Row, Scan, Span

rows = range_calls.rows

CHECK_INTERVAL: Final = seconds(60)
_STEP_ROW_COUNT: Final = 500
_GARBAGE_COUNT: Final = 16
_OWNER_COUNT: Final = 200
_ID_AT: Final = len(PAGES[0])


class PageSweeper:
    """Works for the ranges that this node leads. `pause` waits between two steps."""

    def __init__(
        self,
        shared: Shared,
        gateway: Gateway,
        replicas: Mapping[int, RangeReplica],
        pause: Callable[[], Awaitable[None]],
    ) -> None:
        self._shared = shared
        self._gateway = gateway
        self._replicas = replicas
        self._pause = pause
        self._indexer = Indexer(gateway.run, gateway.new_id)
        self._running: set[Span] = set()
        self._checked_at = shared.now()

    def look(self) -> None:
        """Begin the work that is due."""
        self._begin(GARBAGE_ROWS, _GARBAGE_COUNT, self._collect_all)
        if self._shared.now() - self._checked_at > CHECK_INTERVAL:
            self._checked_at = self._shared.now()
            self._begin(PAGES, _OWNER_COUNT, self._check_owners)

    def _begin(self, span: Span, count: int, handle: Callable[[list[bytes]], Awaitable[None]]) -> None:
        async def run() -> None:
            keys = self._local_keys(span)
            try:
                while step := list(islice(keys, count)):
                    with contextlib.suppress(OperationError):  # the rows stay for the next pass
                        await handle([key for key in step if key])
                    await self._pause()
            finally:
                self._running.remove(span)

        if span not in self._running and next(self._local_keys(span), None) is not None:
            self._running.add(span)
            self._shared.spawn(run())

    def _local_keys(self, span: Span) -> Iterator[bytes]:
        """Yield the garbage rows, or the owner rows that pages should have, of the ranges that this node leads.

        After many deleted rows, it yields empty keys up to the end of a step.
        """
        for report in self._shared.directory.cover(Keys(spans=[span])) or ():
            start = span[0]
            while (replica := self._replicas.get(report.id)) and replica.is_leader:
                state = replica.state
                start, end = max(start, state.start), min(span[1], state.end)
                if start >= end:
                    break
                page = replica.machine.versions.page(Scan(start, end, state.time, 1))
                start = page.resume[0]
                if page.rows and span == PAGES:
                    owner = page.rows[0][0][: rows.OWNER_BYTES]
                    start = prefix_end(owner) or end
                    yield owner
                elif page.rows:
                    yield page.rows[0][0]
                elif start < end:
                    yield from [b""] * (_OWNER_COUNT if span == PAGES else _GARBAGE_COUNT)

    async def _read(self, keys: list[bytes], at: int) -> dict[bytes, bytes | None]:
        async def read(part: list[bytes]) -> list[Row]:
            return (await self._gateway.get(Get(part, at))).rows

        found = await range_calls.read_in_parts(sorted(set(keys)), read) if keys else []
        return {key: stored for key, _time, stored in found}

    async def _unused(self, owners: list[bytes], at: int) -> list[bytes]:
        """Return the owner rows that are missing, or whose key does not have the head."""
        keys = {owner: stored[1:] for owner, stored in (await self._read(owners, at)).items() if stored}
        heads = {key: rows.head_in(stored) for key, stored in (await self._read(list(keys.values()), at)).items()}
        used = {owner for owner, key in keys.items() if (head := heads[key]) and RESERVED + head.file.id == owner}
        return [owner for owner in owners if owner not in used]

    async def _check_owners(self, owners: list[bytes]) -> None:
        for owner in await self._unused(owners, self._gateway.clock.now()):
            await self._remove_collection(owner)

    async def _collect_all(self, garbage: list[bytes]) -> None:
        async def collect(row: bytes) -> None:
            first = PAGES[0] + row[_ID_AT:]
            with contextlib.suppress(OperationError):  # the row stays for the next pass
                await (self._remove_collection(first) if len(row) == rows.OWNER_BYTES else self._remove_top(first))

        await asyncio.gather(*map(collect, garbage))

    async def _remove_collection(self, owner: bytes) -> None:
        """Remove all rows of a collection unless it is in use, and then its garbage row."""
        start, end, garbage = owner, prefix_end(owner) or PAGES[1], _garbage_row(owner)
        while start < end:
            at = self._gateway.clock.now()
            writes: dict[bytes, bytes | None] = {}
            if await self._unused([owner], at):
                page = await self._gateway.scan(Scan(start, end, at, _STEP_ROW_COUNT))
                start, writes = page.resume[0], {key: None for key, _time, _stored in page.rows}
            else:
                start = end
            if start >= end:
                writes[garbage] = None
            if writes and not await self._maybe_commit(at, [garbage, owner], writes):
                return
            await self._pause()

    async def _remove_top(self, key: bytes) -> None:
        """Remove an inner page that was cut off, and its children now or later."""
        at, garbage = self._gateway.clock.now(), _garbage_row(key)
        found = await self._read([garbage, key], at)
        if not found[garbage]:
            return
        writes: dict[bytes, bytes | None] = {garbage: None, key: None}
        if (stored := found[key]) and (page := rows.decode_page(stored)).height:
            for child in (key[: rows.OWNER_BYTES] + number for number in page.values):
                writes |= {child: None} if page.height == 1 else {_garbage_row(child): STRING}
        await self._maybe_commit(at, [garbage], writes)

    async def _maybe_commit(self, at: int, compared: list[bytes], writes: dict[bytes, bytes | None]) -> bool:
        """Write unless a restore is in progress, or has begun since."""
        if (await self._read([rows.RESTORE_MARKER], at))[rows.RESTORE_MARKER]:
            return False
        commit = Commit(self._gateway.new_id(), at, Keys([rows.RESTORE_MARKER, *compared]), writes)
        return (await self._indexer.commit(commit)).kind == "committed"


def _garbage_row(key: bytes) -> bytes:
    return GARBAGE_ROWS[0] + key[_ID_AT:]
