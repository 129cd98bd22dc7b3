"""The application that the campaign of workers deploys: checkouts and jobs that contend for a few keys.

Every transaction of a step or a job reads and writes a counter, and adds its name to a hash of effects. Orders whose
number is a multiple of `DECLINED_EVERY` fail on purpose, which shows that undo steps are seen when they run.
"""

import asyncio
import random
from collections import Counter
from typing import Final, Literal, TypeAlias

from quorate.client import Transaction
from quorate.kernel import marks
from quorate.lab.campaigns.options import Failed
from quorate.services import AnyWorkflow, Client, Job, Limit, Queue, Undo, step, workflow, workflows

Release: TypeAlias = Literal["old", "typo", "new"]

EFFECTS: Final = "effects"
COUNTERS: Final = ("stock-0", "stock-1", "revenue")
DECLINED_EVERY: Final = 8
_JOB_COUNT_MAX: Final = 3
_GROUP_JOB_COUNT_MAX: Final = 2


def effects_of(order: int) -> list[str]:
    """Return the effects that an order must have once, in all releases."""
    if order % DECLINED_EVERY == 0:
        return [f"{undo}{name} {order}" for undo in ("", "undo ") for name in ("reserve-0", "reserve-1", "charge")]
    return [f"{name} {order}" for name in ("reserve-0", "reserve-1", "charge", "pack", "ship", "mail")]


class Shop:
    """The code of all releases, and what it observes while it runs.

    Args:
        rng: the source of the durations of steps and jobs.
        attempt_count: of every step and job.
        lease_s: of every worker.
    """

    def __init__(self, rng: random.Random, *, attempt_count: int, lease_s: float) -> None:
        self._rng = rng
        self._attempt_count = attempt_count
        self._lease_s = lease_s
        # The first violation. Raising it in a handler would only fail an attempt.
        self.broken: Failed | None = None
        self._jobs: dict[object, Job[str]] = {}

    def workflows(self, release: Release) -> tuple[AnyWorkflow, AnyWorkflow]:
        """Return the checkout and its child. Releases after the old one have another step."""
        act = step(name="act", attempts=self._attempt_count, delays=[0.2, 1], undo=self._undo)(self._act)

        @workflow(keep="30d")
        async def shipment(order: int) -> int:
            await act("pack", order)
            await workflows.sleep(0.3)
            await act("ship", order)
            return order

        @workflow(keep="30d")
        async def checkout(order: int) -> int:
            await workflows.parallel(lambda item: act(f"reserve-{item}", order), range(2))
            address = await workflows.signal("address", int)
            await act("charge", order)
            if order % DECLINED_EVERY == 0:
                raise Undo("declined")
            if release != "old" and workflows.patched("gift"):
                wrapping = act("wrap", order)
                if release == "typo":
                    raise NameError("name 'wraping' is not defined")
                await wrapping
            await workflows.sleep(0.5)
            result: int = await shipment(address)
            return result

        return checkout, shipment

    def mail(self, db: Client, *, has_limits: bool = False) -> Queue:
        """Return the queue of jobs."""
        return db.queue(
            "mail",
            attempts=self._attempt_count,
            backoff=(0.2, 1),
            keep_keys="30d",
            keep_results="30d",
            limit=Limit(concurrency=_JOB_COUNT_MAX) if has_limits else None,
            group_limit=Limit(concurrency=_GROUP_JOB_COUNT_MAX) if has_limits else None,
        )

    def serve(self, db: Client, release: Release, *, has_limits: bool) -> None:
        """Start the workers of one process."""
        db.workflow_worker(*self.workflows(release), concurrency=6, lease=self._lease_s)
        self.mail(db, has_limits=has_limits).worker(concurrency=3, lease=self._lease_s)(self._send)

    async def _count(self, tx: Transaction, effect: str) -> None:
        key = self._rng.choice(COUNTERS)
        count = int(await tx.get(key) or 0)
        await asyncio.sleep(self._rng.uniform(0, 0.6 if self._rng.random() < 0.1 else 0.05))
        tx.put(key, count + 1)
        tx.execute("HINCRBY", EFFECTS, effect, 1)

    async def _act(self, name: str, order: int) -> None:
        attempt = workflows.current_step()
        await self._count(attempt.tx, f"{name} {order}")
        if name == "ship":
            assert isinstance(attempt._db, Client), "a worker runs this step"
            self.mail(attempt._db).put_in(attempt.tx, f"mail {order}", group="receipts")

    async def _undo(self, name: str, order: int) -> None:
        if order % DECLINED_EVERY:
            self.broken = self.broken or Failed("invariant", f"the step {name} of the healthy order {order} was undone")
        await self._count(workflows.current_step().tx, f"undo {name} {order}")

    async def _send(self, job: Job[str]) -> str:
        self._jobs[token := object()] = job
        try:
            self._check_limits()
            await asyncio.sleep(self._rng.uniform(0.1, 0.5))
            await self._count(job.tx, job.payload)
        finally:
            del self._jobs[token]
        return job.payload.upper()

    def _check_limits(self) -> None:
        # The handlers of a process that is dead or paused do not end, but its lease does.
        running = [job.payload for job in self._jobs.values() if job.held.remaining]
        group_count = max(Counter(payload.split()[0] for payload in running).values(), default=0)
        if len(running) == _JOB_COUNT_MAX:
            marks.hit("workers: the limit of a queue was reached")
        if len(running) > _JOB_COUNT_MAX or group_count > _GROUP_JOB_COUNT_MAX:
            self.broken = self.broken or Failed("invariant", f"more jobs run than the limits allow: {running}")
