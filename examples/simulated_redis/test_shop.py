"""Three orders during network faults: `pytest examples/simulated_redis`. Set WITH_BUG=1 to see the bug."""

import asyncio
import functools
import os

import shop

from quorate.base.env import Address, Env
from quorate.kernel import milliseconds, seconds
from quorate.node.doors.resp import RespConfig, RespServer
from quorate.node.store import KeyValueStore, LocalBackend, MemoryBase
from quorate.sim import Mix, World, simulate

# Only faults that a retry must tolerate: partitions, slow links and a paused server. No crashes, so no data is lost.
FAULTS = Mix(crash=0, tear=0, skew=0, stall=0, gap_min=milliseconds(1), gap_max=milliseconds(500), span_max=seconds(2))


async def serve_redis(env: Env) -> None:
    """Run this project's store on a Redis port. Any asyncio server works here."""
    backend = LocalBackend(KeyValueStore(MemoryBase()), lambda: env.clock.wall_ns() // 1_000_000)
    await RespServer(env, backend, RespConfig()).start(Address("0.0.0.0", 6379))
    await asyncio.Event().wait()


@simulate(seeds=40, faults=FAULTS, hosts=["redis", "shop"], span=seconds(3))
async def test_the_customer_owes_what_was_ordered(world: World) -> None:
    """Each order counts once, even if it is sent several times."""
    world.host("redis").start(serve_redis)
    is_careful = not os.environ.get("WITH_BUG")
    shopping = world.host("shop").launch(functools.partial(shop.buy, "redis", is_careful=is_careful))
    assert await world.result(shopping) == 30
