"""The synchronous versions of `RangeKeyspace` and `RangeTransaction`."""

from collections.abc import Callable
from types import TracebackType
from typing import Self, TypeVar

from quorate.api.blocking.bridge import Twin, blocking, iterated, wrapped
from quorate.client import Isolation, RangeKeyspace, RangeTransaction
from quorate.kernel.errors import Conflict

T = TypeVar("T")


class SyncRangeTransaction(Twin[RangeTransaction]):
    """See `RangeTransaction`."""

    get = blocking(RangeTransaction.get)
    get_many = blocking(RangeTransaction.get_many)
    scan = iterated(RangeTransaction.scan)

    def page(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first rows of a `scan` together, without a switch of threads for each."""

        async def collect() -> list[tuple[bytes, bytes]]:
            return [row async for row in self._inner.scan(start=start, end=end, limit=limit)]

        return self._loop.run(collect())

    def put(self, key: bytes | str, value: bytes | str | int) -> None:
        """Set a key when the transaction commits."""
        self._inner.put(key, value)

    def delete(self, key: bytes | str) -> None:
        """Remove a key when the transaction commits."""
        self._inner.delete(key)

    @property
    def commit_time(self) -> int:
        """The time of its writes, in microseconds since 1970; 0 before the commit."""
        return self._inner.commit_time

    def __enter__(self) -> Self:
        self._loop.run(self._inner.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._loop.run(self._inner.__aexit__(kind, error, trace))


class SyncRangeKeyspace(Twin[RangeKeyspace]):
    """See `RangeKeyspace`."""

    get = blocking(RangeKeyspace.get)
    get_many = blocking(RangeKeyspace.get_many)
    put = blocking(RangeKeyspace.put)
    delete = blocking(RangeKeyspace.delete)
    now = blocking(RangeKeyspace.now)
    ranges = blocking(RangeKeyspace.ranges)
    scan = iterated(RangeKeyspace.scan)
    changes = iterated(RangeKeyspace.changes)
    feed = iterated(RangeKeyspace.feed)
    transaction = wrapped(RangeKeyspace.transaction, SyncRangeTransaction)

    def run(
        self, body: Callable[[SyncRangeTransaction], T], *, isolation: Isolation | None = None, retry_for: float = 10.0
    ) -> T:
        """Run a function in a transaction, again after each conflict; see `RangeKeyspace.run`."""
        attempts = self._inner.attempts(isolation, retry_for)
        while True:
            try:
                with SyncRangeTransaction(self._loop, attempts.current) as tx:
                    return body(tx)
            except Conflict as cause:
                self._loop.run(attempts.retry(cause))
