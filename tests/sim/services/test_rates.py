"""Rate limits of a cluster, alone and in a policy."""

import asyncio
import contextlib
import random

import pytest

from quorate.kernel import SECOND, Duration
from quorate.kernel.errors import Refused, UsageError
from quorate.races.cluster import Fleet
from quorate.resilience import Policy, Rejected, deadline
from quorate.services import Client, ClusterRate, Job
from quorate.sim import World

pytestmark = pytest.mark.slow


async def count_grants(limit: ClusterRate, key: str = "", cost: int = 1) -> int:
    return (await asyncio.gather(*(limit.acquire(key, cost=cost) for _ in range(9)), return_exceptions=True)).count(
        None
    )


def test_a_higher_rate_applies_at_once() -> None:
    async def main(db: Client) -> None:
        assert await count_grants(db.rate_limit("plan", 1, per="1h")) == 1
        assert await count_grants(db.rate_limit("plan", 1000, per="1m")) == 9

    with World(1) as world:
        Fleet(world).run(main)


def test_all_clients_together_stay_within_the_limit_through_faults() -> None:
    grants = []

    async def client(db: Client) -> None:
        while True:
            with contextlib.suppress(Rejected):
                asked = world.now
                await db.rate_limit("api", 2, burst=3).acquire()
                grants.append((asked, world.now))
            await asyncio.sleep(0.2)

    with World(1) as world:
        fleet = Fleet(world)
        fleet.start(client, 3)
        fleet.run(lambda _: fleet.disturb(random.Random(1), 4, length_s=3))
    assert len(grants) > 15
    for start, _ in grants:
        for count, end in enumerate((end for asked, end in grants if asked >= start), 1):
            assert count <= 3.01 + 2 * (end - start) / SECOND


def test_costs_waits_clock_jumps_and_outages() -> None:
    async def main(db: Client) -> None:
        await db.put("ready", 1)
        limit, now = db.rate_limit("api", 60, per="1m", burst=4), asyncio.get_running_loop().time
        assert [await count_grants(limit), await count_grants(limit, "ann", 3)] == [4, 1]
        with pytest.raises(Rejected) as refusal:
            await limit.acquire()
        await asyncio.sleep(refusal.value.retry_after)
        assert await count_grants(limit) == 1
        for jump_s in (3600, -3600):
            for node in fleet.cluster.hosts:
                node.jump_wall(Duration(jump_s * SECOND))
            assert await count_grants(limit) == 0
            await asyncio.sleep(2.1)
            assert await count_grants(limit) == 2
        assert await db.execute("KEYS", "quorate:rate:api*ann") == []
        await asyncio.sleep(7)
        assert await count_grants(limit) == 4
        began = now()
        assert (await count_grants(db.rate_limit("slow", 1, wait=2.5)), round(now() - began)) == (3, 2)
        with deadline(0.5):
            assert await count_grants(db.rate_limit("hurried", 1, wait=5)) == 1
        lenient = db.rate_limit("slow", 1, fail_open=True)
        with deadline(1e-6):
            assert await count_grants(lenient) == 0
        with pytest.raises(UsageError):
            await limit.acquire(cost=5)
        with pytest.raises(Refused):
            await db.execute("QUORATE.THROTTLE", "k", 1, 1, -1, 0)
        for node in fleet.cluster.hosts:
            node.crash()
        assert [await count_grants(limit, "bob"), await count_grants(lenient)] == [0, 9]

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)


def test_a_policy_defers_to_a_queue_only_calls_that_did_not_happen() -> None:
    async def main(db: Client) -> None:
        await db.put("ready", 1)
        later, deferred = db.queue("later"), []
        policy = Policy(rate=db.rate_limit("mail", 3, per="1h"), defer=later.put, fallback="queued")

        @policy
        async def send(text: str) -> str:
            if text != "hello":
                raise {"refused": ConnectionRefusedError, "lost": ConnectionResetError}[text]
            return "sent"

        @later.worker()
        async def send_later(job: Job[str]) -> None:
            deferred.append(job.payload)

        with pytest.raises(ConnectionResetError):
            await send("lost")
        assert [await send(text) for text in ("hello", "refused", "hello")] == ["sent", "queued", "queued"]
        await asyncio.sleep(2)
        assert deferred == ["refused", "hello"]
        with pytest.raises(UsageError, match="only async"):
            policy.call_sync(print)

    with World(1) as world:
        Fleet(world).run(main)
