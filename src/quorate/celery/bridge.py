"""Connects Celery's threads with a consumer on the event loop of our client."""

import asyncio
import enum
import functools
import itertools
import math
import threading
import weakref
from collections.abc import Callable
from typing import Final, NamedTuple

from quorate.celery.broker import Broker
from quorate.celery.consumer import Consumer
from quorate.celery.deliveries import Delivery, Ending
from quorate.celery.feeds import KeepSeat
from quorate.celery.screening import TaskRules
from quorate.celery.start_requests import StartRequests
from quorate.client import fork_count
from quorate.kernel.errors import Unreachable
from quorate.services import Span

# While enough messages are prefetched, acknowledgements wait this long for others.
_GATHER_S: Final = 0.02
_POLL_S_MAX: Final = 10.0
_REJECTED: Final = "Reject: the worker has rejected the message; its log has the cause, such as an unknown task"

_tags: Final = itertools.count(1)
_receptions: Final["weakref.WeakValueDictionary[str, Reception]"] = weakref.WeakValueDictionary()


class Window(NamedTuple):
    """How many messages a channel may have."""

    # Without an answer; 0 for no limit.
    prefetch_count: int
    pool_size: int
    # If False, it takes a message only for a free place in the pool. The rest is for those that Celery sets aside.
    prefetches: bool


