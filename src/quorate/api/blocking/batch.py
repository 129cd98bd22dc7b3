"""The task of `map_reduce`. It only reads a fixed span at a fixed time, so an executor may run it again."""

from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Final, TypeAlias, TypeVar

from quorate.client import RangeKeyspace

K = TypeVar("K")
V = TypeVar("V")
Mapper: TypeAlias = Callable[[bytes, bytes], Iterable[tuple[K, V]]]

_PAGE_ROW_COUNT: Final = 100


def reduce_pairs(reducer: Callable[[V, V], V], groups: Iterable[Iterable[tuple[K, V]]]) -> dict[K, V]:
    """Combine the values of equal keys, from left to right."""
    totals: dict[K, V] = {}
    for pairs in groups:
        for key, value in pairs:
            totals[key] = reducer(totals[key], value) if key in totals else value
    return totals


def map_span(
    connect: Callable[[], Any], name: str, mapper: Mapper[K, V], reducer: Callable[[V, V], V], scan: dict[str, Any]
) -> dict[K, V]:
    """Map and reduce the rows of one scan, on a connection of its own."""
    with connect() as db:
        pages = db.ranges(name)._pages(**scan)
        return reduce_pairs(reducer, (mapper(key, value) for page in pages for key, value in page))


async def pages_of(keyspace: RangeKeyspace, /, **scan: Any) -> AsyncIterator[list[tuple[bytes, bytes]]]:
    """Yield the rows of a scan in lists, which saves a switch of threads for each row."""
    page = []
    async for row in keyspace.scan(**scan):
        page.append(row)
        if len(page) == _PAGE_ROW_COUNT:
            yield page
            page = []
    yield page
