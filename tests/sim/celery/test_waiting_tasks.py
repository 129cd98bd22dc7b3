"""Tasks that wait in the cluster: revoked ones, unknown ones, and those that release 0.5.0 has put without a delay."""

import asyncio
import collections
import json
import random
from datetime import UTC, datetime

import pytest

from quorate.celery import revocations
from quorate.kernel.errors import Refused
from quorate.services import operating
from tests.searches import search
from tests.sim.celery.test_consumer import queue_of, revocations_of, run

pytestmark = pytest.mark.slow


def now_of(db):
    return db.executor.env.clock.wall_ns() / 1e9


async def unknown_count_of(db):
    return json.loads(await db.executor.admin([b"STATUS"]))["counters"]["unknown_tasks"]


def test_a_revocation_reaches_a_worker_that_starts_after_it():
    async def story(shop, db):
        by_id, wanted = await shop.put(db, "a", "early", 2, delay_s=10)
        [by_stamp] = await shop.put(db, "b", "late", stamps={"order": [7, 8]})
        [other_stamp] = await shop.put(db, "b", "late", stamps={"order": "7"})
        for method, arguments in [
            ("revoke", {"task_id": [by_id]}),
            ("revoke_by_stamped_headers", {"headers": {"order": 7}}),
        ]:
            await revocations_of(db).add(revocations.names_revoked_by({"method": method, "arguments": arguments}))
        shop.fleet.start(shop.work)
        assert await shop.drain(db) == []
        assert (shop.starts, shop.discarded) == ([other_stamp, wanted], [by_stamp, by_id])

    run(story)


def test_a_revocation_for_some_workers_is_not_stored():
    command = {"method": "revoke", "arguments": {"task_id": "7"}}
    assert revocations.names_revoked_by(command) == ["id:7"]
    assert revocations.names_revoked_by(command | {"destination": ["one@host"]}) == []


def test_an_id_can_be_used_again_after_its_revocation():
    async def story(shop, db):
        earlier = await shop.put(db, "a", "late", delay_s=20, id="same")
        await revocations_of(db).add(["id:same"])
        later = await shop.put(db, "a", "late", id="same")
        shop.fleet.start(shop.work)
        await shop.drain(db)
        assert (shop.starts, shop.discarded) == (later, earlier)

    run(story)


def test_a_revocation_is_kept_as_long_as_its_task_waits(monkeypatch):
    for name, seconds in {"_YOUNG_S": 5, "_UNUSED_KEEP_S": 5, "_FIRST_LOOK_S": 1, "_PAGE_COUNT": 2}.items():
        monkeypatch.setattr(revocations, name, seconds)
    monkeypatch.setattr(revocations, "_LOOK_INTERVAL_S", 4)
    monkeypatch.setattr(revocations, "_SEARCH_INTERVAL_S", 7)

    async def story(shop, db):
        async def stored():
            return [
                item.key.rpartition(b"id:")[2].decode() async for item in db.scan("quorate:queue:{project}:revoked")
            ]

        waiting = await shop.put(db, "a", "late", 3, delay_s=30) + await shop.put(db, "unserved", "late")
        await revocations_of(db).add([f"id:{key}" for key in [*waiting, "x", "y", "z"]])
        shop.fleet.start(shop.work)
        await asyncio.sleep(25)
        assert await stored() == waiting
        await asyncio.sleep(25)
        assert (await stored(), shop.starts) == (waiting[3:], [])

    run(story)


def test_unknown_tasks_wait_for_a_new_worker_and_hold_up_no_other():
    async def story(shop, db):
        shop.fleet.start(shop.work)
        unknown = await shop.put(db, "a", "new", 30)
        known = await shop.put(db, "a", "late")
        await asyncio.sleep(15)
        assert (shop.starts, await unknown_count_of(db)) == (known, 1)
        shop.fleet.start(lambda db: shop.work(db, unknown=()))
        assert (await shop.drain(db), await unknown_count_of(db)) == ([], 0)
        assert sorted(shop.starts) == sorted(known + unknown)

    run(story, task_s=0.01)


def test_an_unknown_task_fails_after_its_time_which_begins_when_a_worker_first_has_it():
    async def story(shop, db):
        unknown = await shop.put(db, "a", "new")
        await asyncio.sleep(50)
        shop.fleet.start(shop.work)
        await asyncio.sleep(39)
        assert shop.discarded == []
        await asyncio.sleep(3)
        assert shop.discarded == unknown == await shop.drain(db)

    run(story)


def test_a_job_without_the_delay_of_its_eta_returns_to_the_cluster():
    async def story(shop, db):
        eta = datetime.fromtimestamp(now_of(db) + 20, UTC).replace(tzinfo=None)
        keys = await shop.put(db, "a", "early", 10, eta=eta.isoformat())
        shop.fleet.start(shop.work)
        await asyncio.sleep(19)
        assert (shop.starts, (await queue_of(db, "a").counts()).delayed) == ([], 10)
        await asyncio.sleep(2)
        assert sorted(shop.starts) == keys

    run(story, task_s=0.01)


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_under_faults_a_postponed_task_is_neither_lost_nor_doubled(seed):
    rng = random.Random(seed)

    async def story(shop, db):
        keys = []

        async def produce():
            for _ in range(10):
                keys.extend(await shop.put(db, rng.choice("ab"), "early", rng.randint(1, 5)))
                await asyncio.sleep(2 * rng.random())

        shop.fleet.start(lambda db: shop.work(db, unknown=["early"]), 2)
        await asyncio.gather(produce(), shop.fleet.disturb(rng, 3))
        shop.fleet.start(shop.work)
        failed = await shop.drain(db)
        assert collections.Counter(shop.starts + failed) == collections.Counter(keys)

    run(story, seed, task_s=0.01)


def test_an_operator_cannot_remove_a_task_that_its_chord_waits_for():
    async def story(shop, db):
        name = "shop:celery:mail"
        queue = queue_of(db, name)
        [part] = await shop.put(db, name, "late", group="chord")
        await shop.put(db, name, "late", group=None)
        with pytest.raises(Refused, match=f"revoke.'{part}'"):
            await operating.cancel_job(queue, 1, running=True)
        await operating.cancel_job(queue, 2, running=True)
        assert [job.id for job in (await queue.jobs("ready")).jobs] == [1]

    run(story)
