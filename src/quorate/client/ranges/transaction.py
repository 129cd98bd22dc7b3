"""A transaction over any keys. It reads one snapshot, keeps its writes in this process, and commits in one request.

The isolation level only decides which keys the commit compares.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable
from itertools import count
from types import TracebackType
from typing import Any, Final, Literal, NoReturn, Protocol, Self, TypeAlias, get_args

from quorate.base.common.keys import is_page_row
from quorate.base.common.range_messages import (
    DONE,
    KEY_COUNT_MAX,
    SCANNED_COUNT_MAX,
    Check,
    Claim,
    Commit,
    Get,
    Keys,
    Scan,
    Span,
    Vote,
    joined_spans,
)
from quorate.base.env import restarted
from quorate.client import signatures
from quorate.client.keyspace import to_ttl_ms
from quorate.client.locks import Held, check_held
from quorate.client.origins import Origins
from quorate.client.ranges.channel import PAGE_ROW_COUNT, Channel, to_value
from quorate.client.ranges.reads import RangeReads
from quorate.client.values import Key, Value
from quorate.kernel import TimeSpan, seconds
from quorate.kernel.errors import Conflict, HistoryCollected, OperationError, TimedOut, TooLarge, UsageError

Isolation: TypeAlias = Literal["read-committed", "snapshot", "serializable", "strict-serializable"]
ISOLATIONS: Final[tuple[Isolation, ...]] = get_args(Isolation)

_LOCK_WAIT: Final = seconds(10)
_RENEW_S: Final = 0.5
_CHECKED_SPAN_COUNT: Final = SCANNED_COUNT_MAX // PAGE_ROW_COUNT


class Named(Protocol):
    """A keyspace in ranges."""

    name: str


class _StoreTransaction(Protocol):
    has_conflict: bool

    def execute(self, *args: Key | float) -> None: ...
    def require(self, held: Held) -> None: ...
    def enlist(self, name: object, participant: Any) -> None: ...
    async def commit(self) -> list[Any]: ...


class Owner(Protocol):
    """What transactions need of their `Database`, which joins those of both kinds."""

    _origins: Origins

    def transaction(self) -> _StoreTransaction:
        """Return a transaction of the default keyspace."""

    def _part_in_ranges(self, outer: Any, keyspace: str) -> "RangeTransaction": ...


def owner_of(db: Owner | None) -> Owner:
    """Return the database of a transaction that gets a part in ranges. Raise UsageError if it has none."""
    if db is None:
        raise UsageError("only a transaction from db.transaction() can have a part in ranges")
    return db


class RangeTransaction(RangeReads):
    """One attempt of a transaction. Leaving its block commits it; an exception in the block cancels it.

    The commit raises Conflict or another DefiniteError if nothing was written, and IndefiniteError if that is unknown.
    """

    def __init__(
        self,
        channel: Channel,
        isolation: Isolation | None,
        previous: "RangeTransaction | None" = None,
        *,
        db: Owner | None = None,
        while_held: Held | None = None,
    ) -> None:
        if isolation is not None and isolation not in ISOLATIONS:
            raise UsageError(f"isolation must be one of {', '.join(ISOLATIONS)}, got {isolation!r}")
        super().__init__(channel, isolation or "")
        # The time of its writes: microseconds since 1970; 0 until it is known.
        self.commit_time = 0
        # The conflict that ended it, after which another attempt may succeed.
        self.conflict: Conflict | None = None
        self.conflict_key: bytes | None = None
        self.attempt: int = previous.attempt + 1 if previous else 1
        # The keys with advisory locks.
        self._claimed: set[bytes] = set()
        # Later attempts keep the age of the first one, and lock their keys before they read.
        self._owner: bytes = previous._owner if previous else b""
        self._contended: set[bytes] = previous._keys_to_lock() if previous else set()
        self._renewal: asyncio.Task[None] | None = None
        self.db: Any = db
        # After the commit: the replies to `execute` and to the commands of services.
        self.replies: list[Any] = []
        self._expected: dict[bytes, int] = {}
        # Its parts in other keyspaces, by name.
        self._others: dict[str, RangeTransaction] = {}
        # They add to the transaction of the default keyspace that commits with this one.
        self._steps: list[Callable[[_StoreTransaction], Awaitable[None]]] = []
        # Values and times to live that were set before the time of the keyspace was known.
        self._expiring: dict[bytes, tuple[bytes, float]] = {}
        if while_held is not None:
            self.require(while_held)

    def _keys_to_lock(self) -> set[bytes]:
        keys = self._guarded if self.attempt == 1 else {*self._compared().points, *self._writes}
        return keys if len(keys) <= KEY_COUNT_MAX else set()

    def _fill_defaults(self) -> None:
        self.isolation = self.isolation or self._channel.isolation
        self._owner = self._owner or self._channel.new_id()

    def maybe_begin_locally(self) -> bool:
        """Begin if that needs no request, and therefore no event loop; return whether it did."""
        if self._stage != "new" or self._contended or not self._channel.is_prepared():
            return False
        self._fill_defaults()
        self._stage = "open"
        return True

    def maybe_end_locally(self) -> bool:
        """End if there is nothing to write, check or release; return whether it did."""
        has_work = self._writes or self._claimed or self._steps or self._expected
        if self._stage != "ended" and (has_work or self.isolation == "strict-serializable"):
            return False
        self._stage = "ended"
        return True

    async def __aenter__(self) -> Self:
        if self._stage != "new":
            raise UsageError("a transaction can be used only once; create a new one")
        await self._channel.prepare()
        self._fill_defaults()
        await self._lock(self._contended)
        self._stage = "open"
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._stage == "ended":
            return
        self._stage = "ended"
        for other in self._others.values():
            other._stage = "ended"
        if self._renewal is not None:
            self._renewal.cancel()
        try:
            if kind is None:
                await self._commit()
        finally:
            if self._claimed and kind is not asyncio.CancelledError:
                await self._unlock(self._channel)

    async def commit(self) -> list[Any]:
        """Commit before the end of the block, and return `replies`. Raise Conflict."""
        self._require_open()
        await self.__aexit__(None, None, None)
        return self.replies

    # -- reads and writes --------

    @signatures.get
    async def get(self, key: Key, kind: Any = None, *, lock: bool = False) -> Any:
        """Return the value of a key, or None.

        Args:
            key: The key.
            kind: The type of the result; see `Database.get`.
            lock: Wait for older transactions that locked it, and keep other writers away. At every isolation level,
                a commit with writes then fails if the key has changed.
        """
        return (await self.get_many([key], kind, lock=lock))[0]

    @signatures.get_many
    async def get_many(self, keys: Iterable[Key], kind: Any = None, *, lock: bool = False) -> list[Any]:
        """Return the values of several keys with one request; see `get`."""
        self._require_open()
        names, read = self._channel.to_keys(keys), self._origins.reader(kind)
        found = {name: self._writes[name] for name in names if name in self._writes}
        if missing := set(names).difference(found):
            if lock:
                await self._lock(missing)
            found |= await self._read(sorted(missing), is_guarded=lock)
        return [read(name, value and to_value(name, value)) for name in names for value in [found[name]]]

    def put(self, key: Key, value: Value, *, ttl: TimeSpan | None = None) -> None:
        """Set a key when the transaction commits. It expires `ttl` after this call; without `ttl`, never."""
        self._require_open()
        is_early = ttl is not None and not self._channel.isolation
        name = self._channel.to_key(key)
        data = self._origins.encode(name, value)
        stored = self._writes[name] = self._channel.to_stored(data, None if is_early else ttl)
        self._expiring.pop(name, None)
        if ttl is not None and is_early:
            self._expiring[name] = (stored, to_ttl_ms(ttl) / 1_000)

    def put_stored(self, key: bytes, stored: bytes | None) -> None:
        """Write a value from `RangeKeyspace.stored_rows`, with its type and expiry."""
        self._require_open()
        self._writes[key if isinstance(key, bytes) and is_page_row(key) else self._channel.to_key(key)] = stored

    def delete(self, key: Key) -> None:
        """Remove a key when the transaction commits."""
        self._require_open()
        self._writes[self._channel.to_key(key)] = None
        self._origins.forget(self._channel.to_key(key))

    def execute(self, *args: Key | float) -> None:
        """Run any Redis command with the commit, as `Transaction.execute` does. Its keys have their prefixes."""

        async def add(tx: _StoreTransaction) -> None:
            tx.execute(*args)

        self._join(add)

    def require(self, held: Held) -> None:
        """Commit only while this client holds a lock; otherwise the commit raises Fenced."""
        check_held(held)

        async def require(tx: _StoreTransaction) -> None:
            tx.require(held)

        self._join(require)

    def expect(self, key: Key, version: int) -> None:
        """Commit only if a key has this version, the time of its last commit (0: absent); otherwise raise Conflict."""
        self._require_open()
        self._expected[self._channel.to_key(key)] = version

    def tx_in(self, keyspace: Named | str) -> "RangeTransaction":
        """Return the part of this transaction in a keyspace in ranges; see `Transaction.tx_in`."""
        name = keyspace if isinstance(keyspace, str) else keyspace.name
        if name != self._channel.name and name not in self._others:

            async def enlist(tx: _StoreTransaction) -> None:
                tx.enlist((RangeTransaction, name), inner)

            self._join(enlist)
            inner = self._others[name] = owner_of(self.db)._part_in_ranges(self, name)
        return self._others.get(name, self)

    def _join(self, step: Callable[[Any], Awaitable[None]]) -> None:
        """Call a function at the commit, with the transaction of the default keyspace that commits with this one."""
        if self.db is None:
            raise UsageError("only a keyspace from db.ranges() can commit together with the default keyspace")
        if self._stage == "ended":
            self._require_open()
        self._steps.append(step)

    # -- advisory locks --------

    async def _lock(self, keys: set[bytes]) -> None:
        if keys <= self._claimed:
            return
        if not self._owner:
            await self._channel.prepare()
            self._fill_defaults()
        executor = self._channel.executor
        deadline = executor.env.clock.now() + _LOCK_WAIT
        for number in count(1):
            vote = await self._channel.ask(Claim(self._owner, sorted(keys)))
            if vote == DONE:
                break
            if executor.env.clock.now() > deadline:
                self._raise_for(vote)
            await asyncio.sleep(executor.rng.random() * min(2 * number, 50) / 1_000)
        self._claimed |= keys
        if self._renewal is None and self._stage != "ended":
            self._renewal = asyncio.create_task(self._renew(), name="renew advisory locks")

    async def _unlock(self, channel: Channel) -> None:
        with contextlib.suppress(OperationError):  # their lease ends them
            await channel.ask(Claim(self._owner, sorted(self._claimed), is_release=True))

    @restarted
    async def _renew(self) -> None:
        with contextlib.suppress(OperationError):
            while True:
                await asyncio.sleep(_RENEW_S)
                if self._stage == "ended":
                    return
                await self._channel.ask(Claim(self._owner, sorted(self._claimed)))

    # -- for commits that take several transactions --------

    def forget_read(self, key: bytes) -> None:
        """Leave a key out of the comparison at the commit, because its value was only a hint."""
        self._reads.discard(self._channel.to_key(key))

    async def check_reads(self, *, ignored: Span = (b"", b"")) -> None:
        """Raise Conflict if a key that was read has changed. This works after the end, and for any number of keys.

        A node limits the rows in the spans of one request, so long spans must have been read with one call per page.
        """
        points, spans = self._reads_outside(ignored)
        parts = [Keys(points[at : at + KEY_COUNT_MAX]) for at in range(0, len(points), KEY_COUNT_MAX)]
        places = range(0, len(spans), _CHECKED_SPAN_COUNT)
        for part in parts + [Keys(spans=joined_spans(spans[at : at + _CHECKED_SPAN_COUNT])) for at in places]:
            self._raise_for(await self._channel.ask(Check(part, self.read_time)))

    async def inherit_reads(self, earlier: "RangeTransaction", *, ignored: Span) -> None:
        """Take over the reads of an earlier transaction. Raise its Conflict if they have changed since."""
        self._require_open()
        earlier._require_small(earlier._compared())
        at, (points, spans) = await self._fix_time(), earlier._reads_outside(ignored)
        # `Check` would miss a commit in progress that gets a time before `at`. A read at that time waits for it.
        for key, time, _value in await self._fetch(points, at):
            if time > earlier.read_time:
                earlier.raise_conflict(key)
        for span in joined_spans(spans):
            async for page in self._channel.pages(Scan(*span, at, 1, earlier.read_time)):
                if page.rows:
                    earlier.raise_conflict(page.rows[0][0])
        self._reads.update(points)
        self._spans += spans
        self._scanned_count += earlier._scanned_count

    def _reads_outside(self, ignored: Span) -> tuple[list[bytes], list[Span]]:
        first, last = self._channel.to_span(b"", *ignored)
        points = [key for key in self._reads if not first <= key < last]
        spans = {(start, end) for start, end in self._spans if start < end and not first <= start < end <= last}
        return sorted(points), sorted(spans)

    def raise_conflict(self, key: bytes | None) -> NoReturn:
        """Raise a Conflict on a key, after which `run` makes another attempt."""
        key = key and self._channel.from_key(key)
        what = "one of its keys" if key is None else repr(key)
        self.conflict = Conflict(f"the transaction did not commit, because another one changed or locked {what}")
        self.conflict_key = key
        raise self.conflict

    # -- the commit --------

    def _compared(self) -> Keys:
        if self.isolation.endswith("serializable"):
            return Keys(sorted(self._reads), joined_spans(self._spans))
        has_snapshot = self.isolation == "snapshot" and self.read_time
        return Keys(sorted(self._guarded.union(self._writes if has_snapshot else ())))

    async def _check_expected(self) -> None:
        """Compare the expected versions with the snapshot. The commit then compares the keys with it too."""
        if not self._expected:
            return
        page = await self._channel.ask(Get(sorted(self._expected), await self._fix_time()))
        self._reads.update(self._expected)
        self._guarded.update(self._expected)
        for key, time, value in page.rows:
            if (time if value else 0) != self._expected[key]:
                self.raise_conflict(key)

    async def _as_transaction(self) -> _StoreTransaction:
        """Return a transaction of the store with the commands of services, and then the commit of this one."""
        await self._check_expected()
        tx, compared = owner_of(self.db).transaction(), self._compared()
        for step in self._steps:
            await step(tx)
        self._require_small(compared)
        if self._expiring:
            await self._channel.prepare()
        for key, (stored, ttl) in self._expiring.items():
            if self._writes[key] is stored:
                self._writes[key] = self._channel.to_stored(stored[1:], ttl)
        if self._writes or compared:
            # The gateway chooses the id.
            tx.execute(
                *self._channel.to_command(Commit(bytes(16), self.read_time, compared, self._writes, self._owner))
            )
        return tx

    async def _commit_jointly(self) -> None:
        tx = await self._as_transaction()
        try:
            replies = await tx.commit()
        except Conflict:
            if not tx.has_conflict:
                raise
            self.raise_conflict(None)
        self.replies = replies[:-1] if self._writes or self._compared() else replies
        if self._writes:
            self._note_joint_commit(self._channel, replies[-1])

    def _note_joint_commit(self, channel: Channel, time: int) -> None:
        self.commit_time, channel.seen = time, max(channel.seen, time)
        self._claimed.difference_update(self._compared().points, self._writes)  # the ranges have released them

    async def _commit(self) -> None:
        if self._steps:
            await self._commit_jointly()
            return
        await self._check_expected()
        compared = self._compared()
        needs_check = self.isolation == "strict-serializable" and not self._channel.has_commit_wait
        if not self._writes and not (compared and (needs_check or self._expected)):
            return
        self._require_small(compared)
        if not self._writes:
            self._raise_for(await self._channel.ask(Check(compared, self.read_time)))
            return
        await self._channel.prepare()
        vote = await self._channel.indexer.commit(
            Commit(self._channel.new_id(), self.read_time, compared, self._writes, self._owner)
        )
        self._raise_for(vote)
        self.commit_time = vote.time
        self._claimed.difference_update(compared.points, self._writes)  # the ranges have released them

    def _require_small(self, compared: Keys) -> None:
        key_count = max(len(compared), len(self._writes))
        if key_count > KEY_COUNT_MAX or (compared.spans and self._scanned_count > SCANNED_COUNT_MAX):
            raise TooLarge(
                f"a transaction may read and write {KEY_COUNT_MAX:,} keys and scan {SCANNED_COUNT_MAX:,}, got "
                f"{key_count:,} and {self._scanned_count:,}; nothing was written. Split it, or read from a snapshot"
            )

    def _raise_for(self, vote: Vote) -> None:
        match vote.kind:
            case "conflict":
                self.raise_conflict(vote.key)
            case "collected":
                raise HistoryCollected("the transaction did not commit, because it took longer than history_s")
            case "forgotten":
                raise TimedOut("the outcome is no longer known; the transaction may have committed")
