"""RangeKeyspace: single operations, scans, reads of the past, and transactions that are retried."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from datetime import UTC, datetime, timedelta
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, TypeAlias, TypeVar

from quorate.base.common.range_indexes import Term
from quorate.base.common.range_messages import SECOND_US, Commit, Describe, Get, Keys, RangeInfo, Row, Scan, Span
from quorate.base.common.range_values import Plain
from quorate.client import signatures
from quorate.client.executor import Executor
from quorate.client.locks import Held
from quorate.client.ranges.channel import PAGE_ROW_COUNT, Channel, page_size, to_value
from quorate.client.ranges.feed import Committed, earliest
from quorate.client.ranges.pages import STORED_SPANS, check_pages, value_at
from quorate.client.ranges.transaction import Isolation, Owner, RangeTransaction
from quorate.client.values import Key, Value
from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import Conflict, TimedOut, UsageError

P = ParamSpec("P")
T = TypeVar("T")
Moment: TypeAlias = int | datetime
"""A time from `now`, `put` or `commit_time` (microseconds since 1970), or a datetime with a time zone."""

RETRY_FOR_S: Final = 10.0
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_WRONG_UNIT: Final = range(10**9, 10**13)


class Version(NamedTuple):
    """One write of a key; the value of a deletion is None."""

    key: bytes
    time: int
    value: Plain | None


class Attempts:
    """The attempts of one transaction."""

    def __init__(
        self,
        channel: Channel,
        isolation: Isolation | None,
        retry_for: TimeSpan,
        db: Owner | None = None,
        while_held: Held | None = None,
    ) -> None:
        self._begin = functools.partial(RangeTransaction, channel, isolation, db=db, while_held=while_held)
        self.current = self._begin()
        self._channel = channel
        self._deadline = channel.executor.env.clock.now() + _checked_span(retry_for, "retry_for") * 1e9

    async def retry(self, cause: Conflict) -> None:
        """Prepare the next attempt. Raise the conflict if it is not that of the transaction, or the time is over."""
        executor = self._channel.executor
        if cause is not self.current.conflict:
            raise cause
        if executor.env.clock.now() >= self._deadline:
            raise Conflict(
                f"{cause} (attempt {self.current.attempt}). Inside a transaction, write only through that "
                "transaction: a write through the keyspace conflicts with it"
            ) from None
        await asyncio.sleep(executor.rng.random() * min(2 ** (self.current.attempt - 1), 64) / 1_000)
        self.current = self._begin(self.current)


class RangeKeyspace:
    """A keyspace with `placement.by = "range"`. Keys are given without its prefix.

    Writes are applied once, even if a node fails. They raise DefiniteError if they did not happen, and IndefiniteError
    if that is unknown. Reads before the last `history_s` seconds raise HistoryCollected.
    """

    def __init__(self, executor: Executor, name: str, db: Owner | None = None) -> None:
        self.name = name
        self.db: Any = db  # for its user, the whole `Database`
        self._channel = Channel(executor, name, db)

    @signatures.get
    async def get(self, key: Key, kind: Any = None, *, as_of: Moment | None = None, staleness: TimeSpan = 0.0) -> Any:
        """Return the value of a key, or None. Without options, the read is linearizable.

        Args:
            key: The key.
            kind: The type of the result; see `Database.get`.
            as_of: Read the value that it had at this time.
            staleness: Accept a value that is at most this old, so that a follower can answer alone.
        """
        return (await self.get_many([key], kind, as_of=as_of, staleness=staleness))[0]

    @signatures.get_many
    async def get_many(
        self, keys: Iterable[Key], kind: Any = None, *, as_of: Moment | None = None, staleness: TimeSpan = 0.0
    ) -> list[Any]:
        """Return the values of several keys from one snapshot; see `get`."""
        names, at, read = self._channel.to_keys(keys), to_time(as_of), self._channel.origins.reader(kind)
        staleness_us = int(_checked_span(staleness, "staleness") * SECOND_US)
        if at and staleness_us:
            raise UsageError("give as_of or staleness, not both")
        if not names:
            return []
        page = await self._channel.ask(Get(sorted(set(names)), at, staleness_us, is_latest=not (at or staleness_us)))
        found = {key: to_value(key, value) for key, _time, value in page.rows if value is not None}
        return [read(name, found.get(name)) for name in names]

    async def put(self, key: Key, value: Value, *, ttl: TimeSpan | None = None) -> int:
        """Set a key; return the commit time. It expires after `ttl`; without `ttl`, never."""
        if ttl is not None:
            await self._channel.prepare()
        name, origins = self._channel.to_key(key), self._channel.origins
        await origins.refresh(name, value, self.get)
        return await self._write(name, self._channel.to_stored(origins.encode(name, value), ttl))

    async def delete(self, key: Key) -> int:
        """Remove a key, if it exists; return the commit time."""
        self._channel.origins.forget(self._channel.to_key(key))
        return await self._write(self._channel.to_key(key), None)

    async def _write(self, key: bytes, stored: bytes | None) -> int:
        async def body(tx: RangeTransaction) -> RangeTransaction:
            tx.put_stored(key, stored)
            return tx

        await self._channel.prepare()
        vote = await self._channel.indexer.commit(Commit(self._channel.new_id(), 0, Keys(), {key: stored}))
        if vote.kind == "forgotten":
            raise TimedOut("the outcome is no longer known; the write may have committed")
        return vote.time or (await self.run(body)).commit_time

    @signatures.scan_pairs
    async def scan(
        self,
        prefix: Key = b"",
        kind: Any = None,
        *,
        start: Key = b"",
        end: Key | None = None,
        limit: int | None = None,
        as_of: Moment | None = None,
    ) -> AsyncIterator[tuple[bytes, Any]]:
        """Yield keys and values in order, all as of one time (default: `now`); `end` is not included."""
        read, yielded_count = self._channel.origins.reader(kind), 0
        async for page in self._channel.pages(
            Scan(*self._channel.to_span(prefix, start, end), to_time(as_of), page_size(limit))
        ):
            for key, _time, value in page.rows:
                yield self._channel.from_key(key), read(key, to_value(key, value or b""))
                yielded_count += 1
                if yielded_count == limit:
                    return

    async def pages(
        self, prefix: Key = b"", *, start: Key = b"", end: Key | None = None, as_of: Moment | None = None
    ) -> AsyncIterator[list[tuple[bytes, bytes]]]:
        """Yield the rows of a `scan` in lists of up to about 1 MiB, which is faster."""
        async for page in self._channel.pages(
            Scan(*self._channel.to_span(prefix, start, end), to_time(as_of), PAGE_ROW_COUNT)
        ):
            yield [(self._channel.from_key(key), to_value(key, value)) for key, _time, value in page.rows if value]

    async def partitions(self, prefix: Key = b"", *, as_of: Moment | None = None) -> list[dict[str, Any]]:
        """Return the arguments of one `scan` per range, all at one snapshot. Any process may run and repeat them."""
        if self._channel.to_key(b""):
            raise UsageError(
                "tests have their own keys, which the clients of other processes do not see. For partitions() and "
                "map_reduce(), use a client of quorate.connect()"
            )
        (first, last), at = self._channel.to_span(prefix, b"", None), to_time(as_of) or await self.now()
        spans = [(max(first, one.start), min(last, one.end or last)) for one in await self.ranges()]
        return [{"start": start, "end": end, "as_of": at} for start, end in spans if start < end]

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
        as_of: Moment | None = None,
    ) -> list[tuple[bytes, Any]]:
        """Return the keys and values that an index lists, from one snapshot, ordered by the field and then by key.

        Args:
            index: Its declared name.
            value: The value of the field. None finds null, arrays, objects, and JSON that does not parse.
            kind: The type of the values; see `Database.get`.
            low: Instead of `value`, the lowest value. It needs a global index.
            high: The highest value, which is included.
            prefix: Only these keys. With a local index, only their ranges are asked.
            limit: At most this many.
            as_of: The time of the snapshot. Default: `now`.
        """
        async with self.transaction(isolation="snapshot") as tx:
            tx.read_time, tx._origins = to_time(as_of), self._channel.origins
            found: list[tuple[bytes, Any]]
            found = await tx.find(index, value, kind, low=low, high=high, prefix=prefix, limit=limit)
        return found

    async def changes(
        self, since: Moment, until: Moment, prefix: Key = b"", *, start: Key = b"", end: Key | None = None
    ) -> AsyncIterator[Version]:
        """Yield all writes with since < time <= until, ordered by key and then by time. No more can appear later."""
        async for key, time, stored in self.stored_rows(
            to_time(since), until, self._channel.to_span(prefix, start, end)
        ):
            yield Version(self._channel.from_key(key), time, await value_at(self._channel, key, time, stored))

    async def stored_rows(self, since: int | None, until: Moment, span: Span | None = None) -> AsyncIterator[Row]:
        """Like `changes`, or `scan` if `since` is None, but values include their type and expiry, for backups.

        Without a span, the rows with the pages of large collections follow those of the keys.
        """
        for one in STORED_SPANS if span is None else [span]:
            async for page in self._channel.pages(Scan(*one, to_time(until), PAGE_ROW_COUNT, since)):
                for row in page.rows:
                    yield row

    async def check_pages(self) -> list[str]:
        """Read the whole keyspace; return a sentence for each large Redis collection with leaked or missing pages."""
        return await check_pages(self._channel, await self.now())

    async def feed(self, since: Moment, prefix: Key = b"", *, poll: TimeSpan = 1.0) -> AsyncIterator[Committed]:
        """Yield whole transactions in commit order, forever. A poll that finds none yields an item without writes.

        Args:
            since: Start after this time: that of the last item that was handled, or the `as_of` of a scan.
            prefix: Only the writes to these keys. Each poll visits all of them on the nodes.
            poll: Time between polls, once the feed has caught up.
        """
        reached, pause = to_time(since), _checked_span(poll, "poll")
        while True:
            now = max(reached, await self.now())
            commits, reached = await earliest(
                self.stored_rows(reached, now, self._channel.to_span(prefix, b"", None)), now
            )
            for time, writes in commits or [(reached, {})]:
                values = {key: await value_at(self._channel, key, time, writes[key]) for key in writes}
                yield Committed(time, {self._channel.from_key(key): value for key, value in values.items()})
            if reached == now:
                await asyncio.sleep(pause)

    async def now(self) -> int:
        """Return a time that includes everything this client has read or written. Any process can use it as `as_of`."""
        await self._channel.ask(Describe())
        return self._channel.time

    async def ranges(self) -> list[RangeInfo]:
        """Return all ranges in order. They cover all keys, but may have split, merged or moved since."""
        ranges: list[RangeInfo] = (await self._channel.ask(Describe(with_ranges=True))).ranges
        return ranges

    def transaction(self, *, isolation: Isolation | None = None, while_held: Held | None = None) -> RangeTransaction:
        """Return a transaction for `async with`. A block cannot be repeated, so it may raise Conflict; see `run`."""
        return RangeTransaction(self._channel, isolation, db=self.db, while_held=while_held)

    def attempts(self, isolation: Isolation | None, retry_for: TimeSpan, while_held: Held | None = None) -> Attempts:
        """Return the state of a retry loop, for wrappers that cannot use `run`."""
        return Attempts(self._channel, isolation, retry_for, self.db, while_held)

    async def run(
        self,
        body: Callable[[RangeTransaction], Awaitable[T]],
        *,
        isolation: Isolation | None = None,
        retry_for: TimeSpan = RETRY_FOR_S,
        while_held: Held | None = None,
    ) -> T:
        """Run a function in a transaction, again after each conflict. At most one attempt commits.

        Args:
            body: It may run several times, so it should have no other effects.
            isolation: Default: that of the keyspace.
            retry_for: Time after which a conflict is raised.
            while_held: Commit only while this client holds a lock; otherwise raise Fenced.
        """
        attempts = self.attempts(isolation, retry_for, while_held)
        while True:
            try:
                async with attempts.current as tx:
                    return await body(tx)
            except Conflict as cause:
                await attempts.retry(cause)


def transactional(function: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Decorate a function, asynchronous or not, whose first argument is a transaction.

    Called with a database or a keyspace in ranges, it runs in a transaction of its own (see their `run`). Called with a
    transaction of either kind, it becomes a part of that one.
    """
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise UsageError(f"{function.__name__} is a generator, which would run after the commit; return a list")
    is_async = inspect.iscoroutinefunction(function)

    @functools.wraps(function)
    def call(target: Any, /, *args: P.args, **options: P.kwargs) -> T:
        if not hasattr(target, "run"):
            if is_async and hasattr(target, "__enter__"):
                raise UsageError(f"{function.__name__} is asynchronous, but its transaction is not; remove `async`")
            return function(target, *args, **options)
        if is_async != inspect.iscoroutinefunction(target.run):
            raise UsageError(
                f"{function.__name__} and its database or keyspace must both be asynchronous, or both synchronous"
            )
        result: T = target.run(lambda tx: function(tx, *args, **options))
        return result

    return call


def to_time(moment: Moment | None) -> int:
    """Return microseconds since 1970, or 0 for None. Raise UsageError."""
    if moment is None:
        return 0
    time = (moment - _EPOCH) // timedelta(microseconds=1) if isinstance(moment, datetime) and moment.tzinfo else moment
    if not isinstance(time, int) or not 0 < time < 1 << 62:
        raise UsageError(f"a time must be microseconds since 1970 or a datetime with a time zone, got {moment!r}")
    if time in _WRONG_UNIT:
        raise UsageError(f"a time must be microseconds since 1970, got {time}, which looks like seconds or ms")
    return time


def format_time(time: int) -> str:
    """Return a commit time together with its date."""
    try:
        return f"{time} ({(_EPOCH + timedelta(microseconds=time)).isoformat()})"
    except OverflowError:
        return str(time)


def _checked_span(span: TimeSpan, what: str) -> float:
    span_s = parse_span(span, what)
    if not 0 <= span_s <= 86_400:
        raise UsageError(f"{what} must be from 0 to 86400 seconds, got {span!r}")
    return span_s
