"""Locks, puts and runs need few requests, and have the same outcomes as with many."""

import asyncio
import contextlib
from collections import Counter

import pytest

from quorate.kernel.errors import IndefiniteError, QueueFull, TimedOut, Unreachable
from quorate.node.store import COMMANDS
from quorate.races.cluster import Fleet
from quorate.services import KeyReused
from quorate.services.workflows import Failed, Paused, Undo, signal, sleep, step, workflow
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


def count_requests(db):
    """Count the commands and watches of a client from now on."""
    counts = Counter()

    def counted(method, name=None):
        def call(first, *rest):
            counts[name or first[0].decode().removeprefix("QUORATE.")] += 1
            return method(first, *rest)

        return call

    executor = db.executor
    executor.write, executor.read = counted(executor.write), counted(executor.read)
    executor.watch = counted(executor.watch, "WATCH")
    return counts


async def hold_in_pairs(db):
    """Two tasks want each lock. Return how many held one at the same time, at most."""
    inside, most = Counter(), []

    async def hold(name):
        async with db.lock(name):
            inside[name] += 1
            most.append(inside[name])
            await asyncio.sleep(0.1)
            inside[name] -= 1

    await asyncio.gather(*(hold(f"lock {number // 2}") for number in range(20)))
    assert len(most) == 20
    assert [await db.execute("QUORATE.HOLDERS", name) for name in inside] == [[]] * 10
    return max(most)


@pytest.mark.parametrize("cluster", ["plain", "groups", "old"])
def test_locks_that_are_taken_together_exclude_each_other(cluster, monkeypatch):
    if cluster == "old":
        monkeypatch.delitem(COMMANDS, b"QUORATE.TAKEMANY")

    async def main(db):
        counts = count_requests(db)
        assert await hold_in_pairs(db) == await hold_in_pairs(db) == 1
        assert counts["TAKEMANY"] == (2 if cluster == "plain" else 1)  # a refusal is remembered

    with World(1) as world:
        Fleet(world, group_count=3 if cluster == "groups" else 1).run(main)


def test_a_lock_that_is_refused_does_not_affect_the_others_of_its_request(fleet):
    async def main(db):
        await db.semaphore("b", 2).acquire()
        first, *results = await asyncio.gather(*(db.lock(name).acquire() for name in "zabc"), return_exceptions=True)
        assert "in use with 2 places" in str(results[1])
        assert first.fencing_token != results[0].fencing_token < results[2].fencing_token

    fleet.run(main)


def test_a_take_that_is_retried_for_others_leaves_no_lock_of_a_cancelled_task(fleet):
    async def main(db):
        write = db.executor.write

        async def late(args):
            await asyncio.sleep(args[0] == b"QUORATE.TAKEMANY")
            return await write(args)

        db.executor.write = late
        takes = [asyncio.create_task(db.lock(name).acquire()) for name in "zab"]
        await asyncio.sleep(0.5)
        takes[1].cancel()
        await asyncio.sleep(1.5)
        assert [len(await db.execute("QUORATE.HOLDERS", name)) for name in "ab"] == [0, 1]

    fleet.run(main)


def test_puts_share_requests_and_keep_their_own_ids_limits_and_queues(fleet):
    async def main(db):
        await db.put("connected", 1)
        counts, queue, small = count_requests(db), db.queue("q"), db.queue("small", capacity=3)
        lists = await asyncio.gather(*(queue.put_many([number] * (number % 3)) for number in range(70)))
        assert counts["QPUT"] == 3
        for number in (1, 2, 3, 68):
            assert [(await queue.job(job_id)).payload for job_id in lists[number]] == [number] * (number % 3)
        puts = [one.put(0) for _ in range(5) for one in (queue, db.queue("roomy"), small)]
        results = await asyncio.gather(*puts, return_exceptions=True)
        assert sum(isinstance(one, QueueFull) for one in results) == 2
        assert [(await one.counts()).ready for one in (queue, small)] == [74, 3]

    fleet.run(main)


def test_puts_whose_callers_have_all_given_up_are_not_retried(fleet):
    async def main(db):
        await db.queue("q").put(0)
        for host in fleet.cluster.hosts:
            host.crash()
        await asyncio.sleep(1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*map(db.queue("q").put, range(5))), 0.5)
        for host in fleet.cluster.hosts:
            host.restart()
        await asyncio.sleep(8)
        assert (await db.queue("q").counts()).ready == 1

    fleet.run(main)


@pytest.mark.parametrize("seed", search(range(30), quick_count=2))
def test_combined_puts_and_bundled_jobs_are_applied_once_under_faults(seed):
    async def work(db):
        @db.queue("q", attempts=None).worker(lease=2)
        async def handle(job):
            await asyncio.sleep(0.05)
            job.tx.execute("HINCRBY", "done", job.payload, 1)

    async def produce(db, name):
        for number in range(4):
            with contextlib.suppress(IndefiniteError, Unreachable):
                await db.queue("q").put(f"{name} {number}")
                accepted.append(f"{name} {number}".encode())
            await asyncio.sleep(0.4)

    async def main(db):
        await db.put("connected", 1)
        hosts, counts = fleet.start(work, 2), count_requests(db)
        producers = asyncio.gather(*(produce(db, name) for name in range(12)))
        await asyncio.sleep(0.39 + seed / 1000)
        await fleet.strike(["crash both", "crash leader", "pause"][seed % 3], hosts[0], length_s=3)
        await producers
        await asyncio.sleep(15)
        done = await db.execute("HGETALL", "done")
        assert set(done.values()) == {b"1"}
        assert done.keys() >= set(accepted)
        assert counts["QPUT"] < len(accepted)

    accepted = []
    with World(seed) as world:
        (fleet := Fleet(world)).run(main)


