"""Synchronous event streams. Their handlers are plain functions, which run in threads."""

from typing import TypeVar

from quorate.api.blocking.bridge import Loop, Twin, blocking, iterated, reading_first
from quorate.api.blocking.queues import in_transaction, threaded
from quorate.api.blocking.ranges import SyncRangeKeyspace, SyncRangeTransaction
from quorate.api.blocking.store import SyncTransaction
from quorate.services import Event, StoredEvent, Stream, streams

T = TypeVar("T")


class SyncEvent(StoredEvent[T]):
    """See `Event`. A thread cannot be cancelled, so a long handler should look at `held.remaining`."""

    def __init__(self, loop: Loop, inner: Event[T]) -> None:
        super().__init__(inner.payload, inner.key, inner.id, inner.partition, inner.position, inner.appended_at)
        self.attempt = inner.attempt
        self.held = inner.held
        self._loop = loop
        self._inner = inner

    @property
    def tx(self) -> SyncTransaction:
        """A transaction that is applied together with the group's position, after the handler has returned."""
        return SyncTransaction(self._loop, self._inner.tx)

    def tx_in(self, keyspace: SyncRangeKeyspace | str) -> SyncRangeTransaction:
        """Return the part of `tx` in a keyspace in ranges."""
        return self.tx.tx_in(keyspace)


class SyncStream(Twin[Stream]):
    """See `Stream`."""

    declare = blocking(Stream.declare)
    append = blocking(Stream.append)
    append_many = reading_first(blocking(Stream.append_many), "payloads", streams.stream.EventBatch.of)
    append_in = in_transaction(Stream.append_in)
    read = iterated(Stream.read)
    counts = blocking(Stream.counts)
    remove_group = blocking(Stream.remove_group)
    consumer = threaded(Stream.consumer, SyncEvent)
