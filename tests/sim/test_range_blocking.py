"""Clients wait for keys in ranges as for other keys."""

import asyncio

import pytest

from quorate.kernel.errors import WrongType
from tests.searches import search
from tests.sim.test_range_watches import leader_of
from tests.sim.test_ranges import simulated

pytestmark = pytest.mark.slow


@simulated()
async def test_each_blocking_command_wakes_at_once_on_another_node(bed):
    wait, ask = await bed.redis(1), await bed.redis(2)
    await ask("XGROUP CREATE s:g g $ MKSTREAM")
    for waiting, waking, expected in (
        ("BRPOP s:a s:c 0", "LPUSH s:c x", [b"s:c", b"x"]),
        ("BLMOVE s:a s:c LEFT LEFT 0", "LPUSH s:a y", b"y"),
        ("BZPOPMIN s:z 0", "ZADD s:z 1 m", [b"s:z", b"m", 1.0]),
        ("XREAD BLOCK 0 STREAMS s:x $", "XADD s:x 1 f v", {b"s:x": [[b"1-0", [b"f", b"v"]]]}),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s:g >", "XADD s:g 1 f v", {b"s:g": [[b"1-0", [b"f", b"v"]]]}),
    ):
        reply = asyncio.ensure_future(wait(waiting))
        await asyncio.sleep(1.5)
        assert not reply.done()
        await ask(waking)
        assert await asyncio.wait_for(reply, 0.09) == expected
    assert await wait("BLPOP s:none 0.5") is None
    reply = asyncio.ensure_future(wait("BRPOPLPUSH s:none s:x 0"))
    await asyncio.sleep(0.1)
    await ask("LPUSH s:none x")
    with pytest.raises(WrongType):
        await reply
    await asyncio.sleep(4)
    assert not any(replica.feed.waiting for part in bed.parts() for replica in part.replicas.values())


@simulated()
async def test_a_push_is_not_missed_while_the_subscription_starts(bed):
    wait, ask = await bed.redis(1), await bed.redis(2)
    for number in range(30):
        reply = asyncio.ensure_future(wait(f"BLPOP s:{number} 0"))
        await asyncio.sleep(number * 0.0002)
        await ask(f"LPUSH s:{number} x")
        assert (await asyncio.wait_for(reply, 1))[1] == b"x"


@pytest.mark.parametrize("seed", search(range(1, 9), quick_count=1))
@simulated()
async def test_each_element_is_taken_once_although_the_leader_of_its_range_fails(bed, seed):
    victim, taken = leader_of(bed, b"a")[0], []
    places = [place for place in range(3) if place != victim - 1]

    async def take(ask):
        while True:
            taken.append(int((await ask("BLPOP s:a s:c 0"))[1]))

    takers = [asyncio.ensure_future(take(await bed.redis(place))) for place in places * 3]
    push = await bed.redis(places[0])
    for first in (0, 20):
        for number in range(first, first + 20, 2):
            await push(f"RPUSH s:{'ac'[(number + seed) % 3 % 2]} {number} {number + 1}")
        await asyncio.sleep(1)
        assert sorted(taken) == list(range(first + 20))
        if not first:
            bed.cluster.host_of(victim).power_cut()
            await asyncio.sleep(3)
    assert all(taker.cancel() for taker in takers)
