"""What a transaction over ranges reads: one snapshot with its own writes. The commit compares what is noted here."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any, Literal, TypeAlias

from quorate.base.common.range_indexes import Catalog, Term, entry_of, entry_span, to_terms
from quorate.base.common.range_messages import CATALOG, STRING, Describe, Get, Row, Scan, Span
from quorate.base.common.range_values import term_of
from quorate.client import signatures
from quorate.client.origins import Origins
from quorate.client.ranges.channel import Channel, page_size, to_value
from quorate.client.values import Key, ValueReader
from quorate.kernel.errors import Refused, TooLarge, UsageError

Page: TypeAlias = list[tuple[bytes, bytes]]


class RangeReads:
    """The reads of a `RangeTransaction`."""

    def __init__(self, channel: Channel, isolation: str) -> None:
        self.isolation = isolation
        # The time of its reads: microseconds since 1970; 0 until it is known.
        self.read_time = 0
        self._channel = channel
        self._origins = Origins(channel.origins)
        self._stage: Literal["new", "open", "ended"] = "new"
        self._reads: set[bytes] = set()
        self._spans: list[Span] = []
        self._scanned_count = 0
        self._writes: dict[bytes, bytes | None] = {}
        # Keys that were read with `lock=True`.
        self._guarded: set[bytes] = set()
        self._first_read = asyncio.Lock()

    def _require_open(self) -> None:
        if self._stage != "open":
            raise UsageError("a transaction can be used only inside its `with` block")

    async def _read(self, keys: list[bytes], *, is_guarded: bool) -> dict[bytes, bytes | None]:
        is_fresh = self.isolation == "read-committed"
        async with contextlib.nullcontext() if self.read_time else self._first_read:
            page = await self._channel.ask(Get(keys, 0 if is_fresh else self.read_time))
            if is_guarded or not is_fresh:
                self.read_time = min(self.read_time or page.at, page.at)
        self._reads.update(keys)
        if is_guarded:
            self._guarded.update(keys)
        return {key: value for key, _time, value in page.rows}

    @signatures.scan_pairs
    def scan(
        self, prefix: Key = b"", kind: Any = None, *, start: Key = b"", end: Key | None = None, limit: int | None = None
    ) -> AsyncIterator[tuple[bytes, Any]]:
        """Yield keys and values in order, including earlier writes of this transaction; `end` is not included.

        At the serializable levels, the commit fails if a key was added, changed or removed in the part that was read.
        """
        pages = self._pages(self._channel.to_span(prefix, start, end), page_size(limit), self._writes)
        return _rows_of(self._channel, pages, limit, self._origins.reader(kind))

    async def _pages(
        self,
        span: Span,
        row_count: int,
        own: dict[bytes, bytes | None],
        at: int = 0,
        where: tuple[str, bytes] | None = None,
    ) -> AsyncIterator[Page]:
        """Yield the stored values of a span with own writes applied, and record how far it was read."""
        self._require_open()
        at = at if self.isolation == "read-committed" else await self._fix_time()
        (first, last), place = span, len(self._spans)
        own, reached = {key: value for key, value in own.items() if first <= key < last}, first
        self._spans.append((first, first))
        async for page in self._channel.pages(Scan(first, last, at, row_count, where=where)):
            self._require_open()
            pairs = [(key, value) for key, _time, value in page.rows if value]
            if written := {key: value for key, value in own.items() if reached <= key < page.resume[0]}:
                pairs = [(key, value) for key, value in sorted((dict(pairs) | written).items()) if value]
            reached = page.resume[0]
            self._spans[place] = (first, reached)
            self._scanned_count += len(page.rows)
            yield pairs

    async def reverse_page(self, start: Key, end: Key, limit: int) -> Page:
        """Return the last rows of a `scan`, the last one first."""
        self._require_open()
        (first, reached), row_count = self._channel.to_span(b"", start, end), page_size(limit)
        at = 0 if self.isolation == "read-committed" else await self._fix_time()
        rows: Page = []
        while first < reached and len(rows) < limit:
            page = await self._channel.ask(Scan(first, reached, at, row_count, knows_pages=True, is_reverse=True))
            at, last, reached = page.at, reached, page.resume[0]
            self._spans.append((reached, last))
            self._scanned_count += len(page.rows)
            found = {key: value for key, _time, value in page.rows}
            found |= {key: value for key, value in self._writes.items() if reached <= key < last}
            rows += [(key, value) for key, value in sorted(found.items(), reverse=True) if value]
        return [(self._channel.from_key(key), to_value(key, stored)) for key, stored in rows[:limit]]

    @signatures.find
    async def find(
        self,
        index: str,
        value: Term = None,
        kind: Any = None,
        *,
        low: Term = None,
        high: Term = None,
        prefix: Key = b"",
        limit: int | None = None,
    ) -> list[tuple[bytes, Any]]:
        """Search an index, including earlier writes of this transaction; see `RangeKeyspace.find`.

        At the serializable levels, the commit fails if the result has changed; with a local index, if any key with the
        prefix has changed.
        """
        self._require_open()
        terms, span, row_count = to_terms(value, low, high), self._channel.to_span(prefix, b"", None), page_size(limit)
        field, is_global = await self._channel.find_index(index)
        if is_global:
            pages = self._indexed_pages(field, terms, span, row_count)
        elif terms[0] == terms[1]:
            own = {key: one if term_of(one, field) == terms[0] else None for key, one in self._writes.items()}
            pages = self._pages(span, row_count, own, where=(field, terms[0]))
        else:
            raise UsageError(f'the local index {index} finds only equal values; low and high need kind = "global"')
        return [row async for row in _rows_of(self._channel, pages, limit, self._origins.reader(kind))]

    async def _indexed_pages(
        self, field: str, terms: tuple[bytes, bytes], span: Span, row_count: int
    ) -> AsyncIterator[Page]:
        read = await self._channel.ask(
            Get([CATALOG], 0 if self.isolation == "read-committed" else await self._fix_time())
        )
        if field not in Catalog.from_stored(read.rows[0][2]).ready:
            raise Refused(f"the global index on {field!r} is not complete at the time of this read; try again later")
        self._reads.add(CATALOG)  # after a drop, writers no longer change the entries that this commit compares
        own: dict[bytes, bytes | None] = {entry_of(field, *write): STRING + write[0] for write in self._writes.items()}
        async for page in self._pages(entry_span(field, *terms), row_count, own, read.at):
            listed = [(entry, stored[1:]) for entry, stored in page if span[0] <= stored[1:] < span[1]]
            keys = [key for entry, key in listed if entry in own or key not in self._writes]
            self._reads.update(keys)
            values = {key: value for key, _time, value in await self._fetch(sorted(keys), read.at)} | self._writes
            yield [(key, one) for key in keys if (one := values[key]) and terms[0] <= term_of(one, field) <= terms[1]]

    async def _fetch(self, keys: list[bytes], at: int) -> list[Row]:
        """Read sorted keys, with several requests if their values are large."""
        try:
            return (await self._channel.ask(Get(keys, at))).rows if keys else []
        except TooLarge:
            return await self._fetch(keys[::2], at) + await self._fetch(keys[1::2], at)

    async def _fix_time(self) -> int:
        async with self._first_read:
            if not self.read_time:
                await self._channel.ask(Describe())
                self.read_time = self._channel.time
        return self.read_time


async def _rows_of(
    channel: Channel, pages: AsyncIterator[Page], limit: int | None, read: ValueReader
) -> AsyncIterator[tuple[bytes, Any]]:
    """Yield the keys and values of pages, up to a limit."""
    yielded_count = 0
    async for page in pages:
        for key, stored in page:
            yield channel.from_key(key), read(key, to_value(key, stored))
            yielded_count += 1
            if yielded_count == limit:
                return
