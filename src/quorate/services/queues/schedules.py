"""Schedules. Each is a stored plan and a queue with exactly one job, which puts its successor when it finishes.

The job is only an alarm. The plan decides whether a tick is due, so an early or repeated alarm does no harm.
"""

import asyncio
import contextlib
import dataclasses
import hashlib
import inspect
import logging
import sys
import zoneinfo
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, tzinfo
from pathlib import Path
from typing import Any, Final, TypeAlias

import cronsim

from quorate.base.common import queue_messages as messages
from quorate.client import Database, Transaction
from quorate.kernel.annotations import signature_of
from quorate.kernel.errors import QuorateError, Refused, UsageError
from quorate.services.queues.cron import NICKNAMES, next_match
from quorate.services.queues.handlers import check_handler
from quorate.services.queues.job import Job
from quorate.services.queues.queue import ATTEMPT_COUNT_MAX, Queue
from quorate.services.queues.worker import Drop, Worker
from quorate.services.running import RETRY_S, work_transaction
from quorate.services.tickets.duties import with_rows
from quorate.services.values import Span, check_integer, check_name, decode, encode, to_seconds

log = logging.getLogger("quorate.queues")

TickHandler: TypeAlias = Callable[[], Awaitable[object]] | Callable[[Job[datetime]], Awaitable[object]]

_ALARM: Final = "alarm"
# The clocks are read again after this time, because they may have been set.
_ALARM_MS_MAX: Final = 60_000
# After clocks were set back by less, a schedule waits for them.
_WAIT_MS_MAX: Final = 60_000
# Leaves room for "schedule." before it, and for the digest after it.
_NAME_START_BYTES_MAX: Final = 110


