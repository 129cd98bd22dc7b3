"""SCAN, KEYS and DBSIZE over all ranges. Each command reads one snapshot, page by page."""

from collections.abc import AsyncIterator
from typing import Final

from quorate.kernel.errors import TooLarge
from quorate.protocols.transactions import END, RESERVED, SCANNED_COUNT_MAX, Scan, split_expiry
from quorate.server.ranges.gateway import Gateway
from quorate.store import Cursors, Reply, ScanOptions, prefix_end, range_calls

_PAGE_ROW_COUNT: Final = 1_000


class KeyListing:
    """Lists the keys of a keyspace that has a whole Redis database."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._cursors = Cursors()

    async def run(self, args: list[bytes]) -> Reply:
        """Run a command. Raise CommandError for invalid options."""
        is_scan = args[0] == b"SCAN"
        options = ScanOptions(args[1:] if is_scan else [b"0", b"MATCH", *(args[1:] or [b"*"])], 0, takes_type=True)
        if is_scan:
            keys, resume = await anext(self._pages(options, min(options.count, _PAGE_ROW_COUNT)), ([], None))
            return [b"%d" % (self._cursors.give(0, resume) if resume else 0), keys]
        if args[0] == b"DBSIZE":
            return sum([len(keys) async for keys, _resume in self._pages(options, _PAGE_ROW_COUNT)])
        found: list[Reply] = []
        async for keys, _resume in self._pages(options, _PAGE_ROW_COUNT):
            found += keys
            if len(found) > SCANNED_COUNT_MAX:
                raise TooLarge(f"KEYS may return {SCANNED_COUNT_MAX:,} keys; use SCAN")
        return found

    async def _pages(self, options: ScanOptions, limit: int) -> AsyncIterator[tuple[list[Reply], bytes | None]]:
        """Yield matching keys, and where the next page starts."""
        prefix, at = options.glob.prefix if options.glob else b"", self._gateway.clock.now()
        # An unknown cursor starts again, which the guarantees of SCAN allow.
        start, end = (
            max(prefix, self._cursors.key_of(0, options.cursor) or b""),
            min(prefix_end(prefix) or END, RESERVED),
        )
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
