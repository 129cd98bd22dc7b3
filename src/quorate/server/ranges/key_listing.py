"""SCAN, KEYS and DBSIZE over all ranges. Each command reads one snapshot, page by page."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

from quorate.kernel.errors import QuorateError, TooLarge
from quorate.protocols.transactions import END, RESERVED, SCANNED_COUNT_MAX, Scan, split_expiry
from quorate.server.part import Cluster
from quorate.server.ranges.gateway import Gateway
from quorate.store import Reply, ScanOptions, prefix_end, range_calls

_PAGE_ROW_COUNT: Final = 1_000
_PLAN_WAIT_S: Final = 0.5


class KeyListing:
    """Lists the keys of a keyspace that has a whole Redis database. The first group stores its cursors."""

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
        self, options: ScanOptions, limit: int, start: bytes = b""
    ) -> AsyncIterator[tuple[list[Reply], bytes | None]]:
        """Yield matching keys, and where the next page starts."""
        prefix, at = options.glob.prefix if options.glob else b"", self._gateway.clock.now()
        start, end = max(prefix, start), min(prefix_end(prefix) or END, RESERVED)
        while start < end:
            page = await self._gateway.scan(Scan(start, end, at, limit))
            start = page.resume[0]
            keys = []
            for key, _time, stored in page.rows:
                expires_ms, value = split_expiry(stored or b"")
                has_type = options.type_name in (None, range_calls.type_name(value))
                if has_type and not 0 < expires_ms <= at // 1_000:
                    keys.append(key)
            yield list(options.matching(keys)), start if start < end else None
