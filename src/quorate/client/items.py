"""What reads return, and how `Database` and `Transaction` list keys."""

from collections.abc import AsyncIterator
from typing import Final, Generic, NamedTuple, TypeVar

from quorate.base.common.keys import prefix_end
from quorate.client.executor import Executor
from quorate.client.values import Key, to_bytes
from quorate.kernel.errors import TooLarge

V = TypeVar("V", default=bytes)

SCAN_PAGE_COUNT: Final = 256


class Versioned(NamedTuple, Generic[V]):
    """A value and the revision of its last change; (None, 0) if the key is absent."""

    value: V | None
    version: int


class Item(NamedTuple, Generic[V]):
    """A key with its state. The value is None if it is not a string (a hash, a list …)."""

    key: bytes
    value: V | None
    version: int


class Siblings(NamedTuple, Generic[V]):
    """The concurrent values of a key, and a token that covers them."""

    values: list[V]
    token: bytes


def to_bounds(prefix: Key, start: Key | None, end: Key | None) -> tuple[bytes, bytes]:
    """Return the first key of a scan, and the key before which it ends; b"" if it has no end."""
    first = max(to_bytes(prefix), to_bytes(start) if start is not None else b"")
    ends = [bound for bound in (prefix_end(to_bytes(prefix)), to_bytes(end or b"")) if bound]
    return first, min(ends, default=b"")


async def items_in(executor: Executor, first: bytes, last: bytes, limit: int | None) -> AsyncIterator[Item]:
    """Yield all keys between two bounds. The limit of the caller only sets the size of the pages."""
    page_count = min(limit or SCAN_PAGE_COUNT, SCAN_PAGE_COUNT)
    while True:
        try:
            page = await executor.read([b"QUORATE.SCAN", first, last, b"%d" % page_count], "linearizable")
        except TooLarge:
            if page_count == 1:
                raise
            page_count = max(1, page_count // 16)  # the values are large
            continue
        for key, value, version in page:
            yield Item(key, value, version)
        if len(page) < page_count:
            return
        first = page[-1][0] + b"\x00"
