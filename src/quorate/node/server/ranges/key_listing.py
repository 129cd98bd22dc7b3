"""SCAN, KEYS, DBSIZE and QUORATE.SCAN over all ranges. Each includes the commits that were acknowledged before it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

from quorate.kernel.errors import QuorateError, TooLarge
from quorate.node.server.part import Cluster
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.store import CommandError, Reply, ScanOptions, prefix_end, range_calls
from quorate.node.store import commands as store_commands
from quorate.protocols.transactions import END, RESERVED, SCANNED_COUNT_MAX, STRING, Row, Scan, split_expiry

_PAGE_ROW_COUNT: Final = 1_000
_PLAN_WAIT_S: Final = 0.5
_REPLY_BYTES_MAX: Final = 250 << 20


class KeyListing:
    """Lists the keys of a keyspace, without its prefix. The first group stores its cursors."""

    def __init__(self, gateway: Gateway, cluster: Cluster) -> None:
        self._gateway = gateway
        self._cluster = cluster
        self._plans = range_calls.scan_cursors.Plans(self._stored_row)

    def _stored_row(self, key: bytes) -> bytes:
        row = self._cluster.query([b"GET", key])
        return row if isinstance(row, bytes) else b""

    async def _start(self, cursor: int) -> bytes:
        """Return the position of a cursor. An unknown one starts again, which loses no key."""
        plan_id, page = divmod(cursor, range_calls.scan_cursors.PAGE_COUNT_MAX)
        if plan_id and self._plans.find(plan_id, is_local=True) is None:
            await self._cluster.run(
                [b"EXISTS", range_calls.scan_cursors.row_key(plan_id)]
            )  # this node may be behind the log
        plan = self._plans.find(plan_id, is_local=True)
        return plan.start(page) if plan else b""

    async def _cursor(self, start: bytes) -> int:
        """Return the cursor of a position. While the first group cannot be written, only this node knows it."""
        plan_id, args = self._plans.name(range_calls.scan_cursors.Plan.of([start]), is_local=True)
        if args:
            with contextlib.suppress(QuorateError, TimeoutError):
                await asyncio.wait_for(self._cluster.run(args), _PLAN_WAIT_S)
        return plan_id * range_calls.scan_cursors.PAGE_COUNT_MAX

    async def run(self, args: list[bytes]) -> Reply:
        """Run a command. Raise CommandError for invalid options."""
        if args[0] == b"QUORATE.SCAN":
            return await self._items(args[1], min(args[2] or END, RESERVED), store_commands.integer(args[3]))
        is_scan = args[0] == b"SCAN"
        options = ScanOptions(args[1:] if is_scan else [b"0", b"MATCH", *(args[1:] or [b"*"])], 0, takes_type=True)
        if is_scan:
            pages = self._pages(options, min(options.count, _PAGE_ROW_COUNT), await self._start(options.cursor))
            keys, resume = await anext(pages, ([], None))
            return [b"%d" % (await self._cursor(resume) if resume else 0), keys]
        if args[0] == b"DBSIZE":
            return sum([len(keys) async for keys, _resume in self._pages(options, _PAGE_ROW_COUNT)])
        found: list[Reply] = []
        async for keys, _resume in self._pages(options, _PAGE_ROW_COUNT):
            found += keys
            if len(found) > SCANNED_COUNT_MAX:
                raise TooLarge(f"KEYS may return {SCANNED_COUNT_MAX:,} keys; use SCAN")
        return found

    async def _pages(
        self, options: ScanOptions, limit: int, start: bytes | None = None
    ) -> AsyncIterator[tuple[list[Reply], bytes | None]]:
        """Yield matching keys, and where the next page starts. Without a start, all pages are of one snapshot."""
        prefix, gateway, is_whole = options.glob.prefix if options.glob else b"", self._gateway, start is None
        start, end = max(prefix, start or b""), min(prefix_end(prefix) or END, RESERVED)
        at = await gateway.latest_time((start, end)) if is_whole and start < end else 0
        while start < end:
            page = await (gateway.scan(Scan(start, end, at, limit)) if at else gateway.scan_latest(start, end, limit))
            start, rows = page.resume[0], self._living(page.rows)
            keys = [key for key, _time, value in rows if options.type_name in (None, range_calls.type_name(value))]
            yield list(options.matching(keys)), start if start < end else None

    def _living(self, rows: list[Row]) -> list[tuple[bytes, int, bytes]]:
        """Return the rows that have not expired, without their expiry."""
        now_ms, split = self._gateway.clock.now() // 1_000, [(key, at, *split_expiry(v or b"")) for key, at, v in rows]
        return [(key, time, value) for key, time, expires_ms, value in split if not 0 < expires_ms <= now_ms]

    async def all_keys(self, limit: int) -> AsyncIterator[list[bytes]]:
        """Yield the keys in pages. It may take longer than the history is kept."""
        start = b""
        while start < RESERVED:
            page = await self._gateway.scan_latest(start, RESERVED, limit)
            start = page.resume[0]
            yield [key for key, _time, _value in page.rows]

    async def _items(self, start: bytes, end: bytes, limit: int) -> list[Reply]:
        """Return key, value and version of the first keys of a span."""
        if limit < 0:
            raise CommandError("ERR", "value is out of range, must be positive")
        items: list[Reply] = []
        while start < end and len(items) < limit:
            rows, stop, times = await self._rows(start, end, 0, limit - len(items))
            if min(times) < max(times):  # read them again from one snapshot, so that no transaction is seen in part
                rows, stop, _ = await self._rows(start, stop, max(times), limit - len(items))
            items += [[key, value[1:] if value[:1] == STRING else None, time] for key, time, value in rows]
            start = stop
        return items

    async def _rows(
        self, start: bytes, end: bytes, at: int, limit: int
    ) -> tuple[list[tuple[bytes, int, bytes]], bytes, list[int]]:
        """Return rows at a time (0: the latest of each range), the key after them, and the times of their pages."""
        rows: list[tuple[bytes, int, bytes]] = []
        gateway, times, size_bytes = self._gateway, [], 0
        while start < end and len(rows) < limit:
            count = min(limit - len(rows), _PAGE_ROW_COUNT)
            page = await (gateway.scan(Scan(start, end, at, count)) if at else gateway.scan_latest(start, end, count))
            start = page.resume[0]
            rows += self._living(page.rows)
            times.append(page.at)
            size_bytes += sum(len(value or b"") for _key, _time, value in page.rows)
            if len(rows) > SCANNED_COUNT_MAX or size_bytes > _REPLY_BYTES_MAX:
                raise TooLarge(
                    f"a page may have {SCANNED_COUNT_MAX:,} keys and {_REPLY_BYTES_MAX:,} bytes; ask for less"
                )
        return rows, start, times
