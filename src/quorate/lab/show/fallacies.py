"""The eight fallacies and two anti-patterns, measured against the real server in simulation."""

import asyncio
import contextlib
import itertools
import json
import zlib
from collections.abc import AsyncIterator, Iterator

import msgspec

from quorate.api import connect
from quorate.crdt import CausalBroadcast
from quorate.kernel import spacetime
from quorate.kernel.errors import QuorateError
from quorate.lab.show.stage import elapsed_ms, outcome, set_round_trip, simulated, start_service, start_store, table
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.services import Client, Job
from quorate.sim import Observer, World

_KEYS = [b"price:%d" % number for number in range(20)]


def lossy() -> Iterator[str]:
    """Lose, reorder and repeat numbered messages."""
    sender, receiver = (CausalBroadcast(actor=actor, members=[1, 2]) for actor in (1, 2))
    sent = {number: sender.send(b"%d" % number) for number in (1, 2, 3)}
    rows = [spacetime.Row("A", f"sends {number}") for number in sent]
    rows.append(spacetime.Row("B", "1 is lost", "A", 0, kind="lost"))
    for number, how, sent_row in ((3, "arrives", 2), (2, "arrives", 1), (1, "is resent", None), (2, "is resent", None)):
        ready = [int(message.payload) for message in receiver.receive(sent[number])]
        rows.append(spacetime.Row("B", f"{number} {how}; the program gets {ready or 'nothing'}", "A", sent_row))
    yield spacetime.to_text(rows)


async def _read(db: Client, *keys: bytes) -> None:
    await db.executor.read([b"MGET", *keys], "linearizable")


async def _one_by_one(db: Client) -> None:
    for key in _KEYS:
        await _read(db, key)


async def _pipelined(db: Client) -> None:
    await asyncio.gather(*(_read(db, key) for key in _KEYS))


async def _in_one_call(db: Client) -> None:
    await _read(db, *_KEYS)


def _packets(observer: Observer) -> list[bytes]:
    return [sight.content for sight in observer.sights if isinstance(sight.content, bytes)]


@simulated
async def latency(world: World) -> AsyncIterator[str]:
    """Read 20 keys at four distances."""
    rows = []
    async with connect(*await start_store(world)) as db:
        await _one_by_one(db)  # opens the connection
        for place, round_trip_ms in (("building", 1), ("region", 10), ("continent", 50), ("planet", 200)):
            set_round_trip(world, round_trip_ms)
            spans = [f"{await elapsed_ms(world, read(db))} ms" for read in (_one_by_one, _pipelined)]
            rows.append((place, f"{round_trip_ms} ms", *spans))
    yield table("same|round trip|20 reads in turn|all at once", rows)


@simulated
async def chatty(world: World) -> AsyncIterator[str]:
    """Read 20 keys in three ways, and count the traffic."""
    rows, observer = [], world.observe()
    async with connect(*await start_store(world)) as db:
        await _in_one_call(db)  # opens the connection
        set_round_trip(world, 10)
        for name, read in (("20 calls", _one_by_one), ("pipelined", _pipelined), ("1 call", _in_one_call)):
            before = len(_packets(observer))
            span_ms = await elapsed_ms(world, read(db))
            packets = _packets(observer)[before:]
            rows.append((name, f"{span_ms} ms", len(packets), sum(map(len, packets))))
    yield "A page needs 20 prices from a store; a round trip takes 10 ms."
    yield table("interface|time|packets|payload bytes", rows)


@simulated
async def bandwidth(world: World) -> AsyncIterator[str]:
    """Store the same data in three encodings over a slow link."""
    orders = [{"order": number, "item": "tea", "paid": True} for number in range(1000)]
    packed, rows = msgspec.msgpack.encode(orders), []
    encodings = {"JSON": json.dumps(orders).encode(), "MessagePack": packed, "with zlib": zlib.compress(packed)}
    async with connect(*await start_store(world)) as db:
        await db.put("first", "opens the connection")
        set_round_trip(world, 1, bytes_per_second=125_000)
        for name, value in encodings.items():
            rows.append((name, len(value), f"{await elapsed_ms(world, db.put(name, value))} ms"))
    yield table("1,000 orders|bytes|at 1 Mbit/s", rows)


