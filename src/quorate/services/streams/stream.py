"""An event stream: appending, replaying, and starting consumers. `node/store/commands/events.py` describes its keys."""

# ruff: noqa: A002  `id` is the usual name of this argument

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable
from typing import Any, Final

from quorate.base.payloads import SENT
from quorate.client import Database, SqlConnection, Transaction, add_command
from quorate.kernel.errors import UsageError
from quorate.services.batches import PayloadBatch
from quorate.services.scopes import Project, project_of
from quorate.services.streams.consumer import Consumer, Handler
from quorate.services.streams.events import GroupCounts, StoredEvent, read_page
from quorate.services.telemetry import observe, traceparent
from quorate.services.tickets.calls import CommandCall, NewTicket, line_of
from quorate.services.tickets.sources import outbox_of
from quorate.services.values import Span, check_integer, check_name, encode, to_seconds

PARTITION_COUNT_MAX: Final = 256
BATCH_COUNT_MAX: Final = 1_000
HANDLED: Final = "handled"
_HANDLED_KEEP: Final = "7d"


def _prefix_of(name: str) -> str:
    return f"quorate:stream:{{{name}}}:"


def _optional(name: str | None, what: str) -> str:
    return "" if name is None else check_name(name, what)


class EventBatch(PayloadBatch):
    """The encoded payloads of events."""

    count_max, too_many = BATCH_COUNT_MAX, UsageError

    @staticmethod
    def encode(payload: object) -> bytes:
        """Return a payload as JSON."""
        return encode(payload, "the payload", SENT)


