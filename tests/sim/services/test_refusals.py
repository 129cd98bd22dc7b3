"""A refusal that can never succeed does not repeat a handler. One that ends does not fail its work."""

import asyncio

import pytest

from quorate.client import RemoteExecutor
from quorate.kernel.errors import QuorateError, Refused, UsageError
from quorate.node.server import Keyspace, Placement, Replication
from quorate.node.server.ranges.clients import Clients
from quorate.races.cluster import Fleet
from quorate.services import Client, is_final
from quorate.services.workflows import Failed, current_step, step, workflow
from quorate.sim import World, make_env
from tests.searches import search
from tests.sim.test_routing_agreement import RANGES, simulate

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


def script(text, *keys):
    return ["EVAL", f"return redis.call({text})", len(keys), *keys]


# A part of the message → a command, or the commands of a transaction.
FINAL = {
    "is not available in keyspace": ["COPY", "s:a", "s:b", "DB", 1],
    "BY and GET read keys": ["SORT", "s:a", "BY", "s:*"],
    "reaches into another database": ["MOVE", "s:a", 1],
    "belong to different keyspaces": ["RENAME", "s:a", "b"],
    "the same slot": [["SET", number, 1] for number in range(9)],
    "not available inside MULTI": [["KEYS", "s:*"]],
    "does not access the store": ["QUORATE.ONCE", 7, 1, "SET", "c:a", 1],
    "apply only to leaderless": ["QUORATE.DO", "LEVEL", "ONE", "SET", "a", 1],
    "reserved for indexes": ["SET", b"s:" + b"\xff" * 17, 1],
    "at most 480 bytes": ["SET", "s:" + "x" * 500, 1],
    "can use only its KEYS": script("'GET', 's:b'", "s:a"),
    "cannot run this call": script("'DBSIZE'", "s:a"),
    "scripts cannot access": script("'GET', 's:b'", "a"),
    "needs one order of all writes": ["APPEND", "c:a", 1],
    "do not expire": ["EXPIRE", "c:a", 1],
    "supports only strings": ["LPUSH", "c:a", 1],
    "consistent view": ["SUNION", "c:a", "c:b"],
    "no node holds all keys": ["FLUSHDB"],
    "have no versions": ["QUORATE.GET", "c:a"],
    "transactions need one order": [["SET", "c:a", 1]],
    "unknown command": [["SETT", "s:a", 1]],
    "wrong number of arguments": [["SET", "s:a"]],
    "syntax error": [["SET", "s:a", 1, "SOON"]],
    "Error compiling script": ["EVAL", "return (", 0],
}


def test_each_final_refusal_is_recognized():
    """Each must reach the worker with its code, or with the words of Redis."""

    async def send(db, request):
        if isinstance(request[0], str):
            await db.executor.write([word if isinstance(word, bytes) else str(word).encode() for word in request])
        else:
            async with db.transaction() as tx:
                for command in request:
                    tx.execute(*command)

    async def main(db):
        await asyncio.sleep(3)
        wrong = {}
        for text, request in FINAL.items():
            (error,) = await asyncio.gather(send(db, request), return_exceptions=True)
            if not (isinstance(error, QuorateError) and text in str(error) and is_final(error)):
                wrong[text] = error
        assert not wrong, "\n".join(map(repr, wrong.items()))
        with pytest.raises(QuorateError, match="have no sessions") as refusal:
            await db.executor.ask_node(fleet.cluster.address_of(0), b"QUORATE.ONCE 7 1 SET c:a 1".split())
        assert is_final(refusal.value)
        with pytest.raises(Refused, match="is not available") as refusal:
            await send(db, ["EVAL", "return redis.error_reply('ERR seat 7 is not available')", 1, "a"])
        assert not is_final(refusal.value), "the words of an application decide nothing"

    with World(1) as world:
        carts = Keyspace(prefix="c:", replication=Replication(by="leaderless"))
        fleet = Fleet(world, group_count=2, keyspaces={"a": Keyspace(Placement("range"), prefix="s:"), "c": carts})
        fleet.run(main)


async def outlast(db, use, end):
    """Run a job and a step whose only attempt is refused until `end` has returned."""

    @step(attempts=1)
    async def pay() -> None:
        await use(current_step().tx, "step")

    @workflow
    async def checkout() -> None:
        await pay()

    queue = db.queue("q", attempts=1)

    @queue.worker()
    async def on_job(job):
        await use(job.tx, "job")

    db.workflow_worker(checkout)
    await queue.put(None)
    run = await db.start(checkout)
    await asyncio.sleep(13)  # longer than a client repeats a request
    assert (await run.status(), (await queue.counts()).running) == ("running", 1)
    await end()
    await run.result()
    await asyncio.sleep(3)
    assert [await db.get(key) for key in ("order:job", "order:step")] == [b"1", b"1"]


def test_work_waits_for_the_end_of_an_upgrade(monkeypatch, caplog):
    async def use(tx, key):
        tx.execute("INCR", f"order:{key}")

    async def finalize():
        monkeypatch.undo()

    monkeypatch.setattr(Clients, "_format", 2)
    with World(1) as world:
        Fleet(world, keyspaces=RANGES).run(lambda db: outlast(db, use, finalize), timeout_s=60)
    assert caplog.text.count("a transaction waits") == 2


def test_work_waits_for_a_keyspace_that_its_node_does_not_have_yet():
    before = {"other": Keyspace(Placement("range"))}

    async def use(tx, key):
        orders = tx.tx_in("orders")
        orders.put(key, int(await orders.get(key) or 0) + 1)

    async def main(cluster):
        async def finish():
            for node in (3, 1):
                await cluster.restart(node, before | RANGES)

        await cluster.restart(2, before | RANGES)
        async with Client(RemoteExecutor(make_env(cluster.world.lab), [cluster.address_of(0)])) as db:
            await outlast(db, use, finish)

    simulate(main, before, before, before)


def test_a_closed_database_uses_one_attempt_and_not_all():
    async def main(db):
        async with fleet.cluster.connect(make_env(world.lab)) as closed:
            pass
        with pytest.raises(UsageError, match="is closed") as refusal:
            closed.spawn(asyncio.sleep(0), "late")
        queue = db.queue("q", backoff=(0.1, 0.1), keep_results="1m")

        @queue.worker()
        async def on_job(job) -> int:
            if job.attempt == 1:
                raise refusal.value
            return job.attempt

        assert await queue.result(await queue.put(None), int) == 2

    with World(1) as world:
        (fleet := Fleet(world)).run(main, timeout_s=60)