@simulated
async def eavesdropper(world: World) -> AsyncIterator[str]:
    """Read the packets of a connection without TLS."""
    observer = world.observe()
    async with connect(*await start_store(world), user="admin", password=ADMIN_PASSWORD) as db:
        await db.put("card", "4111-1111-1111-1111")
    yield "A client logs in and stores a card number. Without TLS, every router on the way can read:"
    for packet in _packets(observer):
        if b"AUTH" in packet or b"4111" in packet:
            yield "  " + " ".join(word for word in packet.decode().split() if word[0] not in "*$")


@simulated
async def topology(world: World) -> AsyncIterator[str]:
    """Remove the only node that a client was told about."""
    first, *_ = await start_store(world, 3)
    async with connect(first) as db:
        yield f"The client is given only {first}, and counts to {await db.increment('visits')}."
        world.host("store-1").crash()
        yield f"store-1 crashes. A fixed address gives {await outcome(asyncio.open_connection('store-1', 6379))}."
        yield f"The client had asked for the other members, and counts to {await db.increment('visits')}."


@simulated
async def administrators(world: World) -> AsyncIterator[str]:
    """Send one administrative command as two users."""
    [url] = await start_store(world)
    for user, password in (("default", ""), ("admin", ADMIN_PASSWORD)):
        async with connect(url, user=user, password=password) as db:
            yield f"The user {user!r} removes the last node:"
            try:
                yield f"  {await db.executor.admin([b'MEMBERS', b'REMOVE', b'1'])}"
            except QuorateError as cause:
                yield f"  {cause}"


@simulated
async def dialects(world: World) -> AsyncIterator[str]:
    """Ask the same questions in two versions of the Redis protocol."""
    await start_store(world)
    reader, writer = await asyncio.open_connection("store-1", 6379)

    async def ask(command: str) -> str:
        writer.write(f"{command}\r\n".encode())
        await asyncio.sleep(0.1)
        return " ".join((await reader.read(4096)).decode().split())

    with contextlib.closing(writer):
        await ask("HSET cart tea 2\r\nZADD scores 1.5 ann")
        questions = ["GET missing", "HGETALL cart", "ZSCORE scores ann"]
        old = [await ask(question) for question in questions]
        await ask("HELLO 3")
        new = [await ask(question) for question in questions]
    yield table("question|reply in RESP2|reply in RESP3", zip(questions, old, new, strict=True))


@simulated
async def monolith(world: World) -> AsyncIterator[str]:
    """Take the same orders synchronously and through a queue, while three services restart in turn."""

    class Step:
        async def handle(self, order: int) -> int:
            return order

    async def process(order: int) -> str:
        for name in names:
            await db.service(name).client(Step, attempts=1, timeout=0.2).handle(order)
        return "#"

    [url], names = await start_store(world), ("stock", "billing", "mail")
    for name in names:
        await start_service(world.host(name), url, name, Step())
    async with connect(url) as db:
        orders, direct, queued = db.queue("orders", attempts=20, backoff=(0.5, 1)), list[str](), ["."] * 12

        @orders.worker()
        async def work(job: Job[int]) -> None:
            queued[job.payload] = await process(job.payload)

        for order, (name, turn) in enumerate(itertools.product(names, range(4))):
            if turn == 1:
                world.host(name).crash()
            await orders.put(order)
            direct.append("#" if await outcome(process(order)) == "#" else ".")
            if turn == 1:
                world.host(name).restart()
            await asyncio.sleep(0.5)
        await asyncio.sleep(3)
    yield "An order needs three services. Each of them is down for only 1 of 12 orders."
    results = {"the customer waits for all three": direct, "a queue holds the order": queued}
    yield table("design|orders|done", [(name, "".join(signs), signs.count("#")) for name, signs in results.items()])
