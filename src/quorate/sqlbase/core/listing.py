"""Finds the databases of a keyspace."""

from collections.abc import AsyncIterator, Awaitable, Callable

from quorate.base.common.keys import prefix_end
from quorate.sqlbase.core.layout import PREFIX, Head, Layout, decode


async def database_sizes(
    first_in: Callable[[bytes, bytes], Awaitable[list[tuple[bytes, bytes]]]], after: str = ""
) -> AsyncIterator[tuple[str, int]]:
    """Yield the names and sizes of those that are not empty. The function returns the first key and value of a span.

    It reads one key of each database, because the first one is its head.
    """
    start, end = PREFIX + b"{", PREFIX + b"|"
    while rows := await first_in((after and prefix_end(Layout(after).prefix)) or start, end):
        key, value = rows[0]
        after = key.removeprefix(start).partition(b"}")[0].decode()
        if key == Layout(after).head and (size_bytes := decode(value, Head).size_bytes):
            yield after, size_bytes
