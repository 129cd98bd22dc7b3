"""One small program per architecture. The seed chooses the timing and, where there is a choice, the victim."""

import asyncio
import contextlib
import hashlib
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial

from quorate.api import connect
from quorate.kernel import milliseconds
from quorate.lab.show.stage import outcome, simulated, start_service, start_store, table
from quorate.placement import RangePlacement
from quorate.resilience import Policy
from quorate.services import CustomerTransaction, Event
from quorate.sim import Host, World


def _crash_soon(world: World, hosts: list[Host]) -> str:
    """Crash one host within 20 ms and restart it half a second later; return its name."""
    rng = world.choices.random("victim")
    victim, at = rng.choice(hosts), world.now + rng.randrange(milliseconds(5), milliseconds(20))
    world.at(at, victim.crash)
    world.at(at + milliseconds(500), victim.restart)
    return victim.name


@simulated
async def client_server(world: World) -> AsyncIterator[str]:
    """Draw ticket numbers from one server, which crashes."""
    [url] = await start_store(world)

    async def customer() -> list[int]:
        async with connect(url) as db:
            return [await db.increment("ticket") for _ in range(10)]

    began, tasks = world.now, {name: world.host(name).launch(customer) for name in ("ann", "bob", "eve")}
    yield f"The server {_crash_soon(world, [world.host('store-1')])} is down for 0.5 s. All clients wait and retry."
    tickets = {name: await world.result(task) for name, task in tasks.items()}
    yield table("client|tickets", tickets.items())
    drawn = {ticket for own in tickets.values() for ticket in own}
    yield f"After {(world.now - began) / 1e9:.1f} s: {len(drawn)} different tickets, and the highest is {max(drawn)}."


