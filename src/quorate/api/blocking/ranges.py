"""The synchronous versions of `RangeKeyspace` and `RangeTransaction`."""

from collections.abc import Callable
from concurrent.futures import Executor
from types import TracebackType
from typing import Any, Self, TypeVar, overload

from quorate.api.blocking import signatures
from quorate.api.blocking.batch import BatchJob, DaskClient, K, Mapper, V, arrow_reader, check_executor
from quorate.api.blocking.batch_results import publishing
from quorate.api.blocking.bridge import Twin, blocking, finished, immediate, iterated, wrapped
from quorate.client import Held, Isolation, Key, RangeKeyspace, RangeTransaction, to_bytes
from quorate.kernel import TimeSpan
from quorate.kernel.errors import Conflict, UsageError

T = TypeVar("T")


class SyncRangeTransaction(Twin[RangeTransaction]):
    """See `RangeTransaction`."""

    get = signatures.get(RangeTransaction.get)
    get_many = signatures.get_many(RangeTransaction.get_many)
    find = signatures.find(RangeTransaction.find)
    scan = signatures.scan_pairs(RangeTransaction.scan)
    commit = blocking(RangeTransaction.commit)
    reverse_page = blocking(RangeTransaction.reverse_page)
    check_reads = blocking(RangeTransaction.check_reads)
    put = immediate(RangeTransaction.put)
    delete = immediate(RangeTransaction.delete)
    execute = immediate(RangeTransaction.execute)
    require = immediate(RangeTransaction.require)
    expect = immediate(RangeTransaction.expect)
    forget_read = immediate(RangeTransaction.forget_read)
    raise_conflict = immediate(RangeTransaction.raise_conflict)

    def page(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first rows of a `scan` together, without a switch of threads for each."""

        async def collect() -> list[tuple[bytes, bytes]]:
            return [row async for row in self._inner.scan(start=start, end=end, limit=limit)]

        return self._loop.run(collect())

    def tx_in(self, keyspace: "SyncRangeKeyspace | str") -> "SyncRangeTransaction":
        """Return the part of this transaction in a keyspace in ranges; see `Transaction.tx_in`."""
        return SyncRangeTransaction(
            self._loop, self._inner.tx_in(keyspace if isinstance(keyspace, str) else keyspace._inner)
        )

    @property
    def replies(self) -> list[Any]:
        """After the commit, the replies to `execute` and to the commands of services."""
        return self._inner.replies

    def inherit_reads(self, earlier: "SyncRangeTransaction", *, ignored: tuple[bytes, bytes]) -> None:
        """Take over the reads of an earlier transaction; see `RangeTransaction.inherit_reads`."""
        self._loop.run(self._inner.inherit_reads(earlier._inner, ignored=ignored))

    @property
    def conflict_key(self) -> bytes | None:
        """The key of the conflict that ended it, if that is known."""
        return self._inner.conflict_key

    @property
    def commit_time(self) -> int:
        """The time of its writes, in microseconds since 1970; 0 before the commit."""
        return self._inner.commit_time

    def __enter__(self) -> Self:
        if not self._inner.maybe_begin_locally():
            self._loop.run(self._inner.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._inner.maybe_end_locally():
            self._loop.run(self._inner.__aexit__(kind, error, trace))


class SyncRangeKeyspace(Twin[RangeKeyspace]):
    """See `RangeKeyspace`."""

    get = signatures.get(RangeKeyspace.get)
    get_many = signatures.get_many(RangeKeyspace.get_many)
    find = signatures.find(RangeKeyspace.find)
    put = blocking(RangeKeyspace.put)
    delete = blocking(RangeKeyspace.delete)
    now = blocking(RangeKeyspace.now)
    ranges = blocking(RangeKeyspace.ranges)
    check_pages = blocking(RangeKeyspace.check_pages)
    scan = signatures.scan_pairs(RangeKeyspace.scan)
    changes = iterated(RangeKeyspace.changes)
    feed = iterated(RangeKeyspace.feed)
    transaction = wrapped(RangeKeyspace.transaction, SyncRangeTransaction)
    pages = iterated(RangeKeyspace.pages)
    partitions = blocking(RangeKeyspace.partitions)

    def to_arrow(
        self,
        prefix: bytes | str = b"",
        *,
        start: bytes | str = b"",
        end: bytes | str | None = None,
        as_of: int | None = None,
        text: bool = False,
    ) -> Any:
        """Return a `scan` as a `pyarrow.RecordBatchReader`. Its columns key and value are binary, or UTF-8 `text`."""
        at = self.now() if as_of is None else as_of
        return arrow_reader(self.pages(prefix, start=start, end=end, as_of=at), is_text=text)

    @overload
    def map_reduce(
        self,
        mapper: Mapper[K, V],
        reducer: Callable[[V, V], V],
        *,
        executor: Executor | DaskClient,
        connect: Callable[[], object],
        prefix: bytes | str = b"",
        as_of: int | None = None,
    ) -> dict[K, V]: ...
    @overload
    def map_reduce(
        self,
        mapper: Mapper[K, V],
        reducer: Callable[[V, V], V],
        *,
        executor: Executor | DaskClient,
        connect: Callable[[], object],
        prefix: bytes | str = b"",
        as_of: int | None = None,
        into: "SyncRangeKeyspace",
        name: Key,
    ) -> int: ...
    def map_reduce(
        self,
        mapper: Mapper[K, V],
        reducer: Callable[[V, V], V],
        *,
        executor: Executor | DaskClient,
        connect: Callable[[], object],
        prefix: bytes | str = b"",
        as_of: int | None = None,
        into: "SyncRangeKeyspace | None" = None,
        name: Key = b"",
    ) -> dict[K, V] | int:
        """Process one snapshot with one task per range. Return the results, or store them and return their number.

        Stored results appear all at once: the key `name` then holds their prefix. Read it and them in one transaction,
        as in `tx.get(tx.get(name) + key)`. During a run, and after it has failed, it names the previous results.

        Args:
            mapper: Returns pairs for a key and its value. It may run several times, and must return the same pairs.
            reducer: Combines two values of pairs with the same key. It must be associative.
            executor: A Dask client, whose workers shuffle the pairs; or a pool, which sends them through this process.
            connect: Opens the database in a worker, such as `partial(quorate.sync.connect, url)`.
            prefix: Only these keys.
            as_of: The time of the snapshot. Default: `now`.
            into: The keyspace for the results. Their keys and values must be what `put` accepts.
            name: The name of the results there. They replace earlier ones, which are deleted.

        Raises:
            Fenced: A later run with the same name has begun. Errors of tasks are raised too.
        """
        check_executor(executor, is_stored=into is not None)
        job = BatchJob(connect, self._inner.name, mapper, reducer)
        if into is None and not name:
            return job.collect(executor, self.partitions(prefix, as_of=as_of))
        if not isinstance(into, SyncRangeKeyspace) or not name:
            raise UsageError(f"into must be a keyspace from db.ranges(), with a name; got {into!r} and {name!r}")
        if into._inner.name == self._inner.name and to_bytes(name).startswith(to_bytes(prefix)):
            raise UsageError(f"the results {name!r} would be input of the next run; give a prefix that excludes them")
        scans = self.partitions(prefix, as_of=as_of)
        with publishing(into, to_bytes(name)) as run:
            return job.store(executor, scans, into._inner.name, run)

    def run(
        self,
        body: Callable[[SyncRangeTransaction], T],
        *,
        isolation: Isolation | None = None,
        retry_for: TimeSpan = 10.0,
        while_held: Held | None = None,
    ) -> T:
        """Run a function in a transaction, again after each conflict; see `RangeKeyspace.run`."""
        attempts = self._inner.attempts(isolation, retry_for, while_held)
        while True:
            try:
                with SyncRangeTransaction(self._loop, attempts.current) as tx:
                    return finished(body(tx))
            except Conflict as cause:
                self._loop.run(attempts.retry(cause))
