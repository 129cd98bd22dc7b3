"""Consumers of a stream.

Each consumer is a member of its group through a tenure. All members follow the list of members and compute the same
assignment from it. That only spreads the work: safety comes from a second tenure for each partition, which every
change of the group's position requires.
"""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeAlias

from quorate.base.env import restarted
from quorate.client import Contender, Database, Held, Transaction
from quorate.client.transaction import current_work
from quorate.kernel.errors import Conflict, Fenced, IndefiniteError, QuorateError
from quorate.services.error_reports import ErrorScope
from quorate.services.executor_calls import ExecutorCalls, run_after_commit
from quorate.services.queues.handlers import check_handler, payload_type
from quorate.services.queues.worker import Drop
from quorate.services.running import OUTAGES, RETRY_S, is_final, work_transaction
from quorate.services.stopping import Stoppable, worker_threads
from quorate.services.streams.events import Event, GroupCounts, Record, read_page
from quorate.services.telemetry import observe
from quorate.services.tickets import duties
from quorate.services.tickets.calls import EventOwner
from quorate.services.tickets.gates import gates_of, is_on_copy

log = logging.getLogger("quorate.streams")

Handler: TypeAlias = Callable[[Event[Any]], Awaitable[object]]

_BACKOFF_S_MAX: Final = 60
# After events whose handler did not use its transaction, the position is saved this often, and after each page.
_SAVE_S: Final = 1.0


class _Stream(Protocol):
    db: Database
    name: str
    partition_count: int
    _keep_ms: int
    _waits_for_groups: bool

    @property
    def prefix(self) -> str: ...
    def group_key(self, group: str) -> str: ...
    async def declare(self) -> None: ...
    async def counts(self, group: str) -> GroupCounts: ...


class Consumer(Stoppable):
    """Handles its share of the partitions in the background, through any outage, until `stop` or `close`."""

    def __init__(self, stream: _Stream, group: str, handler: Handler, lease_s: float) -> None:
        check_handler(handler, 1)
        self.stream = stream
        self.group = group
        self.key = stream.group_key(group)
        title = f"the group {group!r} of the stream {stream.name!r}"
        self.handler = handler
        self.payload_type = payload_type(handler)
        self.lease_s = lease_s
        # The highest number of handlers that run at the same time.
        self.concurrency = stream.partition_count
        stream.db.lock(self.key, lease=lease_s)  # raises now if the lease is invalid
        # Including those that finish their last event.
        self._readers: list[_Reader] = []
        self._task = stream.db.spawn(self._take_part(), f"take part in {title}")
        super().__init__(stream.db, title)
        if gates := gates_of(stream.db):  # which begins to sweep
            gates.audit(stream.prefix.encode())

    def _start_nothing_new(self) -> list[asyncio.Task[None]]:
        self._task.cancel()
        self._assign(range(0))
        return [self._task, *(reader.task for reader in self._readers)]

    def _interrupt(self) -> None:
        for reader in self._readers:
            reader.task.cancel()

    @restarted
    async def _take_part(self) -> None:
        db, prefix = self.stream.db, f"{self.key}:member:"
        while not db.is_closed:
            if await is_on_copy(db):
                await asyncio.sleep(RETRY_S)
                continue
            try:
                await self.stream.declare()
                async with db.lock(f"{prefix}{db.executor.rng.getrandbits(64):016x}", lease=self.lease_s) as held:
                    async with db.transaction(while_held=held) as tx:
                        tx.put(held.name, "")
                        tx.execute("QUORATE.ATEND", held.name, held.fencing_token, "DEL", held.name)
                    await self._follow_members(prefix, held.name)
            except QuorateError as error:
                self._assign(range(0))
                log.warning("a consumer in %s starts again: %s", self.title, error)
                await asyncio.sleep(RETRY_S)

    async def _follow_members(self, prefix: str, name: bytes) -> None:
        members: dict[bytes, None] = {}
        async for item in self.stream.db.follow(prefix):
            if item.version:
                members[item.key] = None
            else:
                del members[item.key]
            if name in members:
                self._assign(range(sorted(members).index(name), self.stream.partition_count, len(members)))

    def _assign(self, partitions: range) -> None:
        self._readers = [reader for reader in self._readers if not reader.task.done()]
        for reader in self._readers:
            if reader.is_assigned and reader.partition not in partitions:
                reader.retire()
        kept = {reader.partition for reader in self._readers if reader.is_assigned}
        self._readers += [_Reader(self, partition) for partition in partitions if partition not in kept]


