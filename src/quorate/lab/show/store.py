"""The real server in simulation: durability, partitions, transactions and queries."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from string import ascii_lowercase

from quorate.api import connect
from quorate.client import Transaction
from quorate.lab.show.stage import elapsed_ms, outcome, set_round_trip, simulated, start_store, table, whole_number
from quorate.node.server import Index, Keyspace, Placement, RangesPart, group_of
from quorate.races.cluster import SimCluster
from quorate.services import workflows
from quorate.sim import World

_REQUEST_COUNT = 400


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
async def indexes(world: World, ranges: str = "8") -> AsyncIterator[str]:
    """Search and write with both kinds of index, and count the ranges that get a request."""
    placement = Placement(by="range", split_at=tuple(ascii_lowercase[1 : whole_number(ranges, "ranges", 26)]))
    declared = {kind: Keyspace(placement, indexes={"age": Index("age", kind)}) for kind in ("local", "global")}
    (cluster := SimCluster(world, node_count=1, keyspaces=declared)).start()
    await asyncio.sleep(5)
    [server], rows = cluster.servers.values(), []

    async def measure(kind: str, what: str, work: Awaitable[object]) -> None:
        part = server.node.parts[group_of(kind, "ranges")]
        assert isinstance(part, RangesPart), "the keyspace is in ranges"
        before = {number: replica.request_count for number, replica in part.replicas.items()}
        result = await work
        asked_count = sum(part.replicas[number].request_count > count for number, count in before.items())
        found = b", ".join(dict(result)).decode() if isinstance(result, list) else ""
        rows.append((kind, f"{asked_count} of {len(before)}", what, found))

    async with connect(f"quorate://{server.redis_address}") as db:
        for kind in declared:
            users = db.ranges(kind)
            for name, age in {"alice": 25, "anna": 30, "bob": 30, "charlie": 25}.items():
                await users.put(name, {"age": age})
            await measure(kind, "add dora, 28", users.put("dora", {"age": 28}))
            await measure(kind, "age 25", users.find("age", 25))
        await measure("global", "ages 20 to 29", users.find("age", low=20, high=29))
    yield table("index|ranges asked|request|finds", rows)


@simulated
async def amdahl(world: World, serial_percent: str = "5") -> AsyncIterator[str]:
    """Time a job of 400 requests. Workers share all but the first ones; assigning a share costs one more request."""
    percent = whole_number(serial_percent, "the serial percentage", 100)
    serial_count = _REQUEST_COUNT * percent // 100

    async def work(requests: range) -> None:
        for _ in requests:
            await db.get("input")

    async def job(worker_count: int) -> None:
        await work(range(serial_count))
        async with asyncio.TaskGroup() as workers:
            for worker in range(worker_count):
                await db.put(f"share:{worker}", "assigned")
                workers.create_task(work(range(serial_count + worker, _REQUEST_COUNT, worker_count)))

    async with connect(*await start_store(world)) as db:
        set_round_trip(world, 2)
        times_ms = {count: await elapsed_ms(world, job(count)) for count in (1, 2, 4, 8, 16, 32, 64)}
    yield f"A job makes {_REQUEST_COUNT} reads, and {percent}% of them cannot be divided. Each share costs one write."
    rows = []
    for count, time_ms in times_ms.items():
        limit, gain = 100 / (percent + (100 - percent) / count), times_ms[1] / time_ms
        rows.append((count, f"{limit:.1f}", f"{gain:.1f}", f"{time_ms} ms", "█" * round(2 * gain)))
    yield table("workers|Amdahl|measured|time|speedup", rows)
