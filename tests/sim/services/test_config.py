"""Watched configuration and feature flags."""

import asyncio
from dataclasses import dataclass

import pytest

from quorate.kernel.errors import BadPayload, Conflict, UsageError
from quorate.races.cluster import Fleet
from quorate.services import Client, FlagRule
from quorate.sim import World

pytestmark = pytest.mark.slow
KEY = "quorate:config:{shop}"


@dataclass
class Settings:
    """Two fields that change together."""

    low: int = 0
    high: int = 0


def test_a_process_sees_whole_changes_in_order_and_catches_up_after_faults() -> None:
    seen = []

    async def watch(db: Client) -> None:
        async for settings in await db.config("shop", Settings):
            seen.append(settings)  # noqa: PERF401 - it never ends

    async def main(db: Client) -> None:
        settings = await db.config("shop", Settings)
        for number, fault in enumerate(("partition", "pause", "crash leader"), 1):
            await asyncio.sleep(1)
            await asyncio.gather(fleet.strike(fault, host, length_s=12), settings.change(low=number, high=number))
            await asyncio.sleep(5)
        assert seen == [Settings(number, number) for number in range(4)]

    with World(1) as world:
        fleet = Fleet(world)
        [host] = fleet.start(watch)
        fleet.run(main)


def test_invalid_values_never_replace_valid_ones() -> None:
    async def main(db: Client) -> None:
        await db.put(KEY, '{"newer": 1}')
        settings = await db.config("shop", Settings)
        await asyncio.gather(settings.change(low=1), settings.change(high=2))
        assert settings.now == Settings(1, 2)
        assert b"newer" in await db.get(KEY)
        for fields, error in [({"low": "x"}, BadPayload), ({"lwo": 1}, UsageError), ({"if_version": 0}, Conflict)]:
            with pytest.raises(error):
                await settings.change(**fields)
        await db.put(KEY, '{"low": []}')
        await asyncio.sleep(1)
        assert (settings.now, type(settings.error)) == (Settings(1, 2), BadPayload)
        with pytest.raises(BadPayload):
            await db.config("shop", Settings)
        await db.delete(KEY)
        for action in ("crash", "restart"):
            await asyncio.sleep(1)
            for node in fleet.cluster.hosts:
                getattr(node, action)()
            await asyncio.sleep(5)
            assert (settings.now, settings.error is None) == (Settings(), action == "restart")
        async for _ in settings:
            await settings.close()

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main, timeout_s=60)


def test_rollouts_are_stable_independent_and_targeted() -> None:
    async def main(db: Client) -> None:
        flags = await db.flags()

        async def roll_out(name: str, percent: float) -> set[int]:
            await flags.set(name, 0, FlagRule(1, percent=percent))
            return {user for user in range(2_000) if flags.get(name, 0, user)}

        few, half, other = await roll_out("a", 10), await roll_out("a", 50), await roll_out("b", 50)
        assert few < half
        assert [len(few), len(half), len(half & other)] == pytest.approx([200, 1_000, 500], rel=0.15)
        assert sorted(few)[:4] == [3, 10, 15, 29], "another hash would move users in the middle of a rollout"
        rules = FlagRule(1, {"plan": ["pro"], "land": ["de"]}), FlagRule(2, {"subject": [7]}), FlagRule(3, {}, 99.99)
        await flags.set("c", 0, *rules)
        assert flags.get("c", 9, 7, plan="pro", land="de") == 1
        assert [flags.get("c", 9, subject, plan="pro") for subject in (7, 8, None)] == [2, 3, 0]
        await flags.delete("a")
        assert [flags.get("a", 9), flags.get("c", "text")] == [9, "text"]
        for rule, error in [(FlagRule("x"), UsageError), (FlagRule(1, percent=101), BadPayload)]:
            with pytest.raises(error):
                await flags.set("c", 0, rule)

    with World(1) as world:
        Fleet(world).run(main)
