"""Reads the pages of large Redis collections, for change feeds and for a check of the whole keyspace."""

from collections.abc import AsyncIterator
from typing import Final

from quorate.base.common.keys import GARBAGE_ROWS, PAGES
from quorate.base.common.range_messages import RESERVED, Get, Row, Scan, Span
from quorate.base.common.range_values import Plain
from quorate.client.ranges.channel import PAGE_ROW_COUNT, Channel

STORED_SPANS: Final[tuple[Span, ...]] = ((b"", RESERVED), GARBAGE_ROWS, PAGES)
"""All rows that a backup needs."""


async def value_at(channel: Channel, key: bytes, time: int, stored: bytes | None) -> Plain | None:
    """Return a version of a key as built-in types."""
    from quorate.base.datatypes.plain import assemble  # most clients never need the formats of collections

    async def read(keys: list[bytes]) -> list[Row]:
        found: list[Row] = (await channel.ask(Get([key, *keys], time))).rows  # rights to the key cover its pages
        return found[1:]

    return await assemble(key, stored, read) if stored else None


async def _stored(channel: Channel, span: Span, at: int) -> AsyncIterator[tuple[bytes, bytes]]:
    async for page in channel.pages(Scan(*span, at, PAGE_ROW_COUNT)):
        for key, _time, stored in page.rows:
            yield key, stored or b""


async def check_pages(channel: Channel, at: int) -> list[str]:
    """Return a sentence for each collection with leaked or missing pages. Pages without a head are being removed."""
    from quorate.base.datatypes import rows

    # By owner row: the key, the pages that must be there, and the pages that were cut off.
    keys: dict[bytes, bytes] = {}
    roots: dict[bytes, list[bytes]] = {}
    cut: dict[bytes, list[bytes]] = {}
    problems = []
    async for key, stored in _stored(channel, (b"", RESERVED), at):
        if (head := rows.head_in(stored)) is not None:
            owner = RESERVED + head.file.id
            if keys.setdefault(owner, key) != key:
                problems.append(f"{key!r} has the pages of {keys[owner]!r}")
            roots.setdefault(owner, [tree.root for tree in head.trees() if tree.root])
    async for key, _stored_value in _stored(channel, GARBAGE_ROWS, at):
        owner = PAGES[0] + key[len(PAGES[0]) : rows.OWNER_BYTES]
        cut.setdefault(owner, []).append(key[rows.OWNER_BYTES :])
    for owner, key in keys.items():
        children, is_owned = dict[bytes, list[bytes]](), False
        async for row, stored in _stored(channel, (owner, owner + b"\xff"), at):
            if row == owner:
                is_owned = stored[1:] == key
            else:
                page = rows.decode_page(stored)
                children[row[len(owner) :]] = page.values if page.height else []
        missing_count = _take(children, roots[owner]) + (not is_owned)
        _take(children, cut.get(owner, []))
        problems += [f"{key!r}: {missing_count:,} pages are missing"] * bool(missing_count)
        problems += [f"{key!r}: {len(children):,} pages have leaked"] * bool(children)
    return problems


def _take(children: dict[bytes, list[bytes]], waiting: list[bytes]) -> int:
    """Remove some pages and all below them; return how many were not there."""
    missing_count = 0
    while waiting:
        below = children.pop(waiting.pop(), None)
        missing_count += below is None
        waiting += below or ()
    return missing_count
