"""The ideas of well-known systems, on Quorate's own parts."""

import asyncio
import operator
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial

from quorate.api import BorrowedDatabase, connect
from quorate.kernel.errors import UsageError
from quorate.lab.show.stage import simulated, start_store, table, whole_number
from quorate.protocols.scp import Trust, TrustSearch
from quorate.services import Event
from quorate.sim import World


@simulated
async def mapreduce(world: World, text: str = "to be/or not/to be") -> AsyncIterator[str]:
    """Count the words of some lines, separated by "/", with `map_reduce`, and store the result."""
    lines, log = {f"line {number:03}": line for number, line in enumerate(text.split("/"), 1)}, []
    if len(lines) > 10:
        raise UsageError(f"the text may have at most 10 lines, got {len(lines)}")

    def words(key: bytes, line: bytes) -> list[tuple[str, int]]:
        pairs = [(word, 1) for word in line.decode().split()]
        log.append(f"map {key.decode()}: {pairs}")
        return pairs

    def count(db: BorrowedDatabase) -> int:
        books, borrow = db.ranges("books"), partial(nullcontext, db)
        with ThreadPoolExecutor(1) as pool:
            return books.map_reduce(
                words, operator.add, executor=pool, connect=borrow, prefix="line", into=books, name="counts"
            )

    async with connect(*await start_store(world, books={"placement": {"by": "range", "split_at": [*lines][1:]}})) as db:
        books = db.ranges("books")
        for key, line in lines.items():
            await books.put(key, line)
        yield f"{len(await books.partitions('line'))} ranges, with one map task each"
        stored_count = await asyncio.to_thread(count, BorrowedDatabase(db, asyncio.get_running_loop()))
        prefix = await books.get("counts") or b""
        rows = [(key.removeprefix(prefix).decode(), total) async for key, total in books.scan(prefix, int)]
    yield "\n".join(log)
    yield f"reduce: {stored_count} keys are stored, and one commit publishes them"
    yield table("word|count", rows)


@simulated
async def uber(world: World, radius_m: str = "2000") -> AsyncIterator[str]:
    """Match five riders, who all ask at once, with the nearest free drivers. The seed chooses their positions."""
    radius, rng = whole_number(radius_m, "the radius in metres", 100_000), world.choices.random("positions")
    positions = {
        name: (f"{rng.uniform(13.38, 13.42):.4f}", f"{rng.uniform(52.50, 52.53):.4f}")
        for name in ("ann", "bob", "eve", "kim", "lee", "car-1", "car-2", "car-3", "car-4")
    }

    async def match(rider: str) -> tuple[str, str, str, str]:
        search = ("FROMLONLAT", *positions[rider], "BYRADIUS", radius, "m", "ASC", "COUNT", 1, "WITHDIST")
        lost: list[str] = []
        while nearest := await db.execute("GEOSEARCH", "free", *search):
            [(driver, distance)] = nearest
            if await db.execute("ZREM", "free", driver):  # only one rider can remove a driver
                return rider, " ".join(positions[rider]), f"{driver.decode()}, {float(distance):.0f} m", " ".join(lost)
            lost.append(driver.decode())
        return rider, " ".join(positions[rider]), "none", " ".join(lost)

    drivers = [name for name in positions if name.startswith("car")]
    async with connect(*await start_store(world)) as db:
        for driver in drivers:
            await db.execute("GEOADD", "free", *positions[driver], driver)
        cells = [cell.decode()[:6] for cell in await db.execute("GEOHASH", "free", *drivers)]
        matches = await asyncio.gather(*(match(name) for name in positions if name not in drivers))
    yield table("driver|position|cell", zip(drivers, (" ".join(positions[one]) for one in drivers), cells, strict=True))
    yield "\n" + table(f"rider|position|driver within {radius} m|lost to other riders", matches)


@simulated
async def zookeeper(world: World) -> AsyncIterator[str]:
    """Elect one of three schedulers, which publishes a setting. Then crash it, and then a node of the store."""
    url, seen = "quorate://" + ",".join(one.partition("//")[2] for one in await start_store(world, 3)), []

    async def scheduler(name: str) -> None:
        async with connect(url) as db, db.leadership("scheduler", name, lease=3) as held:
            await db.put("config:master", f"{name}, epoch {held.fencing_token}")
            await asyncio.Event().wait()

    async def worker() -> None:
        async with connect(url) as db:
            async for item in db.follow("config:", str):
                seen.append(str(item.value))  # noqa: PERF401  the loop never ends

    async def observe(event: str) -> tuple[str, str, str]:
        await asyncio.sleep(5)
        return event, await db.leader("scheduler") or "none", seen[-1]

    world.host("worker").launch(worker)
    for name in ("ann", "bob", "eve"):
        world.host(name).launch(scheduler, name)
    async with connect(url) as db:
        rows = [await observe("three schedulers start")]
        for victim in (rows[0][1], "store-1"):
            world.host(victim).power_cut()
            rows.append(await observe(f"{victim} loses power"))
    yield table("event|leader 5 s later|a worker watches", rows)


@simulated
async def kafka(world: World, partitions: str = "3") -> AsyncIterator[str]:
    """Append the events of four customers to a partitioned stream. A second group reads them later."""
    partition_count = whole_number(partitions, "the number of partitions", 16)
    handled: dict[str, list[str]] = {"billing": [], "audit": []}

    async def consume(group: str) -> None:
        @orders.consumer(group)
        async def handle(event: Event[str]) -> None:
            handled[group].append(event.payload)

        await asyncio.sleep(2)

    async with connect(*await start_store(world)) as db:
        orders = db.stream("orders", partitions=partition_count)
        for number in (1, 2):
            for customer in ("ann", "bob", "eve", "kim"):
                await orders.append(f"{customer}{number}", key=customer)
        logs = [[one.payload async for one in orders.read(str, partition=part)] for part in range(partition_count)]
        yield table("partition|log", enumerate(map(" ".join, logs))) + "\n"
        for group, events in handled.items():
            waiting = (await orders.counts(group)).waiting
            await consume(group)
            yield f"{group} starts with {waiting} events waiting, and handles {' '.join(events)}"


def stellar(choice: str = "2 of (a b c)") -> Iterator[str]:
    """Check a network of three banks that trust each other, for several choices of the newcomers x and y."""
    banks, rows = dict.fromkeys("abc", "2 of (a b c)"), []
    for rule in dict.fromkeys((choice, "1 of (a)", "2 of (x y)")):
        search = TrustSearch(Trust(banks | dict.fromkeys("xy", rule)))
        split = search.split()
        quorums = " ‖ ".join(sorted(" ".join(sorted(side)) for side in split)) if split else "all overlap"
        rows.append((rule, quorums, " ".join(sorted(search.fewest_crashes()))))
    yield f"The banks a, b and c each trust {banks['a']}."
    yield table("x and y trust|quorums|crashes that block another node", rows)
