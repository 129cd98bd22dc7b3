"""Canary and blue-green releases, while controllers and nodes fail."""

import asyncio
import contextlib
import random
from collections import Counter

import msgspec
import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Conflict, QuorateError, UsageError
from quorate.node.doors.dns.zone import SRV, Zone
from quorate.node.doors.http.discovery import _assignment
from quorate.races.cluster import Fleet
from quorate.services import Instance, ReleaseState
from quorate.services.registry.gateways import GatewayMeter, Roster
from quorate.services.registry.release import judge
from quorate.services.registry.traffic import Tally, divide, release_keys
from quorate.sim import World

pytestmark = pytest.mark.slow
PLAN = {"old": "7", "new": "8", "steps": (25, 100), "every": 1, "calls": 10, "patience": 60}
STATE = ReleaseState(
    id=1, old="7", new="8", steps=(5, 100), every_s=10, timeout_s=60, calls=100, tolerance=0.01, instances=1
)


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world, group_count=2)


async def register(db, *versions):
    for port, version in enumerate(versions, 1):
        instance = Instance(host="10.0.0.1", port=port, zone=version, meta={"version": version})
        await db.put(f"quorate:service:{{shop}}:i{port}", msgspec.json.encode(instance))


@pytest.mark.parametrize(
    ("percent", "old", "new", "healthy_count", "elapsed_s", "expected"),
    [
        (0, (100, 0), (0, 0), 1, 10, "running 5"),
        (0, (100, 0), (0, 0), 0, 10, "running 0"),
        (5, (900, 0), (100, 0), 1, 9, "running 5"),
        (5, (900, 0), (99, 0), 1, 59, "running 5"),
        (5, (99, 0), (900, 0), 1, 59, "running 5"),
        (5, (0, 0), (0, 0), 1, 60, "rolled back 0"),  # no traffic is not success
        (5, (9_000, 0), (100, 9), 1, 1, "rolled back 0"),  # together they would look fine
        (5, (9_000, 0), (2, 1), 1, 10, "running 5"),
        (5, (900, 180), (200, 41), 1, 10, "running 100"),  # both suffer alike
        (5, (900, 180), (200, 48), 1, 10, "running 5"),  # perhaps chance
        (5, (900, 900), (200, 200), 1, 10, "running 5"),
        (100, (0, 0), (200, 20), 1, 10, "done 100"),
        (100, (0, 0), (200, 90), 1, 1, "rolled back 0"),
    ],
)
def test_verdicts(percent, old, new, healthy_count, elapsed_s, expected):
    state = replace(STATE, percent=percent, baseline=Tally(200, 20))
    state = judge(state, Tally(*old), Tally(*new), healthy_count=healthy_count, elapsed_s=elapsed_s)
    assert f"{state.status} {state.percent}" == expected


def test_a_version_without_a_share_is_the_last_resort():
    for percent, present, expected in [
        (0, "789", "7"),
        (100, "789", "8"),
        (5, "79", "7"),
        (0, "89", "8"),
        (5, "9", "9"),
    ]:
        instances = [Instance(host="::1", port=1, meta={"version": version}) for version in present]
        assert [one.version for one in divide(instances, replace(STATE, percent=percent))] == [expected]


def test_all_callers_honour_the_shares(fleet):
    @fleet.run
    async def _(db):
        await register(db, "7", "8", "8", "9")
        service, moved = db.service("shop", zone="8"), set()
        for percent in (5, 25):
            await db.put(release_keys("shop")[0], msgspec.json.encode(replace(STATE, percent=percent)))
            await asyncio.sleep(0.5)
            weights = [10_000 - 100 * percent, 50 * percent, 50 * percent]
            records = Zone(service._catalog, "::1").find(b"\4shop\7service\7quorate\0", SRV).answers
            assert [int.from_bytes(record[14:16]) for record in records] == weights
            zones = _assignment("shop", service.instances)["endpoints"]
            assert [one["load_balancing_weight"] for zone in zones for one in zone["lb_endpoints"]] == weights
            choose, before = service._balancer._choose, moved
            drawn = [choose([], None) for _ in range(500)]
            moved = {key for key in range(500) if choose([], str(key)).instance.version == "8"}
            canaries = [one for one in drawn if one.instance.version == "8"]
            assert [len(canaries), len(moved)] == pytest.approx([5 * percent] * 2, abs=22)
            assert before < moved
            assert {choose([one], None).instance.version for one in canaries} == {"7"}
        await db.release("shop").clear()
        await asyncio.sleep(0.5)
        assert len(service.instances) == 4


class Shop:
    """With the bug "new format", it writes carts that other versions cannot read."""

    def __init__(self, version, bug, carts):
        self._version, self._bug, self._carts = version, bug, carts

    async def buy(self) -> str:
        if self._bug == "raises" or (self._carts and self._bug != "new format"):
            raise KeyError("price")
        if self._bug == "new format":
            self._carts.append(1)
        await asyncio.sleep(9 * (self._bug == "hangs"))
        return self._version