class Stream:
    """Events in partitions. Events with the same key are in one partition, in the order in which they were appended.

    Args:
        db: The database.
        name: The name of the stream.
        keep: How long events are kept. "handled": seven days, and then until each group has handled them. None:
            forever, with an index by key, as event sourcing needs it.
        partitions: How many events a group can handle at the same time. It cannot be changed later.
        keep_ids: How long an `id` prevents a second append.
    """

    def __init__(self, db: Database, name: str, *, keep: Span | None, partitions: int, keep_ids: Span) -> None:
        self.db = db
        self.name = check_name(name, "the name of a stream")
        if "}" in name:
            raise UsageError(f"the name of a stream must not contain '}}', got {name!r}")
        self.partition_count = check_integer(partitions, "partitions", 1, PARTITION_COUNT_MAX)
        self._waits_for_groups = keep == HANDLED
        keep = _HANDLED_KEEP if self._waits_for_groups else keep
        self._keep_ms = 0 if keep is None else round(1000 * to_seconds(keep, "keep", least=1))
        self._keep_ids_ms = round(1000 * to_seconds(keep_ids, "keep_ids", least=1))
        self._layout = b"%d %b" % (partitions, b"forever" if keep is None else b"limited")
        self._is_declared = False

    @property
    def _project(self) -> Project:
        return project_of(self.db)

    @property
    def prefix(self) -> str:
        """The beginning of its keys."""
        return _prefix_of(self._project.stored_name(self.name))

    async def declare(self) -> None:
        """Create the stream, as its first use does. Raise UsageError if it exists with other fixed settings."""
        if self._is_declared:
            return
        key = self.prefix + "layout"
        found = await self.db.get(key) or await self.db.execute("SET", key, self._layout, "NX", "GET")
        if found not in (None, self._layout):
            count, retention = found.decode().split()
            keep = "keep=None" if retention == "forever" else "a limited keep"
            raise UsageError(f"the stream {self.name!r} has partitions={count} and {keep}; use these or another name")
        self._is_declared = True

    async def append(
        self, payload: object, *, key: str | None = None, id: str | None = None, expected: int | None = None
    ) -> int:
        """Append an event and return its position.

        Args:
            payload: Anything that JSON can hold, such as a dataclass.
            key: Events with the same key keep their order. Without a key, the partition is random.
            id: A second append with this id does nothing, and returns the position of the first.
            expected: Append only if the last event with this key has this position (0: no event); else raise Conflict.
        """
        return await self.append_many([payload], key=key, id=id, expected=expected)

    async def append_many(
        self,
        payloads: Iterable[object] | AsyncIterable[object],
        *,
        key: str | None = None,
        id: str | None = None,
        expected: int | None = None,
    ) -> int:
        """Like `append`, for several events: all or nothing, one after the other. Return the position of the last."""
        with observe("stream.append", self.name):
            command = self._command(self.prefix, await EventBatch.of_any(payloads), key, id, expected)
            await self.declare()
            position: int = await self.db.execute(*command)
            return position

    def append_in(
        self, tx: Transaction | SqlConnection, payload: object, *, key: str | None = None, id: str | None = None
    ) -> None:
        """Append an event if and when a transaction is applied."""
        if outbox := outbox_of(tx):
            prefix = _prefix_of(self.name)  # see `tickets/names.py`
            command = self._command(prefix, [payload], key, id, None)
            *args, data = (one if isinstance(one, bytes) else str(one).encode() for one in command)
            call = CommandCall(prefix.encode(), args, project=self._project.name_for(self.name))
            outbox.add(NewTicket(call, data, line_of(prefix)))
        else:
            add_command(tx, *self._command(self.prefix, [payload], key, id, None))

    def _command(
        self, prefix: str, payloads: Iterable[object], key: str | None, id: str | None, expected: int | None
    ) -> list[bytes | str | int]:
        if expected is not None and (key is None or self._keep_ms):
            raise UsageError("expected needs a key, and a stream with keep=None")
        data = EventBatch.of(payloads)
        check_integer(len(data), "the number of payloads", 1, BATCH_COUNT_MAX)
        condition = "" if expected is None else check_integer(expected, "expected", 0)
        settings = (prefix, self._layout, self._keep_ms, self._keep_ids_ms)
        about = (_optional(key, "key"), _optional(id, "id"), condition, traceparent())
        return ["QUORATE.EAPPEND", *settings, *about, *data]

    async def read(
        self, kind: Any = Any, *, key: str | None = None, partition: int | None = None, after: int = 0
    ) -> AsyncIterator[StoredEvent[Any]]:
        """Yield the events that are still kept, one partition after the other. It does not wait for new ones.

        Args:
            kind: The type of the payloads, such as a dataclass.
            key: Only the events with this key.
            partition: Only the events of this partition.
            after: Only events after this position; needs a key or a partition.
        """
        wanted = _optional(key, "key")
        numbers = range(1 if wanted else self.partition_count)
        if partition is not None:
            if wanted:
                raise UsageError("give a key or a partition, not both")
            numbers = range(check_integer(partition, "partition", 0, self.partition_count - 1), partition + 1)
        if check_integer(after, "after", 0) and len(numbers) > 1:
            raise UsageError("after needs a key or a partition, because each partition counts its own positions")
        await self.declare()
        for number in numbers:
            records, end = await read_page(self.db, self.prefix, number, after, wanted)
            while records:
                for record in records:
                    if not wanted or record.key.decode() == wanted:
                        yield record.decode(kind)
                if records[-1].position >= end:
                    break
                records, _ = await read_page(self.db, self.prefix, number, records[-1].position, wanted)

    def consumer(self, group: str, *, lease: Span = 15) -> Callable[[Handler], Consumer]:
        """Return a decorator that starts a consumer. All consumers with the same group name share the partitions.

        Args:
            group: The name of the group. A new group begins with the oldest event.
            lease: Time after which others take over if this process is gone.
        """
        check_name(group, "the name of a group")
        lease_s = to_seconds(lease, "lease", least=1)
        return lambda handler: Consumer(self, group, handler, lease_s)

    def group_key(self, group: str) -> str:
        """Return the key of a hash with the group's position in each partition, and its counters."""
        return f"{self.prefix}group:{len(check_name(group, 'the name of a group'))}:{group}"

    async def remove_group(self, group: str) -> None:
        """Forget a group, so that no event is kept for it. Stop its consumers first."""
        async with self.db.transaction() as tx:
            tx.execute("HDEL", self.prefix + "holders", self.group_key(group))
            tx.delete(self.group_key(group))

    async def counts(self, group: str) -> GroupCounts:
        """Return how far a group has got. Lost events are reported even while it has no consumer."""
        await self.declare()
        fields = await self.db.executor.read([b"HGETALL", self.group_key(group).encode()], "linearizable")
        handled, waiting, lost = int(fields.get(b"handled", 0)), 0, int(fields.get(b"lost", 0))
        for partition in range(self.partition_count):
            position = int(fields.get(b"%d" % partition, 0))
            page = await read_page(self.db, self.prefix, partition, position)
            waiting += page.end - position - page.lost_count(position)
            lost += page.lost_count(position) if b"%d" % partition in fields else 0
        return GroupCounts(handled, waiting, lost)
