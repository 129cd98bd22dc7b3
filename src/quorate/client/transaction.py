"""The optimistic transaction of `Database`, which jobs, steps and consumers use too."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Protocol, Self, cast, runtime_checkable

from quorate.base.common.commands import PHANTOM_FOUND, Command, phantom_check, transaction
from quorate.base.common.range_indexes import Term
from quorate.base.common.range_messages import KEY_COUNT_MAX
from quorate.base.common.reply import NilArray
from quorate.client import signatures
from quorate.client.direct import to_loop
from quorate.client.executor import Consistency, Executor
from quorate.client.items import items_in, to_bounds
from quorate.client.keyspace import to_ttl_ms
from quorate.client.locks import Held, check_held
from quorate.client.origins import Origins
from quorate.client.ranges.keyspace import RangeKeyspace
from quorate.client.ranges.transaction import Owner, RangeTransaction, owner_of
from quorate.client.stored_keys import stored_bounds, stored_command, stored_key
from quorate.client.values import Key, Value, check_limit, to_bytes, to_names
from quorate.kernel import TimeSpan
from quorate.kernel.errors import Conflict, Refused, TooLarge, UsageError, WrongType

TRANSACTION_BYTES_MAX = 22_000_000
"""Maximum size of a transaction. It is sent as one argument, which nodes accept up to 21 MiB."""
_READS_AT_ONCE_COUNT = 256

current_work = ContextVar("quorate_work", default="")
"""The queue, stream or workflow whose handler the calling code belongs to. Its SQL transactions report that."""


def to_command(args: tuple[Key | float, ...]) -> list[bytes]:
    """Return the arguments of `execute` as a command."""
    if not args:
        raise UsageError("execute() needs a command")
    # Not `repr`, which a subclass such as that of NumPy changes.
    name, *rest = [float.__repr__(arg).encode() if isinstance(arg, float) else to_bytes(arg) for arg in args]
    command = [name.upper(), *rest]
    if command[0] == b"FLUSHDB" and command[-1].upper() != b"KEEPSERVICES":
        command.append(b"KEEPSERVICES")  # until the cluster has format 7, a plain FLUSHDB erases them
    return command


async def read_each(executor: Executor, keys: list[bytes], consistency: Consistency) -> list[Any]:
    """Return the value and the version of each key, wherever it is."""
    if len(keys) == 1:
        return [await executor.read([b"QUORATE.GET", keys[0]], consistency)]
    await to_loop()
    found: list[Any] = []
    for at in range(0, len(keys), _READS_AT_ONCE_COUNT):
        reads = [executor.read([b"QUORATE.GET", key], consistency) for key in keys[at : at + _READS_AT_ONCE_COUNT]]
        found += await asyncio.gather(*reads)
    return found


class Participant(Protocol):
    """A part of a transaction whose commands are known only at the commit."""

    async def prepare(self) -> "Transaction":
        """Return the commands and reads to add; the same ones at each call. Raise Conflict if it cannot commit."""

    def finish(self, *, is_applied: bool) -> None:
        """Release what it holds. Any thread may call this, several times."""


@runtime_checkable
class RankedParticipant(Participant, Protocol):
    """A participant that locks something in `prepare`. These are prepared after all others, in the order of ranks."""

    rank: tuple[str, ...]

    async def maybe_begin_again(self) -> bool:
        """After a Conflict, return whether `prepare` will return other commands, with which the commit may succeed."""


class SqlConnection(Protocol):
    """A connection whose open transaction services can join."""

    def _join(self, step: "Callable[[Transaction], Awaitable[None]]") -> None:
        """Call a function at the commit, with the transaction of the store that makes it."""


@dataclass(slots=True)
class _Scanned:
    """The part of a span that a scan has passed, and the stored keys in it."""

    first: bytes
    # None before the first result; b"" if the span has no end.
    reached: bytes | None = None
    keys: list[bytes] = field(default_factory=list)


class Transaction:
    """An optimistic transaction, applied at the end of its block. It raises Conflict if a key that it read has changed.

    An exception inside the block cancels it. Its keys may be in the default keyspace and in ranges. Those of the
    default keyspace must be in one Raft group; this matters only if `group_count` is above 1.
    """

    def __init__(self, executor: Executor, while_held: Held | None = None, db: Owner | None = None) -> None:
        self.replies: list[Any] = []
        self.db: Any = db  # for its user, the whole `Database`
        self.participants: dict[object, Participant] = {}
        self._executor, self._project = executor, getattr(db, "_project", None)
        self._watches: dict[bytes, int] = {}
        self._values: dict[bytes, bytes | None] = {}
        self._origins = Origins(db._origins if db is not None else Origins())
        self._scans: list[_Scanned] = []
        self._commands: list[Command] = []
        self._holds = [while_held.hold] if while_held is not None else []
        # If it belongs to a handler, which a conflict would repeat: the lock under which that runs.
        self._handler_lock: bytes | None = None
        # Whether its owner can cope with a commit whose replies are lost. Then a part may send it, with this function.
        self._may_be_carried = False
        self._carrier: Callable[[list[bytes]], Awaitable[Any]] | None = None
        # Functions that the worker calls after it has committed the transaction of a handler.
        self._after_commit: tuple[Callable[[], object], ...] = ()
        self._has_ended = self._is_applied = self._is_left = False
        # The end of the block does not repeat a commit that has failed: it may have happened.
        self._has_tried = False
        # Whether a commit was refused, because a key had changed.
        self.has_conflict = False

    def _add(self, args: list[bytes]) -> None:
        if self._has_ended:
            raise UsageError("the transaction has ended; write to it inside its block or handler")
        self._commands.append(Command(0, args))
        self._has_tried = False

    @signatures.get
    async def get(self, key: Key, kind: Any = None, *, lock: bool = False) -> Any:
        """Return the value of a key, including the transaction's own writes.

        Args:
            key: The key.
            kind: The type of the result; see `Database.get`.
            lock: As in `RangeTransaction.get`. It changes nothing here: the commit compares every key that was read,
                and `Database.run` makes competing transactions take turns.
        """
        return (await self.get_many([key], kind, lock=lock))[0]

    @signatures.get_many
    async def get_many(self, keys: Iterable[Key], kind: Any = None, *, lock: bool = False) -> list[Any]:
        """Return the values of several keys; see `get`."""
        del lock
        names, read = [stored_key(self._project, key) for key in to_names(keys)], self._origins.reader(kind)
        missing = [name for name in dict.fromkeys(names) if name not in self._values]
        found = await read_each(self._executor, missing, "linearizable")
        for name, (value, version) in zip(missing, found, strict=True):
            self._note_read(name, value, version)
        return [read(name, self._values[name]) for name in names]

    def _note_read(self, key: bytes, value: bytes | None, version: int) -> None:
        """Keep what is known of a key already: an earlier read, an expected version, or an own write."""
        self._watches.setdefault(key, version)
        self._values.setdefault(key, value)

    @signatures.scan_pairs
    async def scan(
        self, prefix: Key = b"", kind: Any = None, *, start: Key = b"", end: Key | None = None, limit: int | None = None
    ) -> AsyncIterator[tuple[bytes, Any]]:
        """Yield keys and values in order, including earlier writes of this transaction; `end` is not included.

        The commit fails if a key was added, changed or removed in the part that was read.
        """
        check_limit(limit)
        read, (first, last), yielded_count = self._origins.reader(kind), to_bounds(prefix, start, end), 0
        if end in {"", b""} or b"" < last <= first:
            return
        first, last, added_bytes = stored_bounds(self._project, first, last)
        self._scans.append(scanned := _Scanned(first))
        async for key, value in self._merged(scanned, last, limit):
            scanned.reached = key + b"\0"
            if value is not None:
                yield key[added_bytes:], read(key, value)
                yielded_count += 1
                if yielded_count == limit:
                    return
        scanned.reached = last

    async def _merged(
        self, scanned: _Scanned, last: bytes, limit: int | None
    ) -> AsyncIterator[tuple[bytes, bytes | None]]:
        """Yield the stored keys of a span together with those that this transaction knows, as it sees them."""
        known = sorted((key for key in self._values if scanned.first <= key and not b"" < last <= key), reverse=True)
        async for key, value, version in items_in(self._executor, scanned.first, last, limit):
            while known and known[-1] <= key:
                if (own := known.pop()) != key:
                    yield own, self._values[own]
            if value is None and key not in self._values:
                raise WrongType(f"{key!r} holds a Redis collection; read it with a Redis client")
            if len(self._watches) >= KEY_COUNT_MAX and key not in self._watches:
                raise TooLarge(
                    f"a transaction with a scan may read {KEY_COUNT_MAX:,} keys; give a limit, or use db.scan()"
                )
            self._note_read(key, value, version)
            scanned.keys.append(key)
            yield key, self._values[key]
        for own in reversed(known):
            yield own, self._values[own]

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
        """Raise UsageError, because an index belongs to a keyspace in ranges; see `tx_in`."""
        del value, kind, low, high, prefix, limit
        raise UsageError(f"only keyspaces in ranges have indexes; use tx.tx_in(keyspace).find({index!r}, …)")

    def put(self, key: Key, value: Value, *, ttl: TimeSpan | None = None) -> None:
        """Set a key when the transaction is applied. It expires after `ttl`; without `ttl`, never."""
        data = self._origins.encode(name := stored_key(self._project, key), value)
        self._add([b"SET", name, data] if ttl is None else [b"SET", name, data, b"PX", b"%d" % to_ttl_ms(ttl)])
        self._values[name] = data

    def delete(self, key: Key) -> None:
        """Delete a key when the transaction is applied."""
        name = stored_key(self._project, key)
        self._add([b"DEL", name])
        self._values[name] = None
        self._origins.forget(name)

    def execute(self, *args: Key | float) -> None:
        """Run any Redis command when the transaction is applied. `get` does not see its effect.

        Its reply is in `replies`. If it fails, nothing is applied and the transaction raises its error.
        """
        self._add(stored_command(self._project, to_command(args)))

    def require(self, held: Held) -> None:
        """Apply the transaction only while this client holds a lock; otherwise it raises Fenced."""
        check_held(held)
        self._holds.append(held.hold)

    def expect(self, key: Key, version: int) -> None:
        """Apply the transaction only if a key of any type has this version; otherwise it raises Conflict."""
        self._watches[stored_key(self._project, key)] = version

    def tx_in(self, keyspace: RangeKeyspace | str) -> RangeTransaction:
        """Return the part of this transaction in a keyspace in ranges. It has indexes, and no key prefix."""
        name = keyspace if isinstance(keyspace, str) else keyspace.name
        if (place := (RangeTransaction, name)) not in self.participants:
            self.enlist(place, cast("Participant", owner_of(self.db)._part_in_ranges(self, name)))
        return cast("RangeTransaction", self.participants[place])

    def enlist(self, name: object, participant: Participant) -> None:
        """Add a participant, which adds its commands at the commit. The first one of a name stays."""
        if self._has_ended or self._is_left:
            raise UsageError("the transaction has ended; write to it inside its block or handler")
        self.participants.setdefault(name, participant)

    def leave(self) -> None:
        """Release what the participants hold. The owner of a transaction calls it when it will send no more commits."""
        self._is_left = True
        for participant in list(self.participants.values()):
            participant.finish(is_applied=self._is_applied)

    def _maybe_note_conflict(self, error: BaseException) -> bool:
        """Return whether the error of its function is a conflict that a participant has found before the commit."""
        if not any(hasattr(one, "has_raised") and one.has_raised(error) for one in list(self.participants.values())):
            return False
        self.has_conflict = True
        self.leave()
        return True

    @property
    def is_empty(self) -> bool:
        """Whether it has neither read nor written a key."""
        return not (self._commands or self._watches or self._scans or self.participants)

    async def changed_key(self) -> bytes | None:
        """Return the first key that has changed since the transaction read it, or None."""
        for one in list(self.participants.values()):
            if (
                isinstance(one, RangeTransaction)
                and hasattr(one, "changed_key")
                and (changed := await one.changed_key())
            ):
                return bytes(changed)
        keys = sorted(self._watches)
        try:
            versions = await self._executor.read([b"QUORATE.VERSIONS", *keys], "linearizable") if keys else []
        except Refused:  # they are in several keyspaces
            reads = [self._executor.read([b"QUORATE.VERSIONS", key], "linearizable") for key in keys]
            versions = [version for (version,) in await asyncio.gather(*reads)]
        pairs = zip(keys, versions, strict=True)
        return next((key for key, version in pairs if max(version, 0) != max(self._watches[key], 0)), None)

    async def commit(self) -> list[Any]:
        """Apply the transaction and return the replies. Raise Conflict if a key that it read has changed."""
        if self._is_applied:
            raise UsageError("the transaction has been committed already")
        self._has_tried = True
        if not self.participants:
            return await self._commit([])
        while True:
            try:
                replies = await self._commit(await self._prepare())
            except Conflict:
                ranked = [one for one in self.participants.values() if isinstance(one, RankedParticipant)]
                if any([await one.maybe_begin_again() for one in ranked]):
                    continue
                self.has_conflict = True
                self.leave()
                raise
            self.leave()
            return replies

    async def _prepare(self) -> list["Transaction"]:
        """Return the parts of the participants. A part may have participants too."""
        parts: list[Transaction] = []
        for participant in sorted(self.participants.values(), key=lambda one: getattr(one, "rank", ())):
            part = await participant.prepare()
            parts += [*await part._prepare(), part]
        return parts

    def _as_command(self, parts: list["Transaction"]) -> tuple[Command, int]:
        """Return its QUORATE.EXEC, and the number of checks with which that begins."""
        watches = [(0, key, version) for one in (*parts, self) for key, version in one._watches.items()]
        checks = [
            phantom_check(scan.first, scan.reached, scan.keys) for scan in self._scans if scan.reached is not None
        ]
        added = [command for part in parts for command in part._commands]
        holds = list(dict.fromkeys(hold for one in (self, *parts) for hold in one._holds))
        return transaction(0, watches, [*checks, *added, *self._commands], holds, is_atomic=True), len(checks)

    async def _commit(self, parts: list["Transaction"]) -> list[Any]:
        command, check_count = self._as_command(parts)
        send = next((part._carrier for part in parts if part._carrier), self._executor.write)
        if len(command.args[1]) > TRANSACTION_BYTES_MAX:
            raise TooLarge(
                f"a transaction may have at most {TRANSACTION_BYTES_MAX:,} bytes, got {len(command.args[1]):,}; "
                "nothing was applied"
            )
        try:
            replies = await send(command.args)
        except Conflict as cause:
            self.has_conflict = self.has_conflict or PHANTOM_FOUND in str(cause)
            raise
        if replies is None or isinstance(replies, NilArray):
            self.has_conflict = True
            raise Conflict("a key that was read has changed; nothing was applied")
        replies, self._is_applied = replies[check_count:], True
        for part in parts:
            part.replies, replies = replies[: len(part._commands)], replies[len(part._commands) :]
            part._is_applied = True
        for part in parts:
            part.leave()
        self.replies, self._has_ended = list(replies), True
        return self.replies

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        had_ended, self._has_ended = self._has_ended, True
        try:
            if kind is None and not (had_ended or self._has_tried or self.is_empty):
                await self.commit()
        finally:
            self.leave()


def add_command(tx: "Transaction | SqlConnection", *args: str | bytes | float) -> None:
    """Run a command when a transaction is applied."""

    async def add(own: "Transaction") -> None:
        own.execute(*args)

    if hasattr(tx, "_join"):
        tx._join(add)
    else:
        tx.execute(*args)