@simulated
async def peer_to_peer(world: World) -> AsyncIterator[str]:
    """Share a file by the hashes of its pieces. The origin leaves early, and one peer sends garbage."""
    pieces = {
        hashlib.sha256(word).digest(): word
        for word in b"every peer is both a client and a server, so each download adds one more source".split()
    }
    disks: dict[str, dict[bytes, bytes]] = {"origin": dict(pieces), "liar": dict.fromkeys(pieces, b"garbage")}
    sources = {name: Counter[str]() for name in ("ann", "bob", "eve")}
    disks |= {name: {} for name in sources}
    # Each peer first fetches a different third from the origin.
    shares = {name: list(pieces)[place::3] for place, name in enumerate(sources)}

    async def upload(name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            writer.write(disks[name].get(await reader.readexactly(32), b""))

    async def download(source: str, digest: bytes) -> bytes:
        reader, writer = await asyncio.open_connection(source, 6881)
        with contextlib.closing(writer):
            writer.write(digest)
            return await reader.read()

    async def peer(name: str) -> None:
        server, rng = await asyncio.start_server(partial(upload, name), port=6881), world.choices.random(name)
        while missing := [digest for digest in pieces if digest not in disks[name]]:
            source, digest = rng.choice([other for other in disks if other != name]), rng.choice(missing)
            if share := shares[name]:
                source, digest = "origin", share.pop()
            piece = await Policy(timeout=0.1, fallback=b"").call(download, source, digest)
            if hashlib.sha256(piece).digest() == digest:
                disks[name][digest] = piece
                sources[name]["origin" if source == "origin" else "peers"] += 1
            elif piece:
                sources[name]["rejected"] += 1
        await server.serve_forever()

    for name in disks:
        world.host(name).launch(peer, name)
    while len({digest for name in sources for digest in disks[name]}) < len(pieces):  # noqa: ASYNC110  virtual time
        await asyncio.sleep(0.0001)
    world.host("origin").power_cut()
    yield "Three peers download a file. A fourth is a liar, and answers every request with garbage."
    yield f"The origin fails when the peers have {[len(disks[name]) for name in sources]} of {len(pieces)} pieces."
    await asyncio.sleep(10)
    rows = [(name, count["origin"], count["peers"], count["rejected"]) for name, count in sources.items()]
    yield table("peer|from the origin|from peers|wrong hash", rows)
    yield f"{sum(disks[name] == pieces for name in sources)} of 3 peers have the whole file."


@simulated
async def microservices(world: World) -> AsyncIterator[str]:
    """Build a page in a gateway from three services with a database each; one service loses power."""

    class Section:
        def __init__(self, url: str) -> None:
            self._url = url

        async def load(self, user: str) -> str:
            async with connect(self._url) as own:
                return (await own.get(user) or b"").decode()

    class Gateway:
        async def page(self, user: str) -> list[str]:
            optional = Policy(timeout=0.2, fallback="(unavailable)")
            async with connect(registry) as db:
                sections = [db.service(name).client(Section) for name in contents]
                return await asyncio.gather(*(optional.call(section.load, user) for section in sections))

    [registry], contents = await start_store(world), {"users": "Ann", "orders": "2 teas", "payments": "paid"}
    for name, content in contents.items():
        database = await world.quorate(1, name=f"{name}-db").ready()
        async with connect(database.url) as db:
            await db.put("ann", content)
        await start_service(world.host(name), registry, name, Section(database.url))
    await start_service(world.host("gateway"), registry, "gateway", Gateway())
    victim = world.host(world.choices.random("victim").choice(list(contents)))
    async with connect(registry) as db:
        gateway = db.service("gateway").client(Gateway)
        rows = [("all are up", *await gateway.page("ann"))]
        victim.power_cut()
        rows.append((f"{victim.name} is down", *await gateway.page("ann")))
        victim.restart()
        await asyncio.sleep(1)
        rows.append(("it is back", *await gateway.page("ann")))
    yield table("|".join(["one call to the gateway", *contents]), rows)


@simulated
async def event_driven(world: World) -> AsyncIterator[str]:
    """Publish orders from three shops to four services, one of which crashes."""
    [url], names = await start_store(world), ("inventory", "payment", "shipping", "mail")

    async def service(name: str) -> None:
        async with connect(url) as db:

            @db.stream("orders", partitions=1).consumer(name, lease=1)
            async def handle(event: Event[int]) -> None:
                await asyncio.sleep(0.01)
                event.tx.execute("APPEND", name, f"#{event.payload} ")

            await asyncio.Event().wait()

    async def shop(order: int) -> None:
        async with connect(url) as db:
            await db.stream("orders", partitions=1).append(order)

    for name in names:
        world.host(name).launch(service, name)
    await asyncio.sleep(0.5)
    yield f"Three shops publish 'order created', and {_crash_soon(world, list(map(world.host, names)))} crashes."
    for order in (123, 124, 125):
        await world.result(world.host(f"shop-{order}").launch(shop, order))
    async with connect(url) as db:
        columns = []
        for pause in (0.2, 3):
            await asyncio.sleep(pause)
            columns.append([(await db.get(name) or b"-").decode() for name in names])
    yield table("service|handled at once|3 s later", zip(names, *columns, strict=True))


@simulated
async def edge(world: World) -> AsyncIterator[str]:
    """Sell tickets in a harbour and on a ship, which is offline and crashes."""
    urls = await start_store(world, 2, tickets={"replication": {"by": "multi-leader"}, "conflicts": "siblings"})
    async with connect(urls[0]) as harbour, connect(urls[1]) as ship:
        ashore, aboard = harbour.keyspace("tickets"), ship.keyspace("tickets")
        world.partitions.cut_both(world.host("store-1"), world.host("store-2"))
        rows = [("the ship is offline", await ashore.increment("sold", 5), await aboard.increment("sold", 3))]
    world.host("store-2").power_cut()
    world.host("store-2").restart()
    for phase in ("after a power cut aboard", "connected again"):
        await asyncio.sleep(5)
        async with connect(urls[0]) as harbour, connect(urls[1]) as ship:
            here, there = [int(await db.keyspace("tickets").get("sold") or 0) for db in (harbour, ship)]
        rows.append((phase, here, there))
        world.partitions.heal()
    yield table("tickets sold|harbour|ship", rows)


@simulated
async def cells(world: World) -> AsyncIterator[str]:
    """Route customers to three independent stores, one of which loses power."""

    async def visit(tx: CustomerTransaction) -> str:
        tx.put("visits", count := int(await tx.get("visits") or 0) + 1)
        return f"visit {count}"

    async def visit_all() -> list[str]:
        return [await outcome(router.run(customer, visit)) for customer in customers]

    customers = ("ann", "bob", "kim", "lee", "sam", "zoe")
    stores = {name: await world.quorate(1, name=name).ready() for name in ("a-i", "j-r", "s-z")}
    placement = RangePlacement(stores, ranges=[(b"", ("a-i",)), (b"j", ("j-r",)), (b"s", ("s-z",))])
    async with connect(*await start_store(world)) as directory, contextlib.AsyncExitStack() as stack:
        clients = {name: await stack.enter_async_context(connect(one.url, timeout=1)) for name, one in stores.items()}
        router = directory.cells(clients, placement=placement)
        columns = [[await router.locate(customer) for customer in customers], await visit_all()]
        victim = world.choices.random("victim").choice(list(stores))
        stores[victim].hosts[0].power_cut()
        columns.append(await visit_all())
        stores[victim].hosts[0].restart()
        await stores[victim].ready()
        columns.append(await visit_all())
    yield table(f"customer|cell|all are up|{victim} is down|it is back", zip(customers, *columns, strict=True))
