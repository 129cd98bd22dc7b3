"""The few operations that a database needs, for the default keyspace and for a keyspace in ranges."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol, TypeAlias, TypeVar

from quorate.base.common.keys import prefix_end
from quorate.client import Database, InnerTransaction, RangeKeyspace, RangeTransaction, Transaction, WrongSettings
from quorate.kernel import seconds
from quorate.kernel.errors import Conflict, IndefiniteError, NotLeader, Overloaded, Unreachable

T = TypeVar("T")
Step: TypeAlias = Callable[[Transaction], Awaitable[None]]
"""Adds the commands of a service to a commit. It runs again if a key that it has read changes."""

PASSING: Final = (IndefiniteError, Unreachable, NotLeader, Overloaded)
"""Errors of a leader change or an overload, after which a request is sent again."""
RETRY_S: Final = 0.05
_RETRY_FOR: Final = seconds(10)
_KEY_COUNT_MAX: Final = 500


class Unexpected(Conflict):
    """A key does not have the value that a write expects."""


@dataclass(slots=True)
class Write:
    """Changes that are applied together, and only if each expected key begins with its bytes (empty: is absent)."""

    expected: dict[bytes, bytes] = field(default_factory=dict)
    puts: dict[bytes, bytes] = field(default_factory=dict)
    deletes: list[bytes] = field(default_factory=list)

    def add_to(self, tx: Transaction) -> None:
        """Make it a part of a transaction of the default keyspace."""
        for key, start in self.expected.items():
            tx.execute(b"QUORATE.EXPECT", key, start)
        if self.puts:
            tx.execute(b"MSET", *[word for pair in self.puts.items() for word in pair])
        if self.deletes:
            tx.execute(b"DEL", *self.deletes)

    async def add_to_ranges(self, tx: RangeTransaction) -> None:
        """Make it a part of a transaction over ranges. Raise Unexpected."""
        keys = list(self.expected)
        for first in range(0, len(keys), _KEY_COUNT_MAX):
            some = keys[first : first + _KEY_COUNT_MAX]
            for key, value in zip(some, await tx.get_many(some), strict=True):
                start = self.expected[key]
                if not ((value or b"").startswith(start) if start else value is None):
                    raise Unexpected(f"{key!r} has changed")
        for key, value in self.puts.items():
            tx.put(key, value)
        for key in self.deletes:
            tx.delete(key)


class Keys(Protocol):
    """A keyspace."""

    # Empty for the default keyspace.
    name: str

    async def get(self, key: bytes) -> bytes | None:
        """Return the current value of a key."""

    async def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the current values of some keys, from one state of the keyspace."""

    async def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first keys and values of a span, from one state of the keyspace."""

    async def write(self, write: Write, steps: Sequence[Step] = ()) -> None:
        """Apply a write. Raise Unexpected, or any error of a request."""

    async def add(self, write: Write, tx: Transaction) -> None:
        """Make a write a part of a transaction of the store. This or the commit may raise Conflict."""


class DefaultKeys:
    """The default keyspace."""

    name = ""

    def __init__(self, db: Database) -> None:
        self._db = db

    async def get(self, key: bytes) -> bytes | None:
        """See `Keys`."""
        value: bytes | None = await self._db.executor.read([b"GET", key], "linearizable")
        return value

    async def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """See `Keys`."""
        values: list[bytes | None] = await self._db.executor.read([b"MGET", *keys], "linearizable")
        return values

    async def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """See `Keys`."""
        rows = await self._db.executor.read([b"QUORATE.SCAN", start, end, b"%d" % limit], "linearizable")
        return [(key, value or b"") for key, value, _version in rows]

    async def write(self, write: Write, steps: Sequence[Step] = ()) -> None:
        """See `Keys`."""
        while True:
            tx = self._db.transaction()
            write.add_to(tx)
            for step in steps:
                await step(tx)
            try:
                await tx.commit()
            except Conflict as cause:
                if not tx.has_conflict:
                    raise Unexpected(str(cause)) from None
            else:
                return

    async def add(self, write: Write, tx: Transaction) -> None:
        """See `Keys`."""
        write.add_to(tx)


class NoKeys(DefaultKeys):
    """The default keyspace as a user without the right to read sees it: empty."""

    async def get(self, key: bytes) -> bytes | None:
        """Return no value."""
        del key
        return None

    async def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Return no values."""
        return [None] * len(keys)


class RangeKeys:
    """A keyspace in ranges."""

    def __init__(self, keyspace: RangeKeyspace) -> None:
        self.name = keyspace.name
        self._keyspace = keyspace

    async def get(self, key: bytes) -> bytes | None:
        """See `Keys`."""
        return await self._keyspace.get(key)

    async def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """See `Keys`."""
        return await self._keyspace.get_many(keys)

    async def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """See `Keys`."""
        return [row async for row in self._keyspace.scan(start=start, end=end, limit=limit)]

    async def write(self, write: Write, steps: Sequence[Step] = ()) -> None:
        """See `Keys`."""
        attempts: list[RangeTransaction] = []

        async def body(tx: RangeTransaction) -> None:
            attempts[:] = [tx]
            await write.add_to_ranges(tx)
            for step in steps:
                tx._join(step)

        try:
            await self._keyspace.run(body, isolation="serializable")
        except Conflict as cause:
            if attempts and attempts[0].conflict is None:
                raise Unexpected(str(cause)) from None
            raise Overloaded(str(cause)) from cause  # a range without a leader keeps the keys locked

    async def add(self, write: Write, tx: Transaction) -> None:
        """See `Keys`. It has a snapshot of its own, because that of the handler may be older than the turn."""
        inner = InnerTransaction(tx, self.name)
        await write.add_to_ranges(inner)
        tx.enlist(self, inner)


def span_of(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the first key with a prefix, and the first one after all of them."""
    return prefix, prefix_end(prefix) or b""


async def repeated(db: Database, request: Callable[[], Awaitable[T]]) -> T:
    """Make a request that may be applied twice, and repeat it during a leader change. Its errors are definite."""
    clock = db.executor.env.clock
    deadline = clock.now() + _RETRY_FOR
    while True:
        try:
            return await request()
        except WrongSettings:
            raise
        except PASSING as cause:
            if db.is_closed or clock.now() >= deadline:
                raise Unreachable(f"the cluster did not answer in time: {cause}") from cause
        await asyncio.sleep(RETRY_S)
