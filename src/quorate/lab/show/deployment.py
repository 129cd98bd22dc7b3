"""Running services: the trace of a write, and releases of a new version."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterator

from quorate.api import connect
from quorate.base.env import Span, Tracer
from quorate.client import Connection
from quorate.lab.show.stage import outcome, set_round_trip, simulated, start_store, table
from quorate.races.cluster import SimCluster
from quorate.sim import World, make_env

_BAR_WIDTH = 36


@simulated
async def trace(world: World) -> AsyncIterator[str]:
    """Send one write to a follower, and collect the spans of all nodes."""
    spans: list[Span] = []
    set_round_trip(world, 2)
    cluster, env = SimCluster(world, node_count=3), make_env(world.lab)
    cluster.make_tracer = lambda node: Tracer(node, spans.append)
    cluster.start()
    await asyncio.sleep(2)
    connection = await Connection.open(env.streams, cluster.address_of((cluster.leader() or 0) % 3))
    root = Tracer(env, spans.append).begin_trace("checkout")
    connection.send([b"QUORATE.TRACE", *root.context.to_headers()])
    await connection.request([b"SET", b"cart", b"tea"])
    root.end()
    await asyncio.sleep(0.2)
    unit_ns = root.duration_ns / _BAR_WIDTH

    def rows(span: Span, depth: int) -> Iterator[tuple[str, ...]]:
        start = round((span.start_ns - root.start_ns) / unit_ns)
        bar = " " * start + "█" * max(1, round(span.duration_ns / unit_ns)) if start < _BAR_WIDTH else "after the reply"
        yield "  " * depth + span.name, f"node {span.node}" if depth else "client", f"{span.duration_ns / 1e6:.1f}", bar
        for child in spans:
            if child.parent_id == span.context.span_id:
                yield from rows(child, depth + 1)

    yield f"traceparent: {root.context.to_headers()[0].decode()}"
    yield table("span|where|ms|time", rows(root, 0))


class _Shop:
    def __init__(self, *, has_bug: bool) -> None:
        self._fails = itertools.cycle([has_bug, False])

    async def buy(self) -> None:
        if next(self._fails):
            raise KeyError("price")


async def _release(world: World, old: str, new: str, steps: list[int], *, has_bug: bool) -> AsyncIterator[str]:
    [url] = await start_store(world)
    async with connect(url) as db, db.expose("shop", _Shop(has_bug=False), meta={"version": old}, drain=0):
        release, shop, results = db.release("shop"), db.service("shop").client(_Shop), []

        async def customers() -> None:
            while True:
                results.append(await outcome(shop.buy()))
                await asyncio.sleep(0.04)

        await release.start(old=old, new=new, steps=steps, every=1, calls=10)
        async with db.expose("shop", _Shop(has_bug=has_bug), meta={"version": new}, drain=0):
            buying, began = db.spawn(customers(), "customers"), world.now
            async for state in release.steps():
                yield f"{(world.now - began) / 1e9:2.0f} s  {state}"
            buying.cancel()
        yield f"Customers saw {len(results) - results.count('None')} errors in {len(results)} calls."


@simulated
def canary(world: World) -> AsyncIterator[str]:
    """Release a version in which every second call fails."""
    return _release(world, "7", "8", [10, 50, 100], has_bug=True)


@simulated
def blue_green(world: World) -> AsyncIterator[str]:
    """Start a second set of instances, and switch all calls at once."""
    return _release(world, "blue", "green", [100], has_bug=False)
