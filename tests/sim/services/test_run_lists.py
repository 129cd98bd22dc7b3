"""Lists and counts of runs."""

import asyncio
import contextlib
import json
import random
from collections import Counter
from datetime import UTC, datetime

import pytest

from quorate.kernel.errors import Denied, IndefiniteError, NotLeader, Unreachable, UsageError
from quorate.node.doors.http import render_metrics
from quorate.races.cluster import Fleet
from quorate.services.workflows import Undo, listing, repair, signal, sleep, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world, group_count=3)


async def behave(how: str) -> None:
    await sleep(0.1)
    if how == "running":
        await signal("end")
    elif how != "succeeded":
        raise NameError if how == "paused" else Undo


one, two = workflow(name="one", keep=20)(behave), workflow(name="two", keep=20)(behave)
HOW = ("running", "paused", "succeeded", "failed")


async def ids(db, *args, **options):
    return [info.address.id async for info in db.workflow_runs(*args, **options)]


async def counted(db, **options):
    found = await db.workflow_counts(**options)
    return {(name, status): count for name in found for status, count in found[name].items() if count}


async def write_as_old_release(db, run_id, status, *, is_new=True):
    prefix = f"quorate:workflow:{{workflow.one}}:{run_id}"
    info = {"address": {"workflow": "one", "id": run_id, "token": run_id}, "keep_s": 20, "status": status}
    async with db.transaction() as tx:
        tx.put(f"{prefix}:run", json.dumps(info))
        if is_new:
            tx.execute("RPUSH", f"{prefix}:history", '{"type":"started","name":"one","data":["running"]}')
            db.queue("workflow.one").put_in(tx, {"type": "Wake", "id": run_id})
        if status == "failed":
            tx.execute("PEXPIRE", f"{prefix}:run", 20_000)


def test_runs_are_listed_by_time_status_and_name_until_their_retention_ends(fleet):
    async def main(db):
        db.workflow_worker(one, two)
        for number in range(12):
            await db.start(two if number % 3 else one, HOW[number % 4], id=f"{number}}}:run")
        await asyncio.sleep(2)

        async def numbers(*args, **options):
            return [int(each.partition("}")[0]) for each in await ids(db, *args, **options)]

        infos = [info async for info in db.workflow_runs()]
        assert await numbers() == list(range(12))[::-1]
        assert (await numbers(one), await numbers("two", status="paused")) == ([9, 6, 3, 0], [5, 1])
        since, until = (datetime.fromtimestamp(infos[index].started_at, UTC) for index in (7, 3))
        assert await numbers(since=since, until=until) == [7, 6, 5, 4]
        assert (await numbers(since="1s"), len(await numbers(until="1s"))) == ([], 12)
        pages = [await db.workflow_page(limit=4)]
        while pages[-1].next:
            await db.start(one, "running")  # a new run does not shift later pages
            pages.append(await db.workflow_page(limit=4, after=pages[-1].next))
        assert [page.runs for page in pages] == [infos[:4], infos[4:8], infos[8:]]
        metrics = render_metrics(next(iter(fleet.cluster.live().values())).overview(True)).decode()
        assert 'quorate_workflow_runs{workflow="two",status="failed"} 2\n' in metrics
        await asyncio.sleep(21)
        assert await counted(db) == {
            ("one", "running"): 3,
            ("one", "paused"): 1,
            ("two", "running"): 2,
            ("two", "paused"): 2,
        }
        assert len(await ids(db)) == 8
        for options in ({"limit": 0}, {"after": "x"}, {"since": "soon"}, {"until": datetime(2026, 1, 1)}):  # noqa: DTZ001
            with pytest.raises(UsageError, match=next(iter(options))):
                await db.workflow_page(**options)

    fleet.run(main)


