"""An embedded store for tests, whose time can be skipped.

Only the calendar moves: delays, schedules and expiry follow it. Leases, time limits of running work and `asyncio.sleep`
follow the monotonic clock, which a skip does not touch.

Every delay is a job, and one worker of each queue has a timer for the first of them. So a skip goes from timer to
timer, and lets the workers come to rest after each.
"""

import asyncio
import contextlib
import dataclasses
import math
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import UTC, datetime
from typing import Any, Final

from quorate.api.asynchronous import Member, open_member
from quorate.api.blocking.bridge import blocking
from quorate.api.blocking.database import SyncDatabase
from quorate.base.runtime import RealClock
from quorate.client import LocalExecutor
from quorate.kernel import MILLISECOND, SECOND
from quorate.kernel.errors import UsageError
from quorate.services import Consumer, Span, Worker, running_job, tickets, to_seconds
from quorate.workers.app import App
from quorate.workers.forwarding import call_on

_POLL_S: Final = 0.001
_IDLE_POLL_S: Final = 0.01
# A change passes a watch and the tasks that wait for it in fewer turns of the event loop.
_TURN_COUNT: Final = 10
# At the end of a test, work that still runs is cancelled after this time.
_GRACE_S: Final = 1.0
# A wait of the test fails when nothing has run or been scheduled for this long. Until then another task may still act.
_STUCK_S: Final = 5.0
_STUCK: Final = (
    "the test waits for a result, but nothing runs and nothing is scheduled. Check that the queue or the workflow and "
    "its children have a worker, and that no signal is missing; `run.steps()` shows where a run waits. If another "
    "task will act later, set `skips_automatically = False`"
)


async def _pass_turns() -> None:
    for _ in range(_TURN_COUNT):
        await asyncio.sleep(0)


async def _has_caught_up(loop: asyncio.AbstractEventLoop) -> bool:
    """Wait for some turns of the loop of another thread. Return False if it is busy or has ended."""
    own_loop, has_passed = asyncio.get_running_loop(), asyncio.Event()

    def turn(left_count: int) -> None:
        if left_count:
            loop.call_soon(turn, left_count - 1)
        else:
            call_on(own_loop, has_passed.set)

    call_on(loop, turn, _TURN_COUNT)
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(has_passed.wait(), _IDLE_POLL_S)
    return has_passed.is_set()


class _Calendar(RealClock):
    """The clock of the client, which shows the time of the node."""

    def __init__(self, member: Member) -> None:
        self._clock = member.node.time.clock

    def wall_ns(self) -> int:
        return self._clock.wall_ns()


