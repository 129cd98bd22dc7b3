"""Results, time limits and limits over all workers on a simulated cluster."""

import asyncio
import contextlib
import math
import random
from dataclasses import dataclass

import pytest

from quorate.kernel.errors import OperationError, Refused, UsageError
from quorate.races.cluster import Fleet
from quorate.services import Drop, Job, JobFailed, Limit
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


@dataclass
class Paid:
    amount: int


@dataclass
class Declined:
    amount: int


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


@pytest.mark.parametrize("seed", search(range(1, 13), quick_count=1))
def test_under_faults_limits_hold_and_each_result_is_that_of_the_applied_attempt(seed):
    running, starts, peaks = {}, [], []
    options = {"limit": Limit(concurrency=3), "group_limit": Limit(concurrency=1, rate=2, per=2), "keep_results": "1h"}

    async def work(db):
        @db.queue("q", attempts=50, backoff=(0.1, 1), **options).worker(concurrency=3, lease=3, timeout=2)
        async def handle(job: Job[int]) -> tuple[int, int]:
            running[token := object()] = job
            starts.append((job.payload % 4, job.taken_at))
            try:
                # The handlers of a worker that has crashed or is paused do not end, but its lease does.
                groups = [one.payload % 4 for one in running.values() if one.held.remaining]
                peaks.append((len(groups), len(groups) - len(set(groups))) if job.held.remaining else (0, 0))
                await asyncio.sleep(9 if job.payload % 9 == job.attempt else db.executor.rng.random())
            finally:
                del running[token]
            job.tx.execute("RPUSH", f"{{q}}done:{job.payload}", mark := db.executor.rng.getrandbits(32))
            return job.payload, mark

    async def main(db):
        queue, faults = db.queue("q"), asyncio.create_task(fleet.disturb(random.Random(seed), 3))
        results = []
        while not faults.done():
            with contextlib.suppress(OperationError):
                job_id = await queue.put(len(results), key=str(len(results)), group=str(len(results) % 4))
                results.append(asyncio.create_task(queue.result(job_id, tuple[int, int])))
            await asyncio.sleep(0.4)
        for number, (payload, mark) in enumerate(await asyncio.gather(*results)):
            assert (payload, await db.execute("LRANGE", f"{{q}}done:{number}", 0, -1)) == (number, [b"%d" % mark])
        assert len(starts) > len(results) > 10
        assert (max(count for count, _ in peaks), max(shared for _, shared in peaks)) == (3, 0)
        for group in range(4):
            times = sorted(at for one, at in starts if one == group)
            assert min(later - earlier for earlier, later in zip(times, times[2:], strict=False)) > 1.9

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.start(work, 3)
        fleet.run(main)


def test_every_end_of_a_job_reaches_those_who_wait(fleet):
    async def main(db):
        queue = db.queue("q", attempts=2, keep_results=5, keep_failed=0)

        @queue.worker(timeout=1)
        async def handle(job: Job[str]) -> Paid | Declined:
            assert 0.9 < job.remaining <= 1
            match job.payload:
                case "drop":
                    raise Drop("no: never")
                case "slow":
                    job.tx.put("effect", 1)
                    with contextlib.suppress(asyncio.CancelledError):
                        await asyncio.sleep(60)
                case "commit":
                    await job.tx.commit()
                case "wrong":
                    return "text"
            return Declined(job.attempt)

        good, drop, slow, commit, wrong = await queue.put_many(["good", "drop", "slow", "commit", "wrong"])
        assert await queue.result(good, Paid | Declined) == Declined(1)
        assert (await queue.job(good)).state == "done"
        for job_id, text, attempts in (
            (drop, "Drop: no: never", 1),
            (wrong, "Drop: the result", 1),
            (slow, "TimeoutError: .* 1 s", 2),
        ):
            with pytest.raises(JobFailed, match=text):
                await queue.result(job_id)
            assert (await queue.job(job_id)).attempts == attempts
        with pytest.raises(Refused, match="committed"):
            await queue.result(commit)
        late = await queue.put("good", delay="1h")
        with pytest.raises(TimeoutError, match="continues"):
            await queue.result(late, timeout=3)
        waiting = asyncio.create_task(queue.result(late))
        await asyncio.sleep(0.1)
        await queue.cancel(late)
        for gone in (waiting, queue.result(good)):
            with pytest.raises(Refused, match="has no result"):
                await gone
        assert await db.get("effect") is None

    fleet.run(main)


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_running_job_is_cancelled_only_on_request_and_leaves_nothing(fleet, is_caught):
    async def main(db):
        queue, seen = db.queue("q", keep_results="1h"), []

        @queue.worker(concurrency=1)
        async def handle(job: Job[int]) -> int:
            job.tx.put(f"effect {job.payload}", 1)
            with contextlib.suppress(asyncio.CancelledError if is_caught else ()):
                try:
                    await asyncio.sleep(job.payload)
                finally:
                    seen.append(job.is_cancelled)
            return job.payload

        long, short = await queue.put_many([600, 0])
        await asyncio.sleep(1)
        assert [await queue.cancel(long), await queue.cancel(long, running=True)] == [False, True]
        with pytest.raises(Refused, match="cancelled"):
            await queue.result(long, timeout=1)
        assert (await queue.result(short), await db.execute("KEYS", "effect*")) == (0, [b"effect 0"])
        assert (seen, sum(await queue.counts())) == ([True, False], 2)  # one that is done, and the worker
        with pytest.raises(UsageError, match="cancel the run"):
            await db.queue("workflow.checkout").cancel(1, running=True)

    fleet.run(main)


def test_a_limit_outlives_its_worker_until_one_removes_it(fleet, caplog):
    async def main(db):
        async def handle(job):
            await asyncio.sleep(600)

        await db.queue("q").put_many(range(5))
        for limit, running_count in ((Limit(concurrency=2), 2), (None, 2), (Limit.NONE, 5)):
            worker = db.queue("q", limit=limit).worker()(handle)
            await asyncio.sleep(1)
            assert (await db.queue("q").counts()).running == running_count
            await worker.stop(grace=0)

    fleet.run(main)
    assert caplog.text.count("obeys limits that it does not declare") == 1


def test_jobs_are_listed_in_pages_and_leave_nothing_unless_results_are_kept(fleet):
    async def main(db):
        queue = db.queue("q")
        ids = await queue.put_many(range(3)) + await queue.put_many(range(2), group="g")
        first = await queue.jobs("ready", limit=4)
        last = await queue.jobs("ready", cursor=first.cursor)
        assert ([job.id for job in first.jobs + last.jobs], last.cursor, last.jobs[0].group) == (ids, None, "g")

        @queue.worker()
        async def handle(job: Job[int]) -> object:
            assert job.remaining == math.inf
            return object()

        await asyncio.sleep(1)
        assert await db.execute("KEYS", "quorate:queue*") == [queue.key]
        for wrong in (queue.jobs("done"), queue.jobs("ready", cursor="?"), queue.job("1"), queue.put(1, group="")):
            with pytest.raises(UsageError):
                await wrong
        for limit in (5, Limit(), Limit(concurrency=0), Limit(rate=1, per=0)):
            with pytest.raises(UsageError):
                db.queue("q", limit=limit)

    fleet.run(main)
