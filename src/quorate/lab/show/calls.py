"""Calls between services, and the patterns that protect them."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Sequence

from quorate.api import connect
from quorate.kernel import spacetime
from quorate.lab.show.stage import elapsed_ms, outcome, simulated, start_service, start_store, table
from quorate.resilience import Breaker, Concurrency, Event, Policy
from quorate.services import Actor, Job
from quorate.sim import World


async def _call(_order: int = 0, *, is_up: bool = False) -> str:
    if not is_up:
        raise ConnectionRefusedError
    return "ok"


@simulated
async def retries(_world: World) -> AsyncIterator[str]:
    """Fail five clients at the same moment."""
    rows: list[Sequence[object]] = []
    for client in range(1, 6):
        events: list[Event] = []
        await outcome(Policy(attempts=4, wait_min=0.5, on_event=events.append).call(_call))
        rows.append((client, 0, *(f"{event.pause:.2f}" for event in events if event.kind == "retry")))
    yield "Seconds that each client waits before each of four attempts:"
    yield table("client|at once|up to 1|up to 2|up to 4", rows)


@simulated
async def breaker(_world: World) -> AsyncIterator[str]:
    """Call a service once per second while it fails and recovers."""
    policy, rows, state = Policy(breaker=Breaker(calls_min=3, pause=2.5, trials=2)), [], "closed"
    for second in range(11):
        is_up, before = not 1 <= second <= 6, Counter(policy.counts)
        result = await outcome(policy.call(_call, is_up=is_up))
        events = Counter(policy.counts) - before
        # An open breaker that admits a call is half open.
        states = ["half-open" if state == "open" and not events["rejected"] else state]
        states += ["open"] * events["opened"] + ["closed"] * events["closed"]
        state = states[-1]
        rows.append((second, "up" if is_up else "down", result, " → ".join(states)))
        await asyncio.sleep(1)
    yield table("second|service|caller gets|breaker", rows)


@simulated
async def bulkhead(_world: World) -> AsyncIterator[str]:
    """Send ten calls to a service that hangs, then one to a healthy service."""
    shared, rows = Concurrency(10), []
    for name, limits in (("one of 10", (shared, shared)), ("two of 5", (Concurrency(5), Concurrency(5)))):
        a, b = (Policy(limit=limit) for limit in limits)
        hanging = [outcome(a.call(asyncio.sleep, 60)) for _ in range(10)]
        *results, healthy = await asyncio.gather(*hanging, outcome(b.call(_call, is_up=True)))
        rows.append((name, ", ".join(f"{count} {error}" for error, count in Counter(results).items()), healthy))
    yield table("pools|10 calls to A, which hangs|a call to B", rows)


@simulated
async def idempotency(world: World) -> AsyncIterator[str]:
    """Repeat a payment."""
    async with connect(*await start_store(world)) as db:

        @db.once(key="charge:{key}")
        async def charge(amount: int, key: str) -> str:
            db.once_transaction().execute("INCRBY", "charged", amount)
            return f"receipt {key}"

        for key in ("abc123", "abc123", "def456"):
            receipt = await charge(100, key)
            yield f"amount=100&idempotency_key={key} → {receipt}, total {int(await db.get('charged') or 0)}"


@simulated
async def fallback(world: World) -> AsyncIterator[str]:
    """Queue a call that fails, and start its consumer later."""
    async with connect(*await start_store(world)) as db:
        later = db.queue("orders")
        answer = await Policy(defer=later.put, fallback="accepted").call(_call, 123)
        yield "1. The shop calls the warehouse, which is down."
        yield f"2. Orders in the queue: {(await later.counts()).ready}."
        yield f"3. The customer gets {answer!r}, and the shop continues."
        await asyncio.sleep(5)

        @later.worker()
        async def ship(job: Job[int]) -> None:
            job.tx.put("shipped", job.payload)

        yield f"4. The warehouse returns and ships order {int((await anext(db.follow('shipped'))).value or 0)}."


@simulated
async def rpc(world: World) -> AsyncIterator[str]:
    """Call a method on another host, and draw the packets."""

    class Calculator:
        async def calculate(self, a: int, b: int) -> int:
            world.trace("server", f"the stub has decoded the arguments; the method adds {a} and {b}")
            return a + b

    [url] = await start_store(world)
    await start_service(world.host("server"), url, "math", Calculator())
    async with connect(url) as db:
        stub = db.service("math").client(Calculator)
        await stub.calculate(0, 0)
        observer = world.observe()
        world.trace("lab", "calculate(5, 10): the stub encodes the call")
        world.trace("lab", f"the stub decodes the result: {await stub.calculate(5, 10)}")
        yield observer.diagram()


@simulated
async def balancer(world: World) -> AsyncIterator[str]:
    """Spread calls over four servers, then crash one and slow down another."""

    class Server:
        def __init__(self, name: str) -> None:
            self._name = name

        async def name(self) -> str:
            await asyncio.sleep(delays[self._name])
            return self._name

    async def send() -> list[str]:
        return [await outcome(stub.name()) for _ in range(10)]

    [url], delays, rows = await start_store(world), dict.fromkeys("1234", 0.01), []
    for name in delays:
        await start_service(world.host(f"web-{name}"), url, "web", Server(name))
    async with connect(url) as db:
        stub = db.service("web").client(Server, idempotent=["name"])
        for phase in ("all healthy", "2 crashed, 3 slow"):
            counts = Counter(name for names in await asyncio.gather(*(send() for _ in range(8))) for name in names)
            rows.append((phase, *[counts.pop(name, 0) for name in delays], counts.total()))
            world.host("web-2").crash()
            delays["3"] = 0.5
    yield table("80 calls, by server|1|2|3|4|errors", rows)


@simulated
async def registry(world: World) -> AsyncIterator[str]:
    """Look up a service after one of its instances has lost power."""

    async def serve(address: str) -> None:
        async with connect(url) as own, own.serve("web", host=address, port=80, check=None, lease=3):
            await asyncio.Event().wait()

    [url], rows = await start_store(world), []
    for host in map(world.host, ("web-1", "web-2")):
        host.launch(serve, host.ip)
    await asyncio.sleep(0.5)
    world.host("web-2").power_cut()
    async with connect(url) as db:
        for second in (0, 2, 4):
            found = await db.service("web").load()
            rows.append((f"{second} s", len(found), " ".join(str(instance.address) for instance in found)))
            await asyncio.sleep(2)
    yield "Two instances register with a lease of 3 s. One loses power."
    yield table("after|listed|addresses", rows)


@simulated
async def cache(world: World) -> AsyncIterator[str]:
    """Read a slow database through the cache."""
    load_count, rows = 0, []
    async with connect(*await start_store(world)) as db:

        @db.cached("page:{name}", ttl="5m")
        async def page(name: str) -> str:
            nonlocal load_count
            load_count += 1
            return await asyncio.sleep(0.2, name)

        for phase in ("cold", "warm", "invalidated"):
            if phase == "invalidated":
                await page.invalidate("home")
            load_count = 0
            span_ms = await elapsed_ms(world, asyncio.gather(*(page("home") for _ in range(50))))
            rows.append((phase, load_count, f"{span_ms} ms"))
    yield table("50 readers at once|database queries|time", rows)


@simulated
async def lease(world: World) -> AsyncIterator[str]:
    """Cut the power of a lock's holder."""
    [url], rows = await start_store(world), []

    async def hold(name: str) -> None:
        async with connect(url) as db, db.lock("report", lease=3) as held:
            text = f"has the lock for 3 s at a time, with token {held.fencing_token}"
            rows.append(spacetime.Row(name, text, "store", when=f"{world.now / 1e9:.0f} s"))
            await asyncio.Event().wait()

    for name in ("ann", "bob"):
        world.host(name).launch(hold, name)
        await asyncio.sleep(2.1)
    world.host("ann").power_cut()
    rows.append(spacetime.Row("ann", "loses power while bob waits", kind="fault", when=f"{world.now / 1e9:.0f} s"))
    await asyncio.sleep(5)
    yield spacetime.to_text(rows, ["ann", "store", "bob"])


@simulated
async def actors(world: World) -> AsyncIterator[str]:
    """Send two messages to each of three actors at the same time."""
    rows = []

    class Tally(Actor):
        count: int = 0

        async def add(self, name: str) -> None:
            rows.append(spacetime.Row(name, f"{name} reads {self.count}", "A"))
            self.count = await asyncio.sleep(0.1, self.count + 1)
            rows.append(spacetime.Row(name, f"{name} writes {self.count}"))

    async with connect(*await start_store(world)) as db, db.host_actors(Tally, drain=0):
        await asyncio.gather(*(db.actor(Tally, name).add(name) for name in "BBCCDD"))
    yield spacetime.to_text(rows)