@dataclasses.dataclass
class Plan:
    """When a schedule ticks. Times are in ms since 1970."""

    # A cron expression, or an interval in ms.
    rule: str | int
    timezone: str
    # All ticks up to this time have run or were skipped. It decreases only in `correct`.
    after_ms: int = dataclasses.field(default=0, compare=False)
    # No alarm has seen this rule yet. Its ticks before that moment were not missed.
    is_new: bool = dataclasses.field(default=True, compare=False)

    @classmethod
    def parse(cls, when: Span, timezone: str) -> "Plan":
        """Return the plan for the arguments of `every`. Raise UsageError if they are invalid."""
        if isinstance(when, str) and when.startswith("@"):
            if when.lower() not in NICKNAMES:
                raise UsageError(f"a nickname must be one of {', '.join(NICKNAMES)}, got {when!r}")
            when = NICKNAMES[when.lower()]
        rule = when if isinstance(when, str) and " " in when else round(to_seconds(when, "an interval", least=1) * 1000)
        plan = cls(rule, timezone)
        try:
            plan.next_tick()
        except (cronsim.CronSimError, StopIteration) as cause:
            raise UsageError(
                f'{when!r} is not a cron expression like "0 3 * * *" that ever matches: {cause}'
            ) from cause
        except (KeyError, ValueError, TypeError, OSError) as cause:
            raise UsageError(f'timezone must be a name like "Europe/Paris", got {timezone!r}') from cause
        return plan

    def next_tick(self) -> datetime:
        """Return the first tick after `after_ms`."""
        zone: tzinfo = UTC if self.timezone == "UTC" else zoneinfo.ZoneInfo(self.timezone)
        if isinstance(self.rule, int):
            return datetime.fromtimestamp((self.after_ms // self.rule + 1) * self.rule / 1000, zone)
        return next_match(self.rule, datetime.fromtimestamp(self.after_ms / 1000, zone))

    def correct(self, now_ms: int) -> bool:
        """Go back to the present if clocks that were ahead have used up several future ticks; return whether it did."""
        if self.after_ms - now_ms <= _WAIT_MS_MAX:
            return False
        first_ms = _to_ms(dataclasses.replace(self, after_ms=now_ms).next_tick())
        if _to_ms(dataclasses.replace(self, after_ms=first_ms).next_tick()) > self.after_ms:
            return False  # the only one has run early, and must not run twice
        self.after_ms = now_ms
        return True


def _to_ms(time: datetime) -> int:
    return round(time.timestamp() * 1000)


def _queue_of(db: Database, name: str) -> Queue:
    check_name(name, "the name of a schedule")
    return Queue(db, f"schedule.{name}", attempts=None, backoff=(1, 60), keep_keys=0)


def _plan_key(queue: Queue) -> bytes:
    return messages.parts_prefix(queue.key) + b"plan"


async def _read_plan(source: Database | Transaction, queue: Queue) -> Plan | None:
    data = await source.get(_plan_key(queue))
    return decode(data, Plan, "the stored schedule") if data else None


def _function_of(handler: Any) -> Any:
    """Return the function that the user passed. `quorate.sync` wraps it."""
    is_wrapper = getattr(handler, "__globals__", {}).get("__name__", "").startswith("quorate.")
    return getattr(handler, "__wrapped__", handler) if is_wrapper else handler


def _identity_of(function: Any) -> str:
    """Return a text that tells functions with one default name apart, and is the same in all processes of a program."""
    if not hasattr(function, "__qualname__"):
        raise UsageError(f"{function!r} has no name; give the schedule one with name=")
    module, path = function.__module__, function.__qualname__
    if module in {"__main__", "__mp_main__"}:
        main = sys.modules[module]
        # Not the folder of a script, which often changes with each deployment.
        module = getattr(getattr(main, "__spec__", None), "name", "") or Path(getattr(main, "__file__", "")).stem
    if inspect.ismethod(function):  # subclasses share the methods that they inherit
        owner = function.__self__ if isinstance(function.__self__, type) else type(function.__self__)
        path = f"{owner.__qualname__}.{function.__name__}"
    return f"{module}:{path}"


def _running_schedules(db: Database) -> list["Schedule"]:
    workers = [getattr(finish, "__self__", None) for finish in db.workers]
    return [worker for worker in workers if isinstance(worker, Schedule) and worker.concurrency]


async def unschedule(db: Database, name: str) -> bool:
    """End a schedule in all processes, until one declares it again. Return whether it existed."""
    queue = _queue_of(db, name)
    async with db.transaction() as tx:
        tx.delete(_plan_key(queue))
        queue.cancel_in(tx, _ALARM)
    for schedule in _running_schedules(db):
        schedule._is_unscheduled |= schedule.queue.key == queue.key
    return bool(tx.replies[0])


async def pause_schedule(db: Database, name: str) -> bool:
    """Run no ticks of a schedule until `resume_schedule`, also after a deployment. Return whether this is new.

    Raises:
        Refused: There is no such schedule.
    """
    if await _read_plan(db, queue := _queue_of(db, name)) is None:
        raise Refused(f"there is no schedule {name!r}")
    return await queue.pause()


async def resume_schedule(db: Database, name: str) -> bool:
    """End the pause of a schedule, without the ticks that it has missed. Return whether there was one."""
    queue = _queue_of(db, name)

    async def resume(tx: Transaction) -> bool:
        if await tx.get(messages.paused_key(queue.key)) is None:
            return False
        if plan := await _read_plan(tx, queue):
            tx.put(_plan_key(queue), encode(dataclasses.replace(plan, is_new=True), "the schedule"))
        tx.execute("QUORATE.QPAUSE", queue.key, 0)
        return True

    return await db.run(resume)


class Schedule(Worker):
    """A worker that stores its plan, and then runs ticks of whichever plan was stored last."""

    queue: Queue

    on_refusal = "skip"

    def __init__(
        self, db: Database, handler: TickHandler, plan: Plan, name: str | None, attempts: int, lease: Span
    ) -> None:
        self._takes_job = bool(signature_of(handler).parameters)
        check_handler(handler, int(self._takes_job))
        self._on_tick: Callable[..., Awaitable[object]] = handler
        self._plan = plan
        self._attempt_count = check_integer(attempts, "attempts", 1, ATTEMPT_COUNT_MAX)
        self._function, self._is_unscheduled = _function_of(handler), False
        # Empty if the user has given a name.
        self._identity = _identity_of(self._function) if name is None else ""
        self._name = f"{handler.__module__}.{handler.__name__}" if name is None else name
        if self._identity:
            self._check_alone(db)
        super().__init__(_queue_of(db, self._name), self._on_alarm, 1, to_seconds(lease, "lease"))

    def _check_alone(self, db: Database) -> None:
        """Refuse a second schedule of one function's code. Numbering them would differ between processes."""
        for other in _running_schedules(db):
            if other._identity != self._identity or (other._function, other._plan) == (self._function, self._plan):
                continue
            if not other._is_unscheduled:
                raise UsageError(
                    f"another schedule already has the default name {self._name!r}, and they would share their ticks; "
                    "give each its own name="
                )
            other._start_nothing_new()

    async def _choose_queue(self, tx: Transaction) -> Queue:
        """Return the queue of the default name, unless another function has claimed it.

        The claim is never removed, so that all processes of a program choose the same queue at any time.
        """
        key = messages.parts_prefix(self.queue.key) + b"owner"
        owner, identity = await tx.get(key), self._identity.encode()
        if owner is None:
            tx.put(key, identity)
        if owner in (None, identity):
            return self.queue
        start = self._name.encode()[:_NAME_START_BYTES_MAX].decode(errors="ignore")
        return _queue_of(self.queue.db, f"{start}~{hashlib.sha256(identity).hexdigest()[:8]}")

    async def _work(self, lease_s: float) -> None:
        has_queue = not self._identity
        while self.concurrency:
            try:
                if not has_queue:
                    default, self.queue, has_queue = self.queue, await self.queue.db.run(self._choose_queue), True
                    if self.queue is not default:
                        log.warning(
                            "%r belongs to another function; %s uses %r", default.name, self._identity, self.queue.name
                        )
                await self.queue.db.run(self._store_plan)
                break
            except QuorateError as error:
                log.warning("%r is not stored yet: %s", self.queue.name, error)
                await asyncio.sleep(RETRY_S)
        await super()._work(lease_s)

    async def _recover(self) -> None:
        """Store the plan again after QUORATE.ERASE, or a restore to a time before it. `unschedule` leaves the queue."""
        if not self._is_unscheduled and not await self.queue.db.execute("EXISTS", self.queue.key):
            await self.queue.db.run(self._store_plan)

    async def next_work_ms(self) -> int | None:
        """Return the time of the next tick or retry, because the alarms before it only read the clocks."""
        plan = await _read_plan(self.queue.db, self.queue)
        return self.due_ms and max(self.due_ms, _to_ms(plan.next_tick()) if plan else 0)

    async def _store_plan(self, tx: Transaction) -> None:
        stored = await _read_plan(tx, self.queue)
        if stored != self._plan:
            self._plan.after_ms = stored.after_ms if stored else 0
            tx.put(_plan_key(self.queue), encode(self._plan, "the schedule"))
            self.queue.cancel_in(tx, _ALARM)
        self.queue.put_in(tx, None, key=_ALARM)

    async def _on_alarm(self, job: Job[Any]) -> None:
        clock = self.queue.db.executor.env.clock
        started_at = clock.now()

        def clocks_ms() -> tuple[int, int]:
            return clock.wall_ns() // 1_000_000, round(job.taken_at * 1000) + (clock.now() - started_at) // 1_000_000

        def now_ms() -> int:
            # The earlier of two clocks, so that one clock that jumps forward cannot use up future ticks.
            return min(clocks_ms())

        plan, ran_ms = await _read_plan(work_transaction(self.queue.db, job.held), self.queue), 0
        if plan and not plan.is_new and _to_ms(tick := plan.next_tick()) <= now_ms():
            job.payload, ran_ms = tick, _to_ms(tick)
            await self._run_tick(job)
        # Read only now, so that a change of the plan during a long run does not undo that run.
        if plan := await _read_plan(job.tx, self.queue):
            if not ran_ms and plan.correct(max(clocks_ms())):
                log.warning("%r was ahead of the clocks, and continues from the present", self.queue.name)
                job.tx.put(_plan_key(self.queue), encode(plan, "the schedule"))
            if ran_ms or plan.is_new:
                plan.after_ms, plan.is_new = max(plan.after_ms, ran_ms, now_ms()), False
                job.tx.put(_plan_key(self.queue), encode(plan, "the schedule"))
            delay_ms = min(max(0, _to_ms(plan.next_tick()) - now_ms()), _ALARM_MS_MAX)
            self.queue.put_in(job.tx, None, delay=delay_ms / 1000, key=_ALARM)

    async def _run_tick(self, job: Job[datetime]) -> None:
        if job.attempt <= self._attempt_count and not job._was_refused:
            if job._ticket is not None:
                job._ticket.witness_title = f"the tick of {job.payload} in {self.queue.name!r}"
            with contextlib.suppress(Drop):
                await with_rows(self._on_tick(job) if self._takes_job else self._on_tick())
                return
        job.rollback()
        log.error("%r skips its tick of %s, which failed or was dropped", self.queue.name, job.payload)


def every(
    db: Database, when: Span, *, name: str | None = None, timezone: str = "UTC", attempts: int = 5, lease: Span = 15
) -> Callable[[TickHandler], Worker]:
    """Return a decorator that runs a function once per tick in the whole cluster. It may take a `Job[datetime]`.

    Args:
        db: The cluster.
        when: A cron expression such as "0 3 * * *" or "@daily", or an interval such as "30s".
        name: Identifies the schedule in the cluster; by default the module and name of the function.
        timezone: The time zone of a cron expression, such as "Europe/Paris".
        attempts: A tick is skipped after this many failures or crashes.
        lease: After this time another process repeats the tick if this one is gone.
    """
    return lambda handler: Schedule(db, handler, Plan.parse(when, timezone), name, attempts, lease)
