"""A refusal that can never succeed does not repeat a handler."""

import asyncio

import pytest

from quorate.lab.campaigns import Fleet
from quorate.server import Keyspace, Placement
from quorate.services.workflows import Failed, current_step, step, workflow
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


async def refuse(tx, how):
    match how:
        case "a key in two ways":
            tx.put("s:a", 1)
            tx.tx_in("shop").put("a", 2)
        case "an unknown keyspace":
            await tx.tx_in("shopp").get("a")
        case "a command that ranges lack":
            tx.execute("SORT", "s:a", "BY", "s:*")
        case "keys of two keyspaces":
            tx.execute("RENAME", "s:a", "b")
        case "keys of two groups":
            for number in range(9):
                tx.put(str(number), 1)
        case "a long key":
            tx.put("s:" + "x" * 500, 1)


WAYS = [
    "a key in two ways",
    "a command that ranges lack",
    "an unknown keyspace",
    "keys of two keyspaces",
    "keys of two groups",
    "a long key",
]


@pytest.mark.parametrize("how", search(WAYS, quick_count=2))
def test_each_service_calls_its_handler_once(how):
    calls = []

    async def handle(service, tx):
        calls.append(service)
        await refuse(tx, how)

    @step(attempts=5, delays=[0.1])
    async def pay() -> None:
        await handle("step", current_step().tx)

    @workflow
    async def checkout() -> None:
        await pay()

    async def main(db):
        queue, stream = db.queue("q", backoff=(0.1, 0.1)), db.stream("s", partitions=1)

        @queue.worker()
        async def on_job(job):
            await handle("job", job.tx)

        @stream.consumer("g")
        async def on_event(event):
            await handle("event", event.tx)

        @db.every("2s")
        async def on_tick(job):
            await handle(job.payload, job.tx)

        db.workflow_worker(checkout)
        await asyncio.gather(queue.put(None), stream.append(None))
        with pytest.raises(Failed):
            await (await db.start(checkout)).result()
        await asyncio.sleep(5)
        assert (await queue.counts()).failed == 1
        assert len(set(calls)) == len(calls) >= 5, "and the schedule continues"
        await on_event.stop()
        stream.consumer("g")(on_fixed)
        await asyncio.sleep(2)
        assert calls.count("fixed") == 1, "the event has waited for a new consumer"

    async def on_fixed(_event):
        calls.append("fixed")

    with World(1) as world:
        shop = Keyspace(Placement("range"), database=0, prefix="s:")
        Fleet(world, group_count=2, keyspaces={"shop": shop}).run(main, timeout_s=60)
