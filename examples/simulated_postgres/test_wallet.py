"""A wallet on a real PostgreSQL server: `pytest examples/simulated_postgres`. Set WITH_BUG=1 to see both bugs."""

import functools
import os

import asyncpg
import wallet

from quorate.kernel import milliseconds
from quorate.sim import Mix, World, simulate

IS_CAREFUL = not os.environ.get("WITH_BUG")
# Crashes, power cuts and partitions; close together, because a payment takes only a few milliseconds.
FAULTS = Mix(pause=0, clog=0, skew=0, stall=0, gap_min=milliseconds(1), gap_max=milliseconds(10))


@simulate(seeds=20)
async def test_no_deposit_is_lost(world: World) -> None:
    """Two hosts deposit at the same time."""
    url = (await world.postgres(schema=wallet.SCHEMA).ready()).url
    deposit = functools.partial(wallet.deposit, url, 10, is_careful=IS_CAREFUL)
    for task in [world.host(name).launch(deposit) for name in ("web-1", "web-2")]:
        await world.result(task)
    db = await asyncpg.connect(url)
    assert await db.fetchval("SELECT balance FROM accounts") == 120
    await db.close()


@simulate(seeds=100, faults=FAULTS, hosts=["postgres"], span=milliseconds(50))
async def test_a_payment_counts_once(world: World) -> None:
    """The server crashes or is cut off while a shop pays."""
    url = world.postgres(schema=wallet.SCHEMA).url

    async def shop() -> list[int]:
        return [await wallet.pay(url, payment, 10, is_careful=IS_CAREFUL) for payment in ("tea", "milk", "sugar")]

    assert await world.result(world.host("shop").launch(shop)) == [90, 80, 70]
