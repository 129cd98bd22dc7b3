"""Idempotent functions while their processes crash, pause and lose the cluster."""

import asyncio
import contextlib
import random
from collections import Counter, defaultdict
from typing import Any

import pytest

from quorate.kernel.errors import BadPayload, OperationError, Refused, UsageError
from quorate.races.cluster import Fleet
from quorate.services import Client, InDoubt
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mode", [None, "repeat", "resolve"])
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 8))])
def test_effects_happen_once_and_all_callers_get_one_result(mode: Any, seed: int) -> None:
    charges, results, rng = Counter(), defaultdict(set), random.Random(seed)

    async def shop(db: Client) -> None:
        async def book(order: int) -> float:
            db.once_transaction().execute("INCR", f"booked:{{{order}}}")
            return rng.random()

        @db.once("charge:{{{order}}}", resolve=book if mode == "resolve" else mode, lease=1)
        async def charge(order: int) -> float:
            charges[order] += 1
            await asyncio.sleep(1.5)
            return await book(order)

        while (order := len(results)) < 8:
            with contextlib.suppress(OperationError):
                try:
                    result = await charge(order)
                    results[order].add(result)
                except InDoubt:
                    if mode is None:
                        results[order] |= set()

    async def main(db: Client) -> None:
        await fleet.disturb(rng, 4, length_s=3)
        await asyncio.sleep(12)
        assert len(results) == 8
        for order, seen in results.items():
            assert len(seen) <= 1
            assert len(seen) <= int(await db.get(f"booked:{{{order}}}") or 0) <= 1
            assert mode == "repeat" or charges[order] <= 1

    with World(seed) as world:
        fleet = Fleet(world, group_count=2)
        fleet.start(shop, 2)
        fleet.run(main)


@pytest.mark.parametrize("fault", ["crash", "pause", "unnoticed"])
def test_an_interrupted_call_is_in_doubt_until_it_is_resolved(fault: str) -> None:
    async def first(db: Client) -> None:
        @db.once("k", lease=60 if fault == "unnoticed" else 1)
        async def charge() -> str:
            db.once_transaction().put("booked", 1)
            await asyncio.sleep(6)
            return "first"

        with contextlib.suppress(OperationError):
            await charge()

    async def ask_bank() -> str:
        return "resolved"

    async def main(db: Client) -> None:
        await asyncio.sleep(4)
        if fault == "unnoticed":
            [[holder, _, _]] = await db.execute("QUORATE.HOLDERS", "quorate:once:k")
            await db.execute("QUORATE.RELEASE", "quorate:once:k", holder)
        else:
            getattr(host, fault)()
        with pytest.raises(InDoubt):
            await db.once("k")(ask_bank)()
        assert await db.once("k", resolve=ask_bank)(never)() == "resolved"
        if fault == "pause":
            host.resume()
        await asyncio.sleep(6)
        assert (await db.once("k")(never)(), await db.get("booked")) == ("resolved", None)

    with World(1) as world:
        fleet = Fleet(world)
        [host] = fleet.start(first)
        fleet.run(main)


async def never() -> str:
    raise AssertionError("the function must not run")


def test_errors_conflicts_and_retention() -> None:
    async def main(db: Client) -> None:
        async def act(key: object, outcome: Any) -> int:
            if isinstance(outcome, Exception):
                raise outcome
            return outcome

        async def add(key: int) -> None:
            tx = db.once_transaction()
            total = int(await tx.get("total") or 0)
            await asyncio.sleep(0.1)
            tx.put("total", total + 1)

        call = db.once("{key}", keep=5, no_effect=KeyError, ignore=["outcome"])(act)
        resolving = db.once("{key}", no_effect=KeyError, resolve=act, ignore=["outcome"])(act)
        for function, key, outcome, error in [
            (call, "declined", KeyError(), KeyError),
            (call, "bug", OSError(), OSError),
            (resolving, "bug", KeyError(), KeyError),
            (call, "bug", 1, InDoubt),
            (call, "step", Refused(), InDoubt),
            (call, "type", "text", InDoubt),
            (call, "k" * 301, 1, UsageError),
            (call, object(), 1, UsageError),
        ]:
            with pytest.raises(error):
                await function(key, outcome)
        assert [await call("declined", 1), await call(outcome=2, key="declined")] == [1, 1]
        with pytest.raises(BadPayload):
            await db.once("declined")(never)()
        await asyncio.sleep(6)
        assert await call("declined", 3) == 3
        await asyncio.gather(*map(db.once("a{key}", resolve="repeat")(add), [1, 2, 3, 1]))
        assert await db.get("total") == b"3"
        outcomes = await asyncio.gather(*map(db.once("b{key}")(add), [1, 2]), return_exceptions=True)
        assert (outcomes, await db.get("total")) == ([None, None], b"5")
        for wrong in (db.once_transaction, lambda: db.once("{other}")(act), lambda: db.once("k", keep=0)):
            with pytest.raises(UsageError):
                wrong()

    with World(1) as world:
        Fleet(world).run(main)
