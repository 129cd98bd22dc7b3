"""One run with workers: processes of the `shop` are deployed, stopped and killed while it takes orders.

Three processes run at a time, and each is replaced after a while by one of the current release. So releases overlap:
the old one, then one with a typo, which pauses runs, then its fix. Afterwards an operator resumes the paused runs.
Every healthy run and job must succeed, nothing of them may be undone, and each of their effects must happen once.

In every third run nothing crashes and processes only stop on purpose. That must use no attempt, so there is only one.
The other runs also have the faults of the loop level, and as many attempts as their leases can be lost.
"""

import asyncio
import contextlib
import functools
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar

from quorate.base.env import Env
from quorate.kernel import SECOND, marks
from quorate.kernel.errors import Refused
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.lab.campaigns.server_run import LoopRun, run_loop
from quorate.lab.campaigns.shop import COUNTERS, DECLINED_EVERY, EFFECTS, Release, Shop, effects_of
from quorate.services import OUTAGES, Client, JobFailed, Run, workflows
from quorate.sim import Host

T = TypeVar("T")

_PROCESS_COUNT: Final = 3
_ORDERS_PER_SECOND: Final = 2
_LEASE_S: Final = 3.0
# After the faults. A job that old workers have returned several times waits for up to a minute.
_FINISH_S_MAX: Final = 75.0
_GRACEFUL: Final = ("stop", "close")
_HARMFUL: Final = ("kill", "stop and kill", "pause", "cut off")


def _is_calm(seed: int) -> bool:
    return seed % 3 == 0


async def _insist(request: Callable[[], Awaitable[T]]) -> T:
    """Repeat a request that is safe to repeat, until the cluster answers."""
    while True:
        with contextlib.suppress(*OUTAGES):
            return await request()
        await asyncio.sleep(0.2)