@step
async def echo(number: int) -> int:
    return number


@workflow
async def counting(end: str = "") -> int:
    total = sum([await echo(number) for number in range(10)])
    if end == "fail":
        raise Undo("no")
    if end == "pause":
        await asyncio.sleep(1)
    if end == "sleep":
        await sleep(1)
    return total + (await signal("more") if end == "signal" else 0)


async def idle_worker(db):
    worker = db.workflow_worker(counting)
    await (await db.start(counting))
    await asyncio.sleep(1)
    return worker


@pytest.mark.parametrize("is_old", [False, True])
def test_a_run_on_an_idle_local_worker_needs_one_request_for_each_step_and_three_more(fleet, monkeypatch, is_old):
    if is_old:
        monkeypatch.delitem(COMMANDS, b"QUORATE.EXTEND")

    async def main(db):
        await idle_worker(db)
        counts = count_requests(db)
        assert await (await db.start(counting)) == 45
        await asyncio.sleep(1)
        assert counts == ({"EXEC": 12, "QSTEP": 1} if is_old else {"EXEC": 2, "EXTEND": 10, "QSTEP": 1})
        jobs = await db.queue("workflow.counting").counts()
        assert (jobs.running, jobs.done) == (0, 2)

    fleet.run(main)


def test_runs_beside_each_other_need_no_reads_either(fleet):
    async def main(db):
        async def run(number):
            await asyncio.sleep(number / 1000)
            return await (await db.start(counting))

        await idle_worker(db)
        await asyncio.gather(*(db.put(f"open session {number}", 1) for number in range(24)))
        counts = count_requests(db)
        assert await asyncio.gather(*map(run, range(12))) == [45] * 12
        assert counts.pop("QSTEP") <= 12
        assert counts == {"EXEC": 24, "EXTEND": 120}

    fleet.run(main)


def test_such_a_run_has_every_outcome_and_an_existing_one_is_not_replaced(fleet):
    async def main(db):
        await idle_worker(db)
        for end, error in [("fail", Failed), ("pause", Paused)]:
            with pytest.raises(error):
                await (await db.start(counting, end))
            await asyncio.sleep(1)
        assert await (await db.start(counting, "sleep", id="one")) == 45
        await asyncio.sleep(1)
        with pytest.raises(KeyReused):
            await db.start(counting, "fail", id="one")
        assert await (await db.start(counting, "sleep", id="one")) == 45
        await asyncio.sleep(1)
        run = await db.start(counting, "signal")
        await run.signal("more", 1)
        assert await run == 46
        await run.restart(keep_signals=False)
        await run.signal("more", 2)
        assert await run == 47

    fleet.run(main)


def test_the_result_of_a_local_worker_is_not_returned_after_a_restart(fleet):
    async def main(db):
        await idle_worker(db)
        run = await db.start(counting)
        await asyncio.sleep(1)
        await run.restart()
        await run
        assert await run.status() == "succeeded"

    fleet.run(main)


def test_the_result_arrives_if_another_worker_gets_the_run(fleet):
    async def main(db):
        await idle_worker(db)
        fleet.start(idle_worker)
        await asyncio.sleep(3)
        write = db.executor.write

        async def late(args):
            await asyncio.sleep(args[0] == b"QUORATE.QSTEP")
            return await write(args)

        db.executor.write = late
        for _ in range(2):  # the queue calls the worker whose last step is oldest
            assert await (await db.start(counting)).result(timeout=5) == 45
            await asyncio.sleep(3)

    fleet.run(main)


def test_a_full_worker_asks_for_more_after_a_transaction_has_acknowledged_its_job(fleet):
    async def main(db):
        queue = db.queue("q")
        await queue.put_many(range(5))

        @queue.worker(concurrency=1)
        async def handle(job):
            job.tx.execute("INCR", "done")

        await asyncio.sleep(2)
        assert await db.get("done") == b"5"

    fleet.run(main)


def test_a_call_that_arrives_during_a_step_is_not_lost(fleet):
    async def main(db):
        queue, write = db.queue("q"), db.executor.write

        async def late_reply(args):
            reply = await write(args)
            await asyncio.sleep(args[0] == b"QUORATE.QSTEP")
            return reply

        @queue.worker()
        async def handle(job):
            job.tx.execute("INCR", "done")

        await asyncio.sleep(2)
        db.executor.write = late_reply
        for _ in range(2):
            await queue.put(0)
            await asyncio.sleep(0.5)
        await asyncio.sleep(3)
        assert await db.get("done") == b"2"

    fleet.run(main)


def test_combined_puts_with_an_unknown_outcome_are_not_sent_again(fleet):
    async def main(db):
        write = db.executor.write

        async def lost_reply(args):
            await write(args)
            raise TimedOut("no answer in time")

        db.executor.write = lost_reply
        results = await asyncio.gather(*map(db.queue("q").put, range(5)), return_exceptions=True)
        assert [type(one) for one in results] == [TimedOut] * 5
        assert (await db.queue("q").counts()).ready == 5

    fleet.run(main)