class SkippingDatabase(Member):
    """A `Client` with `skip` and `now`.

    Attributes:
        skips_automatically: Whether time is skipped while the test waits for the result of a run or a job, and
            nothing runs. Turn it off if another task of the test must send a signal before a timeout.
    """

    skips_automatically = True

    def _begin(self) -> None:
        assert isinstance(self.executor, LocalExecutor), "the node is in this process"
        self.executor.env = dataclasses.replace(self.executor.env, clock=_Calendar(self))
        self.may_handle_sigterm = False
        self.result_wait = self._note_wait
        self._home = asyncio.get_running_loop()
        # For each wait for a result, its loop and the job in which it happens; None for the test itself.
        self._waits: dict[object, tuple[asyncio.AbstractEventLoop, asyncio.Task[Any] | None]] = {}
        self._interrupts: dict[object, Callable[[], None]] = {}
        self._has_new_wait, self._skipping = asyncio.Event(), asyncio.Lock()
        self.spawn(self._skip_while_waited_for(), "skip time")

    def now(self) -> datetime:
        """Return the time of the store."""
        return datetime.fromtimestamp(self.executor.env.clock.wall_ns() / SECOND, UTC)

    async def skip(self, span: Span = 0, *, wait: Span = 5) -> None:
        """Advance the time, and run all work that becomes due in it, in order. `skip()` only runs what is due now.

        Args:
            span: How much time passes.
            wait: Real time for which it waits for a job, step or event that runs. Then the skip continues around it.
        """
        if running_job.get() is not None:
            raise UsageError("only the test can skip time, not a job or a step, for which the skip would wait")
        # Only jumps count, not the real time that the work takes: seven sleeps of a day must end within seven days.
        left_ms, wait_s = math.ceil(to_seconds(span, "span") * 1000), to_seconds(wait, "wait")
        busy_since: dict[object, float] = {}
        async with self._skipping:
            while True:
                while (due_ms := await self._due_at_rest(busy_since, wait_s)) is None:  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
                gap_ms = max(0, due_ms - self._now_ms())
                if gap_ms and not left_ms:
                    return
                await self._jump(size_ms := int(min(gap_ms, left_ms)))
                left_ms -= size_ms

    async def _skip_while_waited_for(self) -> None:
        while True:
            await self._has_new_wait.wait()
            self._has_new_wait.clear()
            idle_since: dict[object, float] = {}
            while self._is_waited_for():
                async with self._skipping:
                    due_ms = await self._due_at_rest({}, math.inf) if self.skips_automatically else math.inf
                    if due_ms is not None and due_ms < math.inf and self._is_waited_for():
                        await self._jump(max(0, int(due_ms) - self._now_ms()))
                        idle_since.clear()
                        continue
                if due_ms == math.inf and self.skips_automatically:
                    self._interrupt_stuck_waits(idle_since)
                elif not self._jobs_rest({}, math.inf) or not self.skips_automatically:
                    idle_since.clear()
                await asyncio.sleep(_POLL_S if due_ms is None else _IDLE_POLL_S)

    def _interrupt_stuck_waits(self, idle_since: dict[object, float]) -> None:
        for token, (loop, job) in list(self._waits.items()):
            interrupt = self._interrupts.get(token)
            if interrupt and job is None and self._is_overdue(token, idle_since, _STUCK_S):
                call_on(loop, interrupt)

    @contextlib.contextmanager
    def _note_wait(self) -> Iterator[None]:
        """Note a wait for a result, on any event loop."""
        self._waits[token := object()] = (asyncio.get_running_loop(), running_job.get())
        task, is_stuck = asyncio.current_task(), False
        assert task is not None, "only a task can wait"

        def interrupt() -> None:
            nonlocal is_stuck
            if token in self._waits and not is_stuck:  # this runs on the loop of the wait, which may have ended
                is_stuck = task.cancel()

        self._interrupts[token] = interrupt
        self._home.call_soon_threadsafe(self._has_new_wait.set)
        try:
            yield
        except asyncio.CancelledError:
            if is_stuck and task.uncancel() == 0:
                raise UsageError(_STUCK) from None
            raise
        finally:
            del self._waits[token], self._interrupts[token]

    def _is_waited_for(self) -> bool:
        return any(job is None for _, job in list(self._waits.values()))

    def _now_ms(self) -> int:
        return self.executor.env.clock.wall_ns() // MILLISECOND

    def _owners(self) -> list[object]:
        return [getattr(stop, "__self__", None) for stop in self.workers]

    async def _jump(self, size_ms: int) -> None:
        self.node.time.clock.skipped_ns += size_ms * MILLISECOND
        for worker in self._owners():
            if isinstance(worker, Worker) and worker.due_ms is not None:
                worker.wake.set()  # its timer is too long now
        await self.execute("QUORATE.TICK")

    async def _due_at_rest(self, busy_since: dict[object, float], wait_s: float) -> float | None:
        """Return when the next work is due, in ms since 1970 or infinite; None unless everything is at rest."""
        if not self._jobs_rest(busy_since, wait_s):
            return None
        await tickets.sources.wait_for_own_offers()
        revision, due_ms = await self._revision(), math.inf
        for owner in self._owners():
            if isinstance(owner, Worker):
                due_ms = min(due_ms, await owner.next_work_ms() or math.inf)
            elif isinstance(owner, Consumer) and (await owner.stream.counts(owner.group)).waiting:
                if not self._is_overdue(owner, busy_since, wait_s):
                    return None
            else:
                busy_since.pop(owner, None)
        await _pass_turns()
        # A caller on another loop must also see its result before the next jump, after which that may have expired.
        for loop in {loop for loop, _ in list(self._waits.values())} - {self._home}:
            if not await _has_caught_up(loop):
                return None
        return due_ms if await self._revision() == revision and self._jobs_rest(busy_since, wait_s) else None

    async def _revision(self) -> object:
        """Return a value that differs after any change. The version of a missing key contains the revision."""
        return await self.executor.read([b"QUORATE.VERSIONS", b"quorate:"], "linearizable")

    def _jobs_rest(self, busy_since: dict[object, float], wait_s: float) -> bool:
        jobs = [worker.resting_with for worker in self._owners() if isinstance(worker, Worker)]
        waiting = {job for _, job in list(self._waits.values())}
        overdue = [
            self._is_overdue(one, busy_since, wait_s) for some in jobs for one in some or () if one not in waiting
        ]
        return None not in jobs and all(overdue)

    def _is_overdue(self, work: object, busy_since: dict[object, float], wait_s: float) -> bool:
        now = self._home.time()
        return now - busy_since.setdefault(work, now) >= wait_s


@contextlib.asynccontextmanager
async def open_skipping(app: App | None = None, **options: Any) -> AsyncIterator[SkippingDatabase]:
    """Open an empty store whose time can be skipped.

    Args:
        app: It uses this store during the block, and all that it declares runs.
        options: As for `quorate.open`; by default those of an app with an embedded store.
    """
    if app is not None and not isinstance(app, App):
        raise UsageError(f"app must be a quorate.App or None, got {app!r}")
    app = app or App()
    if app._connection.directory is not None:
        options = app._connection.options | options
    with contextlib.ExitStack() as binding:
        async with open_member(SkippingDatabase, ":memory:", **options) as db:
            db._begin()
            binding.enter_context(app._connection.bind(db))
            async with app._running(db, app._select(), _GRACE_S, drain=0, port=0, host="127.0.0.1"):
                await db.skip()  # a schedule counts its ticks from its start
                yield db
            await db.stop_workers(_GRACE_S)


class SyncSkippingDatabase(SyncDatabase):
    """See `SkippingDatabase`."""

    _inner: SkippingDatabase

    skip = blocking(SkippingDatabase.skip)

    def now(self) -> datetime:
        """Return the time of the store."""
        return self._inner.now()

    @property
    def skips_automatically(self) -> bool:
        """Whether time is skipped while the test waits for a result, and nothing runs."""
        return self._inner.skips_automatically

    @skips_automatically.setter
    def skips_automatically(self, is_on: bool) -> None:
        self._inner.skips_automatically = is_on


def open_skipping_sync(app: App | None = None, **options: Any) -> SyncSkippingDatabase:
    """Open an empty store whose time can be skipped, for a test that is a plain function. See `open`."""
    return SyncSkippingDatabase(open_skipping(app, **options))
