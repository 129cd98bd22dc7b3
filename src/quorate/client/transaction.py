"""The optimistic transaction of `Database`, which jobs, steps and consumers use too."""

import asyncio
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from quorate.client.executor import Executor
from quorate.client.keyspace import Key, to_bytes
from quorate.client.locks import Held
from quorate.client.participants import Participant
from quorate.client.ranges.inner import InnerTransaction
from quorate.client.ranges.keyspace import RangeKeyspace
from quorate.client.ranges.transaction import RangeTransaction
from quorate.kernel.errors import Conflict, Refused, TooLarge, UsageError
from quorate.store import Command, NilArray, transaction

if TYPE_CHECKING:
    from quorate.client.database import Database

TRANSACTION_BYTES_MAX = 22_000_000
"""Maximum size of a transaction. It is sent as one argument, which nodes accept up to 21 MiB."""


def to_command(args: tuple[Key | int, ...]) -> list[bytes]:
    """Return the arguments of `execute` as a command."""
    if not args:
        raise UsageError("execute() needs a command")
    return [to_bytes(args[0]).upper(), *map(to_bytes, args[1:])]


def check_held(value: object) -> None:
    """Raise UsageError unless a value is a lock that was acquired."""
    if not isinstance(value, Held):
        raise UsageError(f"while_held must be what `async with db.lock(…) as held` returns, got {value!r}")


class Transaction:
    """An optimistic transaction, applied at the end of its block. It raises Conflict if a key that it read has changed.

    An exception inside the block cancels it. Its keys may be in the default keyspace and in ranges. Those of the
    default keyspace must be in one Raft group; this matters only if `group_count` is above 1.
    """

    def __init__(self, executor: Executor, while_held: Held | None = None, db: "Database | None" = None) -> None:
        self.replies: list[Any] = []
        self.db = db
        self.participants: dict[object, Participant] = {}
        self._executor = executor
        self._watches: dict[bytes, int] = {}
        self._values: dict[bytes, bytes | None] = {}
        self._commands: list[Command] = []
        self._holds = [while_held.hold] if while_held is not None else []
        self._has_ended = self._is_applied = self._is_left = False
        # Whether a commit was refused, because a key had changed.
        self.has_conflict = False

    def _add(self, args: list[bytes]) -> None:
        if self._has_ended:
            raise UsageError("the transaction has ended; write to it inside its block or handler")
        self._commands.append(Command(0, args))

    async def get(self, key: Key) -> bytes | None:
        """Return the value of a key, including the transaction's own writes."""
        name = to_bytes(key)
        if name not in self._values:
            value, version = await self._executor.read([b"QUORATE.GET", name], "linearizable")
            self._watches[name] = version
            self._values[name] = value
        return self._values[name]

    def put(self, key: Key, value: Key | int) -> None:
        """Set a key when the transaction is applied."""
        name, data = to_bytes(key), to_bytes(value)
        self._add([b"SET", name, data])
        self._values[name] = data

    def delete(self, key: Key) -> None:
        """Delete a key when the transaction is applied."""
        name = to_bytes(key)
        self._add([b"DEL", name])
        self._values[name] = None

    def execute(self, *args: Key | int) -> None:
        """Run any Redis command when the transaction is applied. `get` does not see its effect.

        Its reply is in `replies`. If it fails, nothing is applied and the transaction raises its error.
        """
        self._add(to_command(args))

    def require(self, held: Held) -> None:
        """Apply the transaction only while this client holds a lock; otherwise it raises Fenced."""
        check_held(held)
        self._holds.append(held.hold)

    def expect(self, key: Key, version: int) -> None:
        """Apply the transaction only if a key of any type has this version; otherwise it raises Conflict."""
        self._watches[to_bytes(key)] = version

    def tx_in(self, keyspace: RangeKeyspace | str) -> RangeTransaction:
        """Return the part of this transaction in a keyspace in ranges. It has scans and indexes, and no key prefix."""
        name = keyspace if isinstance(keyspace, str) else keyspace.name
        if self.db is None:
            raise UsageError("only a transaction from db.transaction() can have a part in ranges")
        if not isinstance(inner := self.participants.get((InnerTransaction, name)), InnerTransaction):
            self.enlist((InnerTransaction, name), inner := InnerTransaction(self.db.ranges(name)._channel, self.db))
        return inner

    def enlist(self, name: object, participant: Participant) -> None:
        """Add a participant, which adds its commands at the commit."""
        if self._has_ended or self._is_left:
            raise UsageError("the transaction has ended; write to it inside its block or handler")
        self.participants[name] = participant

    def leave(self) -> None:
        """Release what the participants hold. The owner of a transaction calls it when it will send no more commits."""
        self._is_left = True
        for participant in list(self.participants.values()):
            participant.finish(is_applied=self._is_applied)

    @property
    def is_empty(self) -> bool:
        """Whether it has neither read nor written a key."""
        return not (self._commands or self._watches or self.participants)

    async def changed_key(self) -> bytes | None:
        """Return the first key that has changed since the transaction read it, or None."""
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
        if not self.participants:
            return await self._commit([])
        try:
            replies = await self._commit([await one.prepare() for one in self.participants.values()])
        except Conflict:
            self.has_conflict = True
            self.leave()
            raise
        self._is_applied = True
        self.leave()
        return replies

    async def _commit(self, parts: list["Transaction"]) -> list[Any]:
        watches = [(0, key, version) for one in (*parts, self) for key, version in one._watches.items()]
        added = [command for part in parts for command in part._commands]
        command = transaction(0, watches, [*added, *self._commands], self._holds, is_atomic=True)
        if len(command.args[1]) > TRANSACTION_BYTES_MAX:
            raise TooLarge(
                f"a transaction may have at most {TRANSACTION_BYTES_MAX:,} bytes, got {len(command.args[1]):,}; "
                "nothing was applied"
            )
        replies = await self._executor.write(command.args)
        if replies is None or isinstance(replies, NilArray):
            self.has_conflict = True
            raise Conflict("a key that was read has changed; nothing was applied")
        self.replies, self._has_ended = list(replies[len(added) :]), True
        return self.replies

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        had_ended, self._has_ended = self._has_ended, True
        try:
            if kind is None and not had_ended and not self.is_empty:
                await self.commit()
        finally:
            self.leave()
