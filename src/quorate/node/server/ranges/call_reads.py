"""Reads what Redis calls need: their keys, and the keys that were added to spans that a transaction has scanned."""

from collections.abc import Sequence
from typing import Final

from quorate.node.server.ranges.gateway import Gateway
from quorate.node.store import phantoms, prefix_end, range_calls
from quorate.protocols.transactions import (
    KEY_BYTES_MAX,
    RESERVED,
    STRING,
    Get,
    Keys,
    Rows,
    Scan,
    Span,
    joined_spans,
    split_expiry,
)

_PAGE_ROW_COUNT: Final = 1_000


async def read_for(gateway: Gateway, calls: Sequence[range_calls.Call], prefix: bytes) -> tuple[Rows, Keys]:
    """Return the rows for calls from one snapshot, and the keys that their commit must compare."""
    keys = sorted({key for call in calls for key in call.keys})
    read = await gateway.get(Get(keys, is_latest=True)) if keys else Rows(0, [])
    checks = [args for call in calls for args in call.commands if args[0] == phantoms.COMMAND and len(args) > 2]
    if not checks:
        return read, Keys(keys)
    # The spans may reach into other ranges, which have later commits than those of the keys.
    at = max(read.at, gateway.clock.now())
    rows = {row[0]: row for row in (await gateway.get(Get(keys, at))).rows} if keys else {}
    spans = []
    for _, start, end, *known in checks:
        span = start[len(prefix) :], end[len(prefix) :] if end and end.startswith(prefix) else RESERVED
        spans.append(_within_limits(span))
        # The calls may delete their own keys before the check, so those do not end the search.
        if (key := await _first_other(gateway, span, at, {*keys, *(key[len(prefix) :] for key in known)})) is not None:
            rows.setdefault(key, (key, at, STRING))  # only its existence matters
    return Rows(at, list(rows.values())), Keys(keys, joined_spans(spans))


def _within_limits(span: Span) -> Span:
    """Return a span that includes another, with bounds that a range accepts."""
    start, end = span
    if len(end) > KEY_BYTES_MAX:
        end = prefix_end(end[:KEY_BYTES_MAX]) or RESERVED
    return start[:KEY_BYTES_MAX], min(end, RESERVED)


async def _first_other(gateway: Gateway, span: Span, at: int, known: set[bytes]) -> bytes | None:
    start, end = _within_limits(span)
    while start < end:
        page = await gateway.scan(Scan(start, end, at, min(len(known) + 1, _PAGE_ROW_COUNT)))
        for key, _time, stored in page.rows:
            has_expired = 0 < split_expiry(stored or b"")[0] <= at // 1_000
            if not has_expired and key not in known and span[0] <= key < span[1]:
                return key
        start = page.resume[0]
    return None
