"""The real server in simulation: durability, partitions, transactions and queries."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator

from quorate.api import connect
from quorate.client import Transaction
from quorate.lab.show.stage import elapsed_ms, outcome, set_round_trip, simulated, start_store, table
from quorate.services import workflows
from quorate.sim import World

_RANGES = {"by": "range", "split_at": ["b", "c"]}


@simulated
async def wal(world: World) -> AsyncIterator[str]:
    """Cut the power directly after an acknowledgement."""
    async with connect(*await start_store(world)) as db:
        for _ in range(3):
            yield f"logged, applied, acknowledged: x = {await db.increment('x')}"
        world.host("store-1").power_cut()
        yield "The power fails: the memory is gone, and so are writes that were not synced."
        world.host("store-1").restart()
        yield f"log replayed: x = {int(await db.get('x') or 0)}"


@simulated
async def cap(world: World) -> AsyncIterator[str]:
    """Write to two keyspaces on both sides of a partition."""
    available = {"replication": {"by": "multi-leader"}, "conflicts": "siblings"}
    first, second, _ = await start_store(world, 3, carts=available)
    alone, *others = (world.host(f"store-{node}") for node in (1, 2, 3))
    rows, client = [], world.lab.host
    for side, url, groups in (("minority", first, [[alone, client], others]), ("majority", second, [[alone], others])):
        world.partitions.heal()
        world.partitions.split(groups)
        await asyncio.sleep(1)
        async with connect(url, timeout=2) as db:
            counted = await outcome(db.keyspace("carts").increment("x"))
            rows.append((f"add 1 on the {side} side", await outcome(db.increment("x")), counted))
    world.partitions.heal()
    await asyncio.sleep(4)
    async with connect(first) as db:
        rows.append(
            ("read after healing", str(int(await db.get("x") or 0)), str(int(await db.keyspace("carts").get("x") or 0)))
        )
    yield table("during a partition|CP: Raft|AP: multi-leader", rows)


@simulated
async def bank(world: World) -> AsyncIterator[str]:
    """Transfer money, then withdraw twice at the same time."""

    async def add(tx: Transaction, key: str, amount: int) -> None:
        tx.put(key, int(await tx.get(key) or 0) + amount)

    async def without_transactions(amount: int) -> None:
        await db.put("a", int(await db.get("a") or 0) - amount)

    async def with_transactions(amount: int) -> None:
        await db.run(lambda tx: add(tx, "a", -amount))

    async with connect(*await start_store(world)) as db:
        await db.execute("MSET", "a", 500, "b", 300)
        async with db.transaction() as tx:
            await add(tx, "a", -100)
            during = await db.execute("MGET", "a", "b")
            await add(tx, "b", 100)
        for when, (a, b) in (("during", during), ("after", await db.execute("MGET", "a", "b"))):
            yield f"{when} a transfer of 100, others see {int(a)} + {int(b)} = {int(a) + int(b)}"
        for withdraw in (without_transactions, with_transactions):
            await db.put("a", 500)
            await asyncio.gather(withdraw(100), withdraw(200))
            yield f"500 - 100 - 200 at once, {withdraw.__name__.replace('_', ' ')}: {int(await db.get('a') or 0)}"


@simulated
async def saga(world: World) -> AsyncIterator[str]:
    """Fail the third step of a workflow."""
    log = []

    async def undo(action: str) -> None:
        log.append(f"undo: {action}")

    @workflows.step(attempts=1, undo=undo)
    async def do(action: str) -> None:
        log.append(action)

    @workflows.step(attempts=1)
    async def pay() -> None:
        log.append("3 payment fails")
        raise workflows.Undo("the card is declined")

    @workflows.workflow
    async def order() -> None:
        await do("1 create order")
        await do("2 reserve inventory")
        await pay()

    async with connect(*await start_store(world)) as db:
        db.workflow_worker(order)
        run = await db.start(order)
        result = await outcome(run)
    yield "\n".join([*log, f"The caller gets {result}."])


@simulated
async def indexes(world: World) -> AsyncIterator[str]:
    """Search three ranges with both kinds of index."""
    kinds = {kind: {"field": "age", "kind": kind} for kind in ("local", "global")}
    async with connect(*await start_store(world, users={"placement": _RANGES, "indexes": kinds})) as db:
        users = db.ranges("users")
        for name, age in {"alice": 25, "anna": 30, "bob": 30, "charlie": 25, "dora": 28}.items():
            await users.put(name, json.dumps({"age": age}))
        searches = {
            "local index, asks all ranges, age 25": await users.find("local", 25),
            "global index, sorted by age, age 25": await users.find("global", 25),
            "global index, ages 20 to 29": await users.find("global", low=20, high=29),
        }
        yield table("search|finds", [(how, b", ".join(dict(found)).decode()) for how, found in searches.items()])


@simulated
async def mapreduce(world: World) -> AsyncIterator[str]:
    """Count words with one scan per range, all at one snapshot."""
    async with connect(*await start_store(world, lines={"placement": _RANGES})) as db:
        lines, total = db.ranges("lines"), Counter[str]()
        for key, line in {"a": "to be", "b": "or not", "c": "to be"}.items():
            await lines.put(key, line)
        for number, part in enumerate(await lines.partitions(), 1):
            words = Counter([word async for _, text in lines.scan(**part) for word in text.decode().split()])
            total += words
            yield f"map range {number}: {dict(words)}"
        yield f"reduce: {dict(total)}"


@simulated
async def amdahl(world: World) -> AsyncIterator[str]:
    """Divide a job among workers; assigning a share costs one write to the store."""

    async def job(worker_count: int) -> None:
        await asyncio.sleep(0.05)
        async with asyncio.TaskGroup() as workers:
            for worker in range(worker_count):
                await db.put(f"share:{worker}", "assigned")
                workers.create_task(asyncio.sleep(0.95 / worker_count))

    async with connect(*await start_store(world)) as db:
        set_round_trip(world, 1)
        speedups = {count: 1000 / await elapsed_ms(world, job(count)) for count in (1, 2, 4, 8, 16, 32, 64)}
    yield "A job takes 1 s, and 5% of it cannot be divided. Assigning a share costs one write."
    rows = [(n, f"{1 / (0.05 + 0.95 / n):.1f}", f"{gain:.1f}", "█" * round(2 * gain)) for n, gain in speedups.items()]
    yield table("workers|Amdahl|simulated|speedup", rows)
