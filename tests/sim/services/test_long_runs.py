"""A wake-up costs what is new, and a long history is no reason to undo a run."""

import asyncio
import contextlib
import contextvars
import functools
import json

import pytest

from quorate.node.server import Node, raft_recovery
from quorate.races.cluster import Fleet
from quorate.races.cluster import cluster as simulated
from quorate.services.workflows import (
    Paused,
    answer,
    continue_as_new,
    current_step,
    interpreter,
    live,
    records,
    signal,
    sleep,
    step,
    worker,
    workflow,
)
from quorate.sim import World

pytestmark = pytest.mark.slow
LOG = []


@pytest.fixture
def fleet(monkeypatch):
    monkeypatch.setattr(records, "PAGE_ROW_COUNT", 4)
    monkeypatch.setattr(live, "_SLICE_INPUT_COUNT", 2)
    LOG.clear()
    with World(1) as world:
        yield Fleet(world)


@workflow
async def collect(items: list[int]) -> list[int]:
    LOG.append("begins")
    answer("items", lambda: items)
    try:
        while (item := await signal("item", int)) > 0:
            items.append(item)
    finally:
        LOG.append("ends")
    if item < 0:
        continue_as_new([-each for each in items])
    return items


async def send(run, items):
    for item in items:
        await run.signal("item", item)
        await asyncio.sleep(0.2)


def test_each_worker_replays_a_run_once_although_they_take_turns(fleet):
    async def work(db):
        db.workflow_worker(collect)

    async def main(db):
        run = await db.start(collect, [])
        await send(run, range(1, 21))
        assert LOG == ["begins"] * 2
        assert await run.query("items") == list(range(1, 21))
        await send(run, [0])
        return await run

    fleet.start(work, 2)
    assert fleet.run(main) == list(range(1, 21))


def test_a_kept_run_is_not_used_after_its_history_was_replaced_or_cut(fleet):
    async def work(db):
        db.workflow_worker(collect)

    async def main(db):
        run = await db.start(collect, [])
        await send(run, [1, 2, 3])
        for item in (-1, 4, 5, 6, 7, 0):
            await run.signal("item", item)
        assert await run == [-1, -2, -3, 4, 5, 6, 7]
        await run.restart("2/3", keep_signals=False)
        await send(run, [8, 9, 0])
        return await run

    fleet.start(work, 3)
    assert fleet.run(main) == [-1, -2, -3, 4, 5, 8, 9]


@pytest.mark.parametrize(("limit", "value", "kept_count"), [("RUN_COUNT_MAX", 2, 2), ("BYTES_MAX", 1, 1)])
def test_a_worker_keeps_a_limited_number_of_runs_until_it_stops(fleet, monkeypatch, limit, value, kept_count):
    monkeypatch.setattr(live, limit, value)

    async def main(db):
        working = db.workflow_worker(collect)
        for run in [await db.start(collect, []) for _ in range(4)]:
            await send(run, [1])
        assert LOG.count("begins") - LOG.count("ends") == kept_count
        await working.stop()
        await asyncio.sleep(0)
        assert LOG.count("begins") == LOG.count("ends")

    fleet.run(main)


def test_steps_of_a_kept_run_get_the_context_of_their_own_job_and_of_their_branch(fleet, monkeypatch):
    job, own, numbers = contextvars.ContextVar("job"), contextvars.ContextVar("own"), iter(range(100))
    monkeypatch.setattr(worker, "observe", lambda *_, **__: contextlib.nullcontext(job.set(next(numbers))))

    @step
    async def read() -> tuple[int, str]:
        return job.get(), own.get()

    @workflow
    async def twice() -> list[tuple[int, str]]:
        own.set("mine")
        return [await read(), await sleep(1) or await read()]

    async def main(db):
        db.workflow_worker(twice)
        return await (await db.start(twice))

    assert fleet.run(main) == [(0, "mine"), (1, "mine")]


def test_a_run_that_the_last_release_has_failed_at_its_limit_replays_unchanged(monkeypatch):
    monkeypatch.setattr(interpreter, "EVENT_COUNT_MAX", 1)
    first = {"type": "started", "name": "collect", "data": [[]]}
    end = {"type": "failed", "name": "collect", "error": {"type": "TooLarge", "message": ""}}
    collect.replay(json.dumps([first, end]))
    with pytest.raises(Paused, match="the code produces: signal 1"):
        collect.replay(json.dumps([first, end | {"at": 1.5}]))


@pytest.mark.parametrize(("count_max", "writes"), [(40, True), (40, False), (41, True)])
def test_a_full_history_pauses_the_run_and_loses_no_step(monkeypatch, count_max, writes):
    def make_node(env, config, **rest):
        node = Node(env, config, **rest)
        node.formats.initial = node.formats.required = 2
        return node

    async def undo(_number):
        LOG.append("undo")

    @step(attempts=1, undo=undo)
    async def count(number):
        LOG.append(number)
        if writes:
            current_step().tx.execute("INCR", "count")

    @workflow
    async def long() -> None:
        for number in range(0, 24, 2):
            for call in [count(number), count(number + 1)]:
                await call

    async def main(db):
        db.workflow_worker(long)
        run = await db.start(long)
        for _ in range(2):
            with pytest.raises(Paused, match="TooLarge: the history of the run cannot grow"):
                await run
            await run.resume()
        with pytest.raises(Paused):
            await run
        await fleet.cluster.live()[fleet.cluster.leader()].node.formats.finalize()
        for server in fleet.cluster.live().values():
            for replica in server.node.replicas.values():
                object.__setattr__(replica.state.limits, "element_count_max", 1000)
        await run.resume()
        await run
        return await db.get("count")

    LOG.clear()
    monkeypatch.setattr(simulated, "Node", make_node)
    monkeypatch.setattr(raft_recovery, "Limits", functools.partial(raft_recovery.Limits, element_count_max=count_max))
    with World(1) as world:
        fleet = Fleet(world)
        assert fleet.run(main, timeout_s=60) == (b"24" if writes else None)
    assert list(range(24)) == LOG