class ConsumerBridge:
    """Any thread may call it. In a child of fork() it does nothing, because the leases belong to the parent."""

    def __init__(
        self,
        broker: Broker,
        deliver: Callable[[list[Delivery]], None],
        *,
        lease_s: float,
        keep_failed: Span | None,
        is_ordered: bool,
    ) -> None:
        self._broker = broker
        self._keep_failed = keep_failed
        self._runner = broker.db._loop
        self._fork_count = fork_count()
        self._lock = threading.Lock()
        self._calls: list[Callable[[], None]] = []
        # Of the places in the window, those whose release has not reached the loop yet, and how many of them may wait.
        self._freed_count_max = math.inf
        self._freed_count = 0
        self._is_hurried = False
        self._timer: asyncio.TimerHandle | None = None
        self._window = Window(0, 0, prefetches=True)
        self._aside_count = 0
        self.is_closed = False
        db = broker.db._inner

        async def create() -> Consumer:
            return Consumer(db, deliver, lease_s=lease_s, is_ordered=is_ordered)

        self._consumer = self._runner.run(create())

    def serve_pool(self, rules: TaskRules, keep_seat: KeepSeat | None, start_requests: StartRequests) -> None:
        """See `Consumer`."""
        self._post(functools.partial(self._consumer.serve_pool, rules, keep_seat))
        self._post(functools.partial(start_requests.serve, self._consumer.request_start))

    def set_window(self, window: Window) -> None:
        """See `Consumer`. The window is filled again when it is half empty, and before the pool could become idle."""
        count = window.prefetch_count
        self._window = window
        self._freed_count_max = min(count / 2, count - 2 * window.pool_size) if count else math.inf
        if not window.prefetches:
            self._freed_count_max = 0
        self._post(self._apply_window, is_urgent=True)

    def count_aside(self, change: int) -> None:
        """Handle a message that Celery has set aside, as for a rate limit, or with -1 has taken up again."""

        def apply() -> None:
            self._aside_count += change
            self._apply_window()

        self._post(apply, is_urgent=True)

    def _apply_window(self) -> None:
        count, pool_size, prefetches = self._window
        if not prefetches:
            count = pool_size + min(self._aside_count, max(0, count - pool_size) if count else self._aside_count)
        self._consumer.set_window(count)

    def start(self, name: str) -> None:
        """See `Consumer`."""
        queue = self._broker.queue(name, keep_failed=self._keep_failed)
        self._post(functools.partial(self._consumer.start, name, queue), is_urgent=True)

    def pause(self, name: str) -> None:
        """See `Consumer`."""
        self._post(functools.partial(self._consumer.pause, name), is_urgent=True)

    def poll(self, name: str) -> Delivery | None:
        """See `Consumer`."""
        queue = self._broker.queue(name, keep_failed=self._keep_failed)
        try:
            return self._runner.run(asyncio.wait_for(self._consumer.poll(name, queue), _POLL_S_MAX))
        except TimeoutError:
            raise Unreachable(f"the queue {queue.name!r} has not answered within {_POLL_S_MAX:g} s") from None

    def release(self, delivery: Delivery) -> None:
        """See `Consumer`."""
        self._post(functools.partial(self._consumer.release, delivery), freed_count=1)

    def settle(self, delivery: Delivery, ending: Ending, error: str = "", *, is_at_most_once: bool = False) -> None:
        """See `Consumer`."""
        self._post(functools.partial(self._consumer.settle, delivery, ending, error, is_at_most_once=is_at_most_once))

    def close(self) -> None:
        """See `Consumer`."""

        async def close() -> None:
            self._flush()
            await self._consumer.close()

        if self._fork_count == fork_count() and not self._runner.is_closed:
            self.is_closed = True
            self._runner.run(close())

    def _post(self, call: Callable[[], None], *, freed_count: int = 0, is_urgent: bool = False) -> None:
        """Make a call on the loop. Each wake-up of its thread is costly, so a batch of calls has at most two."""
        if self._fork_count != fork_count():
            return
        with self._lock:
            is_first = not self._calls
            self._calls.append(call)
            self._freed_count += freed_count
            was_hurried = self._is_hurried
            self._is_hurried |= is_urgent or (freed_count > 0 and self._freed_count >= self._freed_count_max)
            is_hurried = self._is_hurried
        if is_hurried and not was_hurried:
            self._runner.call_soon(self._flush)
        elif is_first:
            self._runner.call_soon(self._flush_later)

    def _flush_later(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_GATHER_S, self._flush)

    def _flush(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        with self._lock:
            calls = self._calls
            self._calls = []
            self._freed_count = 0
            self._is_hurried = False
        for call in calls:
            call()


class _Run(enum.Enum):
    NOT_SUBMITTED = enum.auto()
    SUBMITTED = enum.auto()
    ENDED = enum.auto()


class Reception:
    """A delivery as Celery has it. It is settled when Celery has answered and its task has ended, in either order."""

    def __init__(self, bridge: ConsumerBridge, delivery: Delivery) -> None:
        self.delivery = delivery
        self.tag = f"quorate-{next(_tags)}"
        # With worker_disable_prefetch, a task has its place in the window until it ends.
        self.keeps_place = False
        self._bridge = bridge
        self._lock = threading.Lock()
        self._answer: Ending | None = None
        self._run = _Run.NOT_SUBMITTED
        self._is_at_most_once = False
        self._is_aside = False
        self._run_ending = Ending.DONE
        self._error = ""
        _receptions[self.tag] = self

    @property
    def is_answered(self) -> bool:
        """Whether Celery has acknowledged or rejected the message."""
        return self._answer is not None

    @property
    def is_abandoned(self) -> bool:
        """Whether its consumer has closed, and so has returned its job to the queue."""
        return self._bridge.is_closed

    def answer(self, ending: Ending) -> None:
        """Handle the acknowledgement or the rejection. Only the first answer counts."""
        with self._lock:
            self._set_answer(ending)

    def answer_as_ended(self) -> None:
        """Answer in place of Celery, if the task has ended."""
        with self._lock:
            if self._run == _Run.ENDED:
                self._set_answer(self._run_ending)

    def maybe_set_aside(self) -> None:
        """Count a message that Celery has received, but neither submitted nor answered."""
        with self._lock:
            if self._run == _Run.NOT_SUBMITTED and self._answer is None:
                self._is_aside = True
                self._bridge.count_aside(1)

    def _take_up(self) -> None:
        if self._is_aside:
            self._is_aside = False
            self._bridge.count_aside(-1)

    def submit(self, *, is_at_most_once: bool) -> None:
        """Handle the submission of its task to the pool."""
        with self._lock:
            self._take_up()
            self._run = _Run.SUBMITTED
            self._is_at_most_once = is_at_most_once

    def end(self, ending: Ending, error: str = "") -> None:
        """Handle the end of its task. Only the first report counts."""
        with self._lock:
            if self._run != _Run.SUBMITTED:
                return
            self._run = _Run.ENDED
            self._run_ending = ending
            self._error = error
            if self._answer is not None:
                self._settle(self._answer)
            elif self._is_at_most_once:  # Celery never answers if the process has died before it accepted the task
                self._set_answer(Ending.DONE)

    def _set_answer(self, answer: Ending) -> None:
        if self._answer is not None:
            return
        self._answer = answer
        self._take_up()
        if not self.keeps_place:
            self._bridge.release(self.delivery)
        if self._run != _Run.SUBMITTED:
            self._settle(answer)

    def _settle(self, answer: Ending) -> None:
        if self.keeps_place:
            self._bridge.release(self.delivery)
        ending = answer
        if answer == Ending.DONE or self._run_ending == Ending.REQUEUED:  # Celery also acknowledges a failed task
            ending = self._run_ending
        error = self._error or (_REJECTED if ending == Ending.DEAD_LETTER else "")
        self._bridge.settle(self.delivery, ending, error, is_at_most_once=self._is_at_most_once)


def reception_of(properties: dict[str, object] | None) -> Reception | None:
    """Return the reception of a message that Celery still has; None if it has not come from one of our queues."""
    return _receptions.get(str((properties or {}).get("delivery_tag")))
