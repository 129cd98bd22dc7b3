"""Payloads of jobs and workflows in chunks. Most tests lower the limits, so that 1,500 bytes are large."""

import asyncio
import contextlib
import json
import random

import pytest

from quorate.kernel.errors import Conflict, OperationError, QueueFull, Refused, TooLarge
from quorate.node.server import Keyspace, Node, Placement
from quorate.node.server.console.display import show
from quorate.node.store import queue_messages
from quorate.node.store.queues import jobs
from quorate.races.cluster import Fleet
from quorate.races.cluster import cluster as simulated
from quorate.services import Drop, Job, Paused
from quorate.services.objects import chunks, payloads
from quorate.services.queues import acknowledgements, seats
from quorate.services.queues import queue as queues
from quorate.services.workflows import (
    activation,
    continue_as_new,
    definitions,
    history,
    on_update,
    records,
    signal,
    step,
    workflow,
)
from quorate.services.workflows.timeline import Timeline
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow

GRACE_S = 4


def large(word):
    return f"{word}," * (1_500 // len(f"{word},"))


@pytest.fixture
def small(monkeypatch):
    for modules, name, value in [
        ((chunks, payloads), "CHUNK_BYTES", 700),
        ((queues, acknowledgements), "PAYLOAD_BYTES_MAX", 1_000),
        ((records, activation), "VALUE_BYTES_MAX", 500),
        ((queue_messages, jobs), "BLOB_GRACE_MS", GRACE_S * 1000),
        ((chunks,), "_REVIEW_GRACE_COUNT", 1),
        ((definitions,), "_CHILD_KEEP_S_MIN", 30),
        ((seats,), "_IDLE_S_MAX", GRACE_S),
    ]:
        for module in modules:
            monkeypatch.setattr(module, name, value)


def run(main, **options):
    with World(1) as world:
        return Fleet(world, node_count=1, **options).run(main, timeout_s=300)


async def stored(db, kind=""):
    return len(await db.execute("KEYS", f"quorate:queue:*:objects:{kind}*"))


async def settle():
    await asyncio.sleep(4 * GRACE_S)


@step(attempts=100, delays=[0.1])
async def twice(text: str) -> str:
    return text + text


@workflow(keep=30)
async def child(text: str) -> str:
    return await twice(text)


@workflow(keep=30)
async def parent(text: str, *, end: str = "") -> str:
    on_update("shout", lambda words: words.upper())
    return await child(text) + await signal("more") + end


def test_values_above_the_real_limits_arrive_and_larger_ones_are_refused(monkeypatch):
    text = "x" * (1 << 20)

    async def main(db):
        queue = db.queue("q", keep_results=60)

        @queue.worker()
        async def handle(job: Job[str]) -> str:
            return job.payload + "!"

        assert await queue.result(await queue.put(text)) == text + "!"
        db.workflow_worker(child)
        assert await (await db.start(child, text[:530_000])) == text[:530_000] * 2
        with pytest.raises(TooLarge, match=r"67,108,864 bytes.*db\.objects"):
            await queue.put([text] * 64)

    run(main)


def test_a_payload_stays_as_long_as_its_job_or_dead_letter(small):
    async def main(db):
        queue, seen = db.queue("q", keep_results=20, keep_failed=40), []
        done, dead, expired, discarded = await queue.put_many([large(word) for word in ("ok", "a", "b", "c")])
        cancelled = await queue.put(large("never"), delay=3_600, key="k")
        assert await queue.put(large("again"), key="k") == cancelled
        await settle()
        assert await stored(db, "mark") == 5
        assert (await queue.job(cancelled)).payload == large("never")
        assert [job.payload for job in (await queue.jobs("ready", limit=2)).jobs] == [large("ok"), large("a")]

        @queue.worker()
        async def handle(job: Job[str]) -> str:
            seen.append(job.payload)
            if job.id != done and seen.count(job.payload) == 1:
                raise Drop
            return job.payload.upper()

        await settle()
        assert await queue.result(done) == (await queue.job(done)).result == large("OK")
        assert [job.payload async for job in queue.failed()] == [large("a"), large("b"), large("c")]
        assert [await queue.retry(dead), await queue.discard(discarded), await queue.cancel(cancelled)] == [True] * 3
        assert await queue.result(dead) == large("A")
        await asyncio.sleep(30)
        await settle()
        assert (await queue.job(expired), await stored(db)) == (None, 0)

    run(main)


def test_a_payload_is_put_with_its_transaction_or_not_at_all(small):
    async def main(db):
        queue = db.queue("q", capacity=3)
        async with db.transaction() as tx:
            queue.put_in(tx, large(1))
            tx.execute("INCR", "count")
        assert tx.replies == [[1], 1]
        tx._is_applied = False  # as after a lost reply
        with pytest.raises(Conflict):
            await tx.commit()
        async with db.ranges("shop").transaction() as tx:
            tx.put("order", 2)
            queue.put_in(tx, large(2))
        async with db.transaction() as tx:
            queue.put_in(tx.tx_in("shop"), large(3))
        tx = db.transaction()
        tx.expect("count", 0)
        queue.put_in(tx, large(4))
        with pytest.raises(Conflict):
            await tx.commit()
        with pytest.raises(QueueFull):
            await queue.put(large(5))
        await settle()
        assert [job.payload for job in (await queue.jobs("ready")).jobs] == [large(1), large(2), large(3)]
        assert await stored(db, "mark") == 3
        await queue.delete()
        assert await stored(db) == 0

    run(main, keyspaces={"shop": Keyspace(Placement("range"))})


@pytest.mark.parametrize("pause_s", [1.8 * GRACE_S, 4 * GRACE_S], ids=["retired", "removed"])
def test_a_commit_that_comes_after_the_lease_of_its_upload_is_refused(small, pause_s):
    async def main(db):
        tx, runs = db.transaction(), records.Records(db, "child")
        runs.post(
            tx,
            history.RunInfo(history.Address("child", "id", "token"), 1),
            history.Event("signalled", data=history.to_data(large(1), "")),
        )
        await tx._prepare()
        await asyncio.sleep(pause_s)
        with pytest.raises(Conflict):
            await tx.commit()

    run(main)


def test_an_upload_that_is_repeated_after_a_lost_reply_counts_each_chunk_once(small):
    async def main(db):
        db.queue("q").put_in(tx := db.transaction(), large(1))
        [attachment] = tx.participants.values()
        for _ in range(2):
            attachment.stored_count = 0
            await attachment.prepare()
        await settle()
        assert await stored(db) == 0

    run(main)


def test_the_values_of_a_run_stay_until_its_retention_ends(small):
    async def main(db):
        first = await db.start(parent, large("a"), end="!", id="p")
        await first.signal("more", large("b"))
        await settle()  # the signal is in the inbox
        worker = db.workflow_worker(parent, child)
        assert await first == (result := large("a") * 2 + large("b") + "!")
        await worker.stop()
        await settle()
        assert await first == json.loads(bytes((await first.info()).result)) == result
        assert await first.arguments() == ([large("a")], {"end": "!"})
        assert [one.result for one in await first.steps()] == [large("a") * 2, large("b")]
        parent.replay(await first.export())
        timeline = Timeline(db, (await first.info()).address)
        await timeline.open()
        assert "stored in chunks" in show(timeline.arguments).note
        assert len((await timeline.page(0)).items) == 5

        await first.restart()  # the signal returns to the inbox
        await settle()
        db.workflow_worker(parent, child)
        assert await first == result
        second = await db.start(parent, "")
        assert await second.update("shout", large("c")) == large("C")
        await second.signal("more", "")
        await asyncio.sleep(30)
        await settle()
        assert await stored(db, "mark") == 1  # the reply to the update, which is kept for a day

    run(main)


def test_a_run_that_continues_as_new_drops_its_old_values(small):
    @workflow
    async def endless(_last: str) -> None:
        continue_as_new(await signal("next"))

    async def main(db):
        db.workflow_worker(endless)
        current = await db.start(endless, "")
        for number in range(3):
            await current.signal("next", large(number))
        await settle()
        assert (await current.arguments(), await stored(db, "mark")) == (([large(2)], {}), 1)

    run(main)


def test_a_large_signal_is_recorded_in_the_commit_that_takes_it(small, monkeypatch):
    append, batches = activation.Activation._append, []

    async def note(self, tx, events, info=None):
        if any(command.args[0] == b"LPOP" for command in tx._commands):
            batches.append([event.type for event in events])
        await append(self, tx, events, info)

    @workflow
    async def wait() -> int:
        return len(await signal("text"))

    async def main(db):
        db.workflow_worker(wait)
        assert await (await db.signal_with_start(wait, id="w", signal="text", value="x" * 600)) == 600

    monkeypatch.setattr(activation.Activation, "_append", note)
    run(main)
    assert batches == [["signalled"]]


def test_a_worker_removes_what_a_killed_producer_has_left(small):
    async def produce(db):
        db.queue("q").put_in(tx := db.transaction(), large(1))
        await tx._prepare()

    async def idle(_job):
        raise AssertionError

    async def main(db):
        db.queue("q").worker()(idle)
        await asyncio.sleep(2)
        producer.crash()
        assert await stored(db, "mark") == 1
        await settle()
        assert await stored(db) == 0

    with World(1) as world:
        fleet = Fleet(world, node_count=1)
        [producer] = fleet.start(produce)
        fleet.run(main)


def test_before_the_upgrade_is_finalized_nothing_large_is_stored(small, monkeypatch):
    def make_node(env, config, **rest):
        nodes.append(node := Node(env, config, **rest))
        node.formats.initial = node.formats.required = 2
        return node

    async def main(db):
        for call in (db.queue("q").put(large(1)), db.start(child, large(1))):
            with pytest.raises(Refused, match="rollout finalize"):
                await call
        db.workflow_worker(child)
        waiting = await db.start(child, "x" * 300)
        await asyncio.sleep(5)
        assert (await waiting.status(), await stored(db)) == ("running", 0)
        await nodes[0].formats.finalize()
        assert await waiting == "x" * 600

    nodes = []
    monkeypatch.setattr(simulated, "Node", make_node)
    run(main)


def test_a_run_that_the_last_release_has_failed_for_a_large_value_replays_unchanged():
    text = "x" * 600_000

    @workflow(name="w")
    async def returns() -> str:
        return text

    @workflow(name="w")
    async def passes() -> None:
        await child(text)

    @workflow(name="w")
    async def continues(_text: str = "") -> None:
        continue_as_new(text)

    first = {"type": "started", "name": "w", "data": []}
    end = {"type": "failed", "name": "w", "error": {"type": "TooLarge", "message": ""}}
    for code in (returns, passes, continues):
        code.replay(json.dumps([first, end]))
        with pytest.raises(Paused, match="the code produces"):
            code.replay(json.dumps([first, end | {"at": 1.5}]))


@pytest.mark.parametrize("seed", search(range(1, 31), quick_count=1))
def test_under_faults_each_value_arrives_once_and_nothing_leaks(small, seed):
    options = {"attempts": None, "backoff": (0.1, 1), "keep_results": 30}

    async def work(db):
        db.workflow_worker(parent, child, lease=2)

        @db.queue("q", **options).worker(lease=2)
        async def handle(job: Job[str]) -> str:
            job.tx.execute("RPUSH", "{q}done", job.payload)
            return job.payload.upper()

    async def insist(call):
        while True:
            with contextlib.suppress(OperationError):
                return await call()
            await asyncio.sleep(0.2)

    async def submit(db, number):
        queue, text = db.queue("q"), large(f"n{number}")
        assert await queue.result(await insist(lambda: queue.put(text, key=str(number)))) == text.upper()
        started = await insist(lambda: db.start(parent, text, id=str(number)))
        await insist(lambda: send(started, text))
        assert await started == text * 3

    async def send(started, text):
        if await started.status() == "running":
            await started.signal("more", text, key="only")

    async def main(db):
        faults, tasks = asyncio.create_task(fleet.disturb(random.Random(seed), 2 + (seed > 1), length_s=3)), []
        while not faults.done():
            tasks.append(asyncio.create_task(submit(db, len(tasks))))
            await asyncio.sleep(1.3 if seed > 1 else 3)
        await asyncio.gather(*tasks)
        expected = [large(f"n{number}").encode() for number in range(len(tasks))]
        assert sorted(await db.execute("LRANGE", "{q}done", 0, -1)) == sorted(expected)
        await asyncio.sleep(30)
        await settle()
        assert await stored(db) == 0

    with World(seed) as world:
        fleet = Fleet(world, group_count=1 + (seed % 3 == 0))
        fleet.start(work, 2)
        fleet.run(main)
