"""Shares one prefetch window among the feeds of several queues."""

import asyncio
import contextlib
import math
from collections.abc import Callable

from quorate.base.common import queue_messages as messages
from quorate.celery.deliveries import Delivery, Ending, StartPermit
from quorate.celery.feeds import Feed, KeepSeat
from quorate.celery.screening import TaskRules
from quorate.celery.start_requests import StartAnswer
from quorate.client import Database
from quorate.services import Queue, tickets


class Consumer:
    """Its methods are for the event loop of its client. While it is open, the process also sweeps its tickets."""

    def __init__(
        self, db: Database, deliver: Callable[[list[Delivery]], None], *, lease_s: float, is_ordered: bool = False
    ) -> None:
        """With `is_ordered`, a queue gets places only while all queues that were added before it are empty."""
        self._db = db
        self._deliver = deliver
        self._lease_s = lease_s
        self._is_ordered = is_ordered
        self._window_count = 0
        # The feed that has waited longest for places comes first, unless they are ordered.
        self._feeds: dict[str, Feed] = {}
        self._is_sharing_planned = False
        self._rules: TaskRules | None = None
        self._keep_seat: KeepSeat = contextlib.nullcontext
        self._forgetting: asyncio.Task[None] | None = None
        self._delaying: asyncio.Task[None] | None = None
        self._loop = asyncio.get_running_loop()
        db.workers[self._stop] = None

    def serve_pool(self, rules: TaskRules, keep_seat: KeepSeat | None = None) -> None:
        """Treat the messages as the tasks of a worker. Call it once, before the first `start`."""
        self._rules = rules
        self._keep_seat = keep_seat or self._keep_seat
        self._forgetting = self._db.spawn(rules.revocations.keep_forgetting(), "forget old revocations")

    def set_window(self, count: int) -> None:
        """Prefetch at most this many messages. With 0, only the limit of each queue applies."""
        self._window_count = count
        self._share_soon()

    def start(self, name: str, queue: Queue) -> None:
        """Deliver the messages of a queue."""
        self._feed_of(name, queue).is_paused = False
        self._share_soon()

    def pause(self, name: str) -> None:
        """Take no more messages from a queue. Those that were delivered can still be settled."""
        self._feeds[name].is_paused = True

    async def poll(self, name: str, queue: Queue) -> Delivery | None:
        """See `Feed.poll`."""
        return await self._feed_of(name, queue).poll()

    def request_start(self, permit: StartPermit, answer: Callable[[StartAnswer], None]) -> None:
        """Record the start of a task that runs at most once, unless it could meet the fence of a move."""

        def record() -> None:
            self.record_start(permit, lambda is_so: answer(StartAnswer.RECORDED if is_so else StartAnswer.UNKNOWN))

        async def record_in_move(gates: tickets.gates.TicketGates) -> None:
            if await tickets.gates.wait_s_for_moves(self._db):
                answer(StartAnswer.HELD)
                return
            record()
            if self._delaying is None or self._delaying.done():
                self._delaying = self._db.spawn(gates.fences.delay_switches(self._has_started_tasks), "delay switches")

        if tickets.fences.is_any_in_move() and (gates := tickets.gates.gates_of(self._db)) is not None:
            self._db.spawn(record_in_move(gates), "look at the fence before a task")
        else:
            record()

    def _has_started_tasks(self) -> bool:
        return any(feed.has_started_tasks for feed in self._feeds.values())

    def record_start(self, permit: StartPermit, on_done: Callable[[bool], None]) -> None:
        """See `Feed.maybe_record_start`."""
        if not any(feed.maybe_record_start(permit, on_done) for feed in self._feeds.values()):
            on_done(False)  # noqa: FBT003

    def release(self, delivery: Delivery) -> None:
        """See `Feed.release`."""
        self._feeds[delivery.queue].release(delivery)

    def settle(self, delivery: Delivery, ending: Ending, error: str = "", *, is_at_most_once: bool = False) -> None:
        """See `Feed.settle`. `is_at_most_once` says that its permit was handed out."""
        delivery.may_have_record |= is_at_most_once
        self._feeds[delivery.queue].settle(delivery, ending, error)

    async def close(self) -> None:
        """See `Feed.close`."""
        if self._forgetting is not None:
            self._forgetting.cancel()
        try:
            await asyncio.gather(*(feed.close() for feed in self._feeds.values()))
        finally:
            self._db.workers.pop(self._stop, None)

    def check_invariants(self) -> None:
        """Raise AssertionError if a feed is inconsistent."""
        for feed in self._feeds.values():
            feed.check_invariants()

    async def _stop(self, _grace_s: float) -> None:
        await self.close()

    def _feed_of(self, name: str, queue: Queue) -> Feed:
        if name not in self._feeds:
            self._feeds[name] = Feed(
                name,
                queue,
                lease_s=self._lease_s,
                rules=self._rules,
                keep_seat=self._keep_seat,
                deliver=self._deliver,
                on_change=self._share_soon,
            )
        return self._feeds[name]

    def _share_soon(self) -> None:
        """Wait for the end of this turn of the loop, so that acknowledgements that arrive together share a step."""
        if not self._is_sharing_planned:
            self._is_sharing_planned = True
            self._loop.call_soon(self._share)

    def _share(self) -> None:
        self._is_sharing_planned = False
        free_count = messages.BATCH_COUNT_MAX * len(self._feeds)
        if self._window_count:
            free_count = self._window_count - sum(feed.place_count for feed in self._feeds.values())
        names = [name for name, feed in self._feeds.items() if feed.may_have_jobs]
        if self._is_ordered:
            names = names[:1]
        # A feed whose step is in progress keeps its share until that step has ended. So the steps of a busy queue
        # cannot use up each place as soon as it is free.
        for index, name in enumerate(names):
            share = math.ceil(free_count / (len(names) - index))
            if share <= 0:
                return
            feed = self._feeds[name]
            if feed.wants_places:
                share = feed.grant(share)
                if not self._is_ordered:
                    self._feeds[name] = self._feeds.pop(name)
            free_count -= share