class WorkersRun(LoopRun):
    """One run; see the module."""

    async def _work(self, span: int) -> None:
        self._span_s, self._is_calm = span / SECOND, _is_calm(self.options.seed)
        attempt_count = 1 if self._is_calm else 2 + math.ceil(self._span_s / _LEASE_S)
        self._shop = Shop(self.world.choices.random("shop"), attempt_count=attempt_count, lease_s=_LEASE_S)
        self._rng, self._db = self.world.choices.random("deployments"), self.cluster.connect(self.lab)
        self._checkout = self._shop.workflows("new")[0]
        self._process_count = 0
        # Whether a process has declared the limits. Later ones may leave them out.
        self._has_limits = False
        # Effect → whether it must happen, or None if both are correct.
        self._expected: dict[str, bool | None] = {}
        self._places = [asyncio.create_task(self._keep_deploying(span)) for _ in range(_PROCESS_COUNT)]
        count = math.ceil(self._span_s * _ORDERS_PER_SECOND)
        self._customers = [asyncio.create_task(self._order(number)) for number in range(1, count + 1)]
        self._customers += [asyncio.create_task(self._send_offer(number)) for number in range(count)]
        await asyncio.sleep(max(0, span - self.world.now) / SECOND)

    # -- processes ----------------------------------------------------------------------------------------------------

    async def _keep_deploying(self, span: int) -> None:
        """Replace one process again and again. The last one has the fix, and stays."""
        endings = []
        while self.world.now < span:
            release: Release = ("old", "typo", "new")[3 * self.world.now // span]
            process = self._start(release)
            await asyncio.sleep(self._rng.uniform(0.3, 3))
            endings.append(asyncio.create_task(self._end(*process)))
        self._start("new")
        await asyncio.gather(*endings)

    def _start(self, release: Release) -> tuple[Host, list[Client]]:
        self._process_count += 1
        host, clients = self.world.host(f"worker-{self._process_count}-{release}"), list[Client]()
        has_limits = not self._has_limits or self._rng.random() < 0.5

        async def main(env: Env) -> None:
            clients.append(self.cluster.connect(env))
            self._shop.serve(clients[0], release, has_limits=has_limits)
            await asyncio.Event().wait()

        host.start(main)
        return host, clients

    async def _end(self, host: Host, clients: list[Client]) -> None:
        rng, (db,) = self._rng, clients
        way = rng.choice(_GRACEFUL if self._is_calm or rng.random() < 0.5 else _HARMFUL)
        self.nemesis.counts[f"worker: {way}"] += 1
        self.world.trace("nemesis", f"{way} {host.name}")
        if way == "pause":
            host.pause()
            await asyncio.sleep(rng.uniform(0.5, 1.5) * _LEASE_S)
            host.resume()
        elif way == "cut off":
            self.world.partitions.isolate(host, self.cluster.hosts)
            await asyncio.sleep(rng.uniform(0.5, 1.5) * _LEASE_S)
            self.world.partitions.heal()
        if way != "kill":
            assert host.incarnation is not None, "only this function ends the process"
            stop = db.close() if way == "close" else db.stop_workers(rng.choice((0, 0, 0.03, 0.3, 5)))
            stopping = host.incarnation.loop.create_task(stop)
            await (asyncio.sleep(rng.random() * 0.05) if way == "stop and kill" else self.world.result(stopping))
        host.crash()

    # -- customers ----------------------------------------------------------------------------------------------------

    async def _arrive(self) -> None:
        """Wait for one of the moments at which many customers arrive, and until the queue has its limits."""
        await asyncio.sleep(self._span_s * self._rng.randrange(5) / 6)
        while not self._has_limits:
            self._has_limits |= (await _insist(self._shop.mail(self._db).counts)).workers > 0
            await asyncio.sleep(0.2)

    async def _order(self, order: int) -> None:
        await self._arrive()
        self._expected |= dict.fromkeys(effects_of(order), True) | {f"wrap {order}": None}
        run: Run[int] = await _insist(lambda: self._db.start(self._checkout, order, id=str(order)))
        await asyncio.sleep(self._rng.random())
        with contextlib.suppress(Refused):  # an earlier request was applied, and the run has ended
            await _insist(lambda: run.signal("address", order, key="address"))
        result = await self._result_of(run)
        if result != (order if order % DECLINED_EVERY else "Undo: declined"):
            raise Failed("invariant", f"order {order} has ended with {result!r}")
        self.recorder.outcomes["ok"] += 1

    async def _result_of(self, run: Run[int]) -> int | str:
        """Return the result or the error of a run. If faulty code has paused it, resume it once that code is gone."""
        is_fixed = False
        while True:
            try:
                return await run
            except workflows.Failed as error:
                return str(error)
            except workflows.Paused as error:
                if is_fixed or not ("NameError" in str(error) or "Mismatch" in str(error)):
                    return str(error)
            marks.hit("workers: a typo paused a run")
            await asyncio.wait(self._places)
            is_fixed = True
            with contextlib.suppress(Refused):  # an earlier request was applied
                await _insist(run.resume)

    async def _send_offer(self, number: int) -> None:
        """Put a job and wait for its result. Some are cancelled at a random moment."""
        await self._arrive()
        queue, group = self._shop.mail(self._db), f"offer-{number % 2}"
        effect = f"{group} {number}"
        job_id = await _insist(lambda: queue.put(effect, key=effect, group=group))
        must_happen: bool | None = True
        if number % 4 == 0:
            await asyncio.sleep(self._rng.random())
            must_happen = None
            with contextlib.suppress(*OUTAGES):
                job = await queue.job(job_id)
                must_happen = not await queue.cancel(job_id, running=True)
                if job and job.state == "running" and not must_happen:
                    marks.hit("workers: a running job was cancelled")
        try:
            result = await queue.result(job_id, str)
        except Refused:
            result = None
        except JobFailed as error:
            raise Failed("invariant", f"the healthy job {effect!r} has failed with {error}") from error
        if result not in (effect.upper(), None) or must_happen not in (None, result is not None):
            raise Failed("invariant", f"the job {effect!r} has the result {result!r}; cancelled: {not must_happen}")
        self._expected[effect] = result is not None
        self.recorder.outcomes["ok"] += 1

    # -- the end ------------------------------------------------------------------------------------------------------

    def _survivors(self, sound: list[int]) -> Sequence[int]:
        return sound

    async def _prove_progress(self) -> None:
        queue = self._shop.mail(self._db)
        try:
            async with asyncio.timeout(_FINISH_S_MAX):
                await asyncio.gather(*self._places, *self._customers)
                while any((await _insist(queue.counts))[:4]):  # noqa: ASYNC110
                    await asyncio.sleep(0.2)
        except TimeoutError:
            left_count = sum(task.cancelled() for task in self._customers)
            text = f"{left_count} orders and offers have not ended {_FINISH_S_MAX:g} s after the faults"
            raise self._shop.broken or Failed("no progress", text) from None
        if self._shop.broken is not None:
            raise self._shop.broken
        found = await _insist(lambda: self._db.execute("HGETALL", EFFECTS))
        counters = [await _insist(functools.partial(self._db.get, key)) for key in COUNTERS]
        self._judge({name.decode(): int(count) for name, count in found.items()}, counters)
        await self._db.close()

    def _judge(self, effects: dict[str, int], counters: list[Any]) -> None:
        for name, count in effects.items():
            if count > 1:
                raise Failed("applied twice", f"{name!r} has happened {count} times")
            if self._expected.get(name, False) is False:
                raise Failed("happened after all", f"{name!r} has happened, but was cancelled or never ordered")
        if missing := [name for name, must_happen in self._expected.items() if must_happen and name not in effects]:
            raise Failed("lost write", f"these effects have not happened: {missing}")
        if (total := sum(int(value or 0) for value in counters)) != len(effects):
            raise Failed("lost write", f"the counters add up to {total} after {len(effects)} transactions")


def run_workers(options: SimOptions, fixed: dict[str, object] | None = None, *, trace: bool = False) -> Outcome:
    """Make one run and return its outcome; see `run_loop`."""
    always: dict[str, object] = {
        "node_count": 3,
        "group_count": 1,  # the workflows and the queue share their keys
        "damaged_max": 0,
        "exercises": (),
        "aims": {},
        "checkpoint_entry_count": 400,
    }
    if _is_calm(options.seed):
        always |= {"has_random_faults": False, "lose_share": 0, "sync_error": 0}
    return run_loop(options, always | (fixed or {}), trace=trace, kind=WorkersRun)