def test_a_page_reads_no_more_when_there_are_more_runs(fleet, monkeypatch):
    monkeypatch.setattr(repair, "SWEEP_KEY_COUNT", 8)

    async def main(db):
        read, rows = db.executor.read, []

        async def note(*args):
            reply = await read(*args)
            rows.append(len(reply) if isinstance(reply, list) else 1)
            return reply

        await asyncio.gather(*(db.start(one, "running") for _ in range(100)))
        await db.workflow_page()
        monkeypatch.setattr(db.executor, "read", note)
        assert len((await db.workflow_page(limit=5)).runs) == 5
        assert sum(rows) < 35

    fleet.run(main)


@pytest.mark.parametrize("may_write", [True, False])
def test_runs_of_an_earlier_release_are_listed(fleet, monkeypatch, may_write):
    monkeypatch.setattr(repair, "SWEEP_KEY_COUNT", 4)

    async def deny(_args):
        raise Denied("this user only reads")

    async def main(db):
        for number in range(9):
            await write_as_old_release(db, str(number), ("running", "paused", "failed")[number % 3])
        if not may_write:
            monkeypatch.setattr(db.executor, "write", deny)
        assert sorted(await ids(db, status="failed")) == ["2", "5", "8"]
        first = await db.workflow_page(limit=5)
        runs = first.runs + (await db.workflow_page(after=first.next)).runs
        assert sorted(info.address.id for info in runs) == list("012345678")
        assert await counted(db) == {("one", status): 3 for status in ("running", "paused", "failed")}
        await asyncio.sleep(22)
        assert (await ids(db, status="failed"), len(await counted(db))) == ([], 2)

    fleet.run(main)


@pytest.mark.parametrize("key_count", [256, 2])
def test_what_an_old_worker_writes_later_is_listed(fleet, monkeypatch, key_count):
    monkeypatch.setattr(repair, "SWEEP_KEY_COUNT", key_count)

    async def main(db):
        for run_id in "abc":
            await db.start(one, "running", id=run_id)
        assert await ids(db) == ["c", "b", "a"]
        await write_as_old_release(db, "a", "failed", is_new=False)
        await write_as_old_release(db, "d", "paused")
        assert await ids(db, status="running") == ["c", "b"]
        expected = {("one", "running"): 2, ("one", "failed"): 1, ("one", "paused"): 1}
        assert await counted(db, reindex=key_count == 2) == expected
        assert await ids(db) == ["d", "c", "b", "a"]

    fleet.run(main)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 30))])
def test_counts_equal_the_runs_after_faults(seed):
    kept = workflow(name="one")(behave)

    async def work(db):
        db.workflow_worker(kept, lease=2)

    async def start(db, number):
        await asyncio.sleep(number / 3)
        while True:
            with contextlib.suppress(IndefiniteError, Unreachable, NotLeader):
                return await db.start(kept, HOW[number % 4], id=str(number))

    async def main(db):
        await asyncio.gather(fleet.disturb(random.Random(seed), 3, length_s=3), *(start(db, n) for n in range(24)))
        await asyncio.sleep(8)
        assert await counted(db) == {("one", status): 6 for status in HOW}
        assert Counter([info.status async for info in db.workflow_runs()]) == dict.fromkeys(HOW, 6)

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.start(work, 2)
        fleet.run(main)


def test_a_list_does_not_read_every_workflow_for_every_page(fleet, monkeypatch):
    async def main(db):
        for number in range(40):
            await db.start(workflow(name=f"w{number % 2 * number}")(behave), "running", id=str(number))
        await (selection := listing._Selection(db, None, None, None, None)).open(None)
        read, commands, after, found = db.executor.read, [], b"", []
        monkeypatch.setattr(db.executor, "read", lambda args, level: commands.append(args[0]) or read(args, level))
        while after is not None:
            runs, after = await selection.page(after, 4)
            found += [int(info.address.id) for info in runs]
        assert found == list(reversed(range(40)))
        assert commands.count(b"QUORATE.SCAN") <= 5 * (21 + 5)

    fleet.run(main)
