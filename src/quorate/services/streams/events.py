"""Events as readers and handlers get them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Generic, NamedTuple, TypeVar

from quorate.client import Database, Held, RangeKeyspace, RangeTransaction, Transaction
from quorate.services.values import decode

T = TypeVar("T")


@dataclass
class StoredEvent(Generic[T]):
    """An event of a stream."""

    payload: T
    key: str | None
    id: str | None
    partition: int
    # 1, 2, 3 … in its partition.
    position: int
    # The leader's wall clock, in seconds since 1970.
    appended_at: float


@dataclass
class Event(StoredEvent[T]):
    """One delivery of an event to a consumer group."""

    # 1, plus the number of times that the handler has failed on it since this consumer got the partition.
    attempt: int
    # The tenure of the partition. Writes with `while_held=event.held` are refused once another consumer has it.
    held: Held
    _begin: Callable[[], Transaction] = field(repr=False)
    _tx: Transaction | None = field(default=None, repr=False)

    @property
    def tx(self) -> Transaction:
        """A transaction that is applied together with the group's position, after the handler has returned."""
        if self._tx is None:
            self._tx = self._begin()
        return self._tx

    def tx_in(self, keyspace: RangeKeyspace | str) -> RangeTransaction:
        """Return the part of `tx` in a keyspace in ranges."""
        return self.tx.tx_in(keyspace)


class Record(NamedTuple):
    """An event that is not decoded yet."""

    partition: int
    position: int
    time_ms: bytes
    key: bytes
    id: bytes
    traceparent: bytes
    payload: bytes

    def decode(self, kind: Any) -> StoredEvent[Any]:
        """Return the event with a payload of this type. Raise BadPayload if it does not fit."""
        what = f"event {self.position} of partition {self.partition}"
        payload = decode(self.payload, kind, what, find_subclasses=True)
        key, name = self.key.decode() or None, self.id.decode() or None
        return StoredEvent(payload, key, name, self.partition, self.position, int(self.time_ms) / 1000)


class Page(NamedTuple):
    """The oldest events after a position."""

    records: list[Record]
    # The position of the last event that was ever appended.
    end: int

    def lost_count(self, position: int) -> int:
        """Return how many events of a partition have expired between the position that was asked for and this page."""
        return (self.records[0].position - 1 if self.records else self.end) - position


async def read_page(db: Database, prefix: str, partition: int, position: int, key: str = "") -> Page:
    """Return the next events of a partition; with a key, of a log that contains the events of that key."""
    args = [b"QUORATE.EREAD", prefix.encode(), b"%d" % partition, key.encode(), b"%d" % position]
    partition, end, rows = await db.executor.read(args, "linearizable")
    return Page([Record(partition, int(name.removesuffix(b"-0")), *fields[1::2]) for name, fields in rows], end)


class GroupCounts(NamedTuple):
    """The events of a stream, as one consumer group sees them."""

    handled: int
    waiting: int
    # Removed by the retention before the group had handled them.
    lost: int