class _Reader:
    """Handles the events of one partition, in order."""

    def __init__(self, consumer: Consumer, partition: int) -> None:
        self.partition = partition
        self.is_assigned = True
        self._consumer = consumer
        self._db = consumer.stream.db
        # The last event that was handled / that the cluster knows to be handled.
        self._position = self._saved = 0
        # Whether cancelling it now would repeat an event.
        self._is_busy = False
        # Ends the transactions of the current attempt.
        self._transactions = contextlib.ExitStack()
        self._scope = ErrorScope()
        # Of the last event since the saved position whose rows have committed in PostgreSQL.
        self._unwitnessed: tuple[duties.Duty, int] | None = None
        self.task = self._db.spawn(self._run(), f"read partition {partition} for {consumer.title}")

    def retire(self) -> None:
        """Give up the partition after the event in progress."""
        self.is_assigned = False
        if not self._is_busy:
            self.task.cancel()

    @restarted
    async def _run(self) -> None:
        consumer, db = self._consumer, self._db
        worker_threads.set(consumer.threads)
        while self.is_assigned and not db.is_closed:
            try:
                async with db.lock(f"{consumer.key}:{self.partition}", lease=consumer.lease_s) as held:
                    await self._find_position(held)
                    async for _ in db.follow(f"{consumer.stream.prefix}end:{self.partition}:"):
                        await self._catch_up(held)
                        if not self.is_assigned:
                            return  # type: ignore[unreachable]  # `retire` runs during the awaits
            except QuorateError as error:
                # A commit may still be on its way. The epoch of the next tenure refuses it.
                self._is_busy = False
                log.warning("partition %d for %s starts again: %s", self.partition, consumer.title, error)
                await asyncio.sleep(RETRY_S)

    async def _find_position(self, held: Held) -> None:
        """A new group begins with the oldest event; it has not lost earlier ones."""
        oldest = await read_page(self._db, self._consumer.stream.prefix, self.partition, 0)
        async with self._db.transaction(while_held=held) as tx:
            tx.execute("HSETNX", self._consumer.key, self.partition, oldest.lost_count(0))
            tx.execute("HGET", self._consumer.key, self.partition)
        self._position = self._saved = int(tx.replies[1])
        await self._declare_hold()

    async def _declare_hold(self) -> None:
        """Keep the events that the group has not handled, unless the stream has a chosen retention.

        See `node/store/commands/event_holds.py`. The segments from before that have an expiry, which is removed.
        """
        stream, db = self._consumer.stream, self._db
        holders, log = f"{stream.prefix}holders", f"{stream.prefix}log:{self.partition}:"
        if not stream._waits_for_groups:
            await db.execute("HDEL", holders, self._consumer.key)
            return
        await db.execute("HSET", holders, self._consumer.key, stream._keep_ms)
        await db.execute("PERSIST", log + "open")  # first, because an append may give it another name
        async for segment in db.scan(log, start=f"{log}{self._position + 1:020}"):
            await db.execute("PERSIST", segment.key)

    async def _catch_up(self, held: Held) -> None:
        consumer, now = self._consumer, asyncio.get_running_loop().time
        while self.is_assigned:
            page = await read_page(self._db, consumer.stream.prefix, self.partition, self._position)
            self._is_busy = True
            if lost_count := page.lost_count(self._position):
                log.error("%s has lost %d expired events of partition %d", consumer.title, lost_count, self.partition)
                self._position += lost_count
                await self._save(held, "lost")
            save_at = now() + _SAVE_S
            for record in itertools.takewhile(lambda _: self.is_assigned, page.records):
                await self._deliver(record, held)
                if now() >= save_at:
                    await self._save(held)
                    save_at = now() + _SAVE_S
            await self._save(held)
            self._is_busy = False
            if self._position >= page.end:
                return

    def _advance(self, held: Held, position: int, counter: str = "handled") -> Transaction:
        """Return a transaction that moves the group to a position."""
        tx = work_transaction(self._db, held)
        tx.execute("HSET", self._consumer.key, self.partition, position)
        tx.execute("HINCRBY", self._consumer.key, counter, position - self._saved)
        return tx

    def _begin(self, held: Held, position: int) -> Transaction:
        """Return the transaction of a handler."""
        tx = self._advance(held, position)
        self._transactions.callback(tx.leave)
        return tx

    async def _save(self, held: Held, counter: str = "handled") -> None:
        if self._saved != self._position:
            tx = self._advance(held, self._position, counter)
            await self._witness(tx)
            await tx.commit()
            self._saved = self._position

    async def _witness(self, tx: Transaction) -> None:
        if self._unwitnessed is not None and (gates := gates_of(self._db)):
            duty, position = self._unwitnessed
            self._unwitnessed = None
            title = f"event {position} in partition {self.partition} for {self._consumer.title}"
            await gates.witness(tx, self._consumer.stream.prefix.encode(), duty, title)

    async def _deliver(self, record: Record, held: Held) -> None:
        """Run the handler until it succeeds or drops the event, or the partition goes to another consumer."""
        for attempt in itertools.count(1):
            with self._db._contender() as contender, contextlib.ExitStack() as self._transactions:
                error = await self._attempt(record, held, attempt, contender)
            if error is not None:
                where = (record.position, self.partition, self._consumer.title)
                log.warning("attempt %d of event %d in partition %d failed in %s", attempt, *where, exc_info=error)
                self._scope.report(error, self._consumer.title, partition=self.partition, position=record.position)
            if error is None or isinstance(error, Drop):
                self._position = record.position
                return
            await self._save(held)
            if not self.is_assigned:
                return
            self._is_busy = False
            if is_final(error):  # skipping the event would lose it
                log.error("partition %d for %s waits for a new consumer", self.partition, self._consumer.title)
                await asyncio.Event().wait()
            await asyncio.sleep(min(2 ** (attempt - 1), _BACKOFF_S_MAX))
            self._is_busy = True

    async def _handle(self, event: Event[Any]) -> None:
        current_work.set(f"stream {self._consumer.stream.name}")
        duty = None
        if gates_of(self._db):
            owner = EventOwner(self._consumer.key, event.partition, event.position)
            # With the time, because a cluster that was restored gives the position to another event.
            identity = f"{owner.group_key} {event.partition} {event.position} {event.appended_at}"
            duty = duties.Duty(
                key=duties.receipt_key("event", identity.encode()),
                owner=owner,
                is_over=lambda: event.held.remaining <= 0,
                has_used_tx=lambda: event._tx is not None,
            )
            duties.latest.set(duty)
        calls = ExecutorCalls(work=event)
        self._scope = calls.scope
        async with calls:
            await duties.with_rows(self._consumer.handler(event))
        if duty is not None and duty.is_done:
            self._unwitnessed = (duty, event.position)

    async def _commit(self, tx: Transaction) -> None:
        """Send a transaction again while it certainly had no effect. The end of the lease cancels this."""
        while True:
            try:
                await tx.commit()
            except OUTAGES as error:
                if isinstance(error, IndefiniteError):
                    raise
                await asyncio.sleep(RETRY_S)
            else:
                return

    async def _attempt(self, record: Record, held: Held, attempt: int, contender: Contender) -> BaseException | None:
        """Run the handler and apply its transaction, again after each conflict. Return the error of a failure."""
        consumer = self._consumer
        while True:
            failure: BaseException | None = None
            event: Event[Any] | None = None
            self._scope = ErrorScope()
            try:
                with observe("stream.process", consumer.stream.name, link=record.traceparent.decode()):
                    fields = vars(record.decode(consumer.payload_type))
                    event = Event(
                        **fields, attempt=attempt, held=held, _begin=lambda: self._begin(held, record.position)
                    )
                    # In a task of its own, so that `cancelling` counts only cancellations of this reader.
                    await asyncio.ensure_future(self._handle(event))
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the caller logs it
                failure = error
            if self.task.cancelling():  # even if the handler has caught it
                raise asyncio.CancelledError
            if event is None or (failure is not None and not (event._tx and event.tx._maybe_note_conflict(failure))):
                return failure
            try:
                if failure is not None:
                    raise Conflict(str(failure)) from failure
                if event._tx is not None:
                    if not event.tx.replies:  # else the handler has committed it
                        await self._commit(event.tx)
                    self._saved = self._position = record.position
                    await run_after_commit(event.tx, None)
            except Conflict as error:
                if not contender.may_repeat(event.tx):
                    return error
                await contender.wait(event.tx)
            except IndefiniteError, Fenced:
                raise
            except QuorateError as error:
                return error
            else:
                return None