@pytest.mark.parametrize(
    ("bug", "seed"),
    [("", 1), ("raises", 1), ("hangs", 1)]
    + [pytest.param(bug, seed, marks=pytest.mark.long) for bug in ("", "raises", "new format") for seed in (2, 3)],
)
def test_controllers_that_fail_and_restart_reach_one_verdict(fleet, bug, seed):
    plan, carts, percents = PLAN | {"patience": 15}, [], []

    async def control(db):
        await db.release("shop").start(**plan)
        await db.release("shop").run()

    @fleet.run
    async def _(db):
        shop, options = db.service("shop").client(Shop, timeout=0.1), {"drain": 0, "sigterm": False}

        async def buy():
            while await asyncio.sleep(0.05, True):
                with contextlib.suppress(QuorateError):
                    await shop.buy()

        async def follow():
            async for item in db.follow(release_keys("shop")[0]):
                percents.append(msgspec.json.decode(item.value)["percent"])  # noqa: PERF401

        async with db.expose("shop", Shop("7", "", carts), meta={"version": "7"}, **options):
            await db.release("shop").start(**plan)
            async with db.expose("shop", Shop("8", bug, carts), meta={"version": "8"}, **options):
                db.spawn(buy(), ""), db.spawn(follow(), ""), fleet.start(control, 2)
                await fleet.disturb(random.Random(seed), 2, length_s=2)
                while (state := await db.release("shop").state()).status == "running":
                    await asyncio.sleep(1)
                await fleet.strike("crash", fleet.hosts[0], length_s=1)
                await asyncio.sleep(1)
                assert percents == ([0, 25, 0] if bug else [0, 25, 100, 100]), state
                assert ("too many errors" in state.reason) == (bug in ("raises", "hangs"))
                assert [one.version for one in db.service("shop").instances] == ["7" if bug else "8"]


def test_stale_counts_and_stale_verdicts_change_nothing(fleet):
    @fleet.run
    async def _(db):
        await register(db, "7", "8")
        release, slow, meter = db.release("shop"), db.release("shop"), db.service("shop")._balancer._meter
        first = await release.start(**PLAN)
        await meter._add(first, Counter(old_calls=50))
        second = await release._check(first, 1)
        await meter._add(first, Counter(old_calls=50, new_calls=50))
        assert (second.percent, await release.counts()) == (25, ((0, 0), (0, 0)))
        assert await slow._check(first, 999) == second

        async def rolled_back_meanwhile():
            await release.rollback()
            return Tally(50), Tally(50)

        slow.counts = rolled_back_meanwhile
        with pytest.raises(Conflict):
            await slow._check(second, 1)
        assert await release.state() == await release.rollback() == await release.start(**PLAN)
        with pytest.raises(Conflict, match="gets calls now"):
            await release.start(old="8", new="9")
        assert (await release.start(**PLAN, retry=True)).status == "running"
        with pytest.raises(Conflict, match="is running"):
            await release.start(old="7", new="9")
        for wrong in ({"steps": [5]}, {"steps": [9, 5, 100]}, {"new": "7"}, {"calls": 0}, {"tolerance": float("nan")}):
            with pytest.raises(UsageError):
                await release.start(**PLAN | wrong)


def test_every_step_needs_its_own_time_and_a_healthy_instance(fleet):
    @fleet.run
    async def _(db):
        await register(db, "7")
        sick = Instance(host="::1", port=1, health="degraded", meta={"version": "8"})
        await db.put("quorate:service:{shop}:i2", msgspec.json.encode(sick))
        release, service, percents = db.release("shop"), db.service("shop"), Counter()
        await release.start(**PLAN | {"every": 5})
        running = db.spawn(release.run(), "")
        while not running.done():
            service.record("7", calls=100, errors=20), service.record("8", calls=100)
            percents[(await release.state()).percent] += 1
            if percents[0] == 9:
                await register(db, "7", "8")
            await asyncio.sleep(1)
        assert percents >= Counter({0: 9, 25: 5, 100: 5})
        assert (running.result().status, running.result().baseline.rate) == ("done", 0.2)


@pytest.mark.parametrize(
    ("event", "outcome"),
    [
        ("errors", "at 25 %, too many errors"),
        ("crash", "at 25 %, the gateway far has stopped reporting"),
        pytest.param("partition", "at 25 %, the gateway far has stopped reporting", marks=pytest.mark.long),
        ("restart", "done"),
        ("leave", "done"),
    ],
)
def test_a_step_needs_the_reports_of_every_gateway(fleet, event, outcome):
    """One gateway sees only successes. What the other one sees, or could have seen, must decide."""
    happened = []

    async def gateway(db, name="far"):
        meter = GatewayMeter(db, "shop", name)
        while await asyncio.sleep(0.25, name == "near" or "leave" not in happened):
            for port in [1, 2] * 5:
                meter.record_at(f"10.0.0.1:{port}", has_failed=(name, port, happened) == ("far", 2, ["errors"]))
        await meter.leave()

    @fleet.run
    async def _(db):
        await register(db, "7", "8")
        (far,), _ = fleet.start(gateway), db.spawn(gateway(db, "near"), "")
        await db.release("shop").start(**PLAN | {"every": 2, "patience": 6})
        async for state in db.release("shop").steps():
            if state.percent == 25:
                happened.append(event)
                if event == "crash":
                    far.crash()
                elif event in ("partition", "restart"):
                    db.spawn(
                        fleet.strike(event.replace("restart", "crash"), far, length_s=6 if event == "restart" else 60),
                        "",
                    )
        assert outcome in str(state)


def test_a_gateway_that_falls_silent_late_in_a_step_is_missed():
    roster = Roster(STATE)
    heard = [roster.silent({b"gateway:a": b"%d" % min(now, 3), b"old_calls": b"1"}, now) for now in range(10)]
    assert heard == [["a"], *[[]] * 8, ["a"]]
