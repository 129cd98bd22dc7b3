"""A key that is used again with other arguments must not get the result of the first call."""

import asyncio
import dataclasses

import msgspec
import pytest

import quorate
from quorate.services import KeyReused, workflow

pytestmark = pytest.mark.real


@dataclasses.dataclass
class Card:
    number: str


@workflow
async def ship(city: str, parcels: int = 1) -> str:
    return city * parcels


def run(check):
    async def main():
        async with quorate.open(":memory:") as db:
            await check(db)

    asyncio.run(main())


def test_once_refuses_other_arguments_but_not_ignored_ones_or_other_spellings():
    async def check(db):
        @db.once(key="charge:{order}", ignore=["trace"])
        async def charge(order, cents, card, notes, connection, trace="") -> int:
            return cents

        assert await charge(7, 250, Card("1"), {"a": 1, "b": (2,)}, object()) == 250
        assert (
            await charge(7, card=Card("1"), cents=250, notes={"b": [2], "a": 1}, connection=object(), trace="x") == 250
        )
        with pytest.raises(KeyReused, match="another value of cents, card;"):
            await charge(7, 900, Card("2"), {"a": 1, "b": (2,)}, object())
        with pytest.raises(quorate.UsageError, match="ignore must be a list of parameters"):
            db.once(key="a", ignore=["typo"])(charge)

    run(check)


def test_a_record_of_once_without_arguments_matches_any():
    async def check(db):
        await db.put("quorate:once:charge:7", msgspec.msgpack.encode([b"", b"250"]))

        @db.once(key="charge:{order}")
        async def charge(order, cents) -> int:
            return cents

        assert await charge(7, 900) == 250

    run(check)


def test_start_refuses_other_arguments_also_after_the_end_of_the_run():
    async def check(db):
        db.workflow_worker(ship)
        assert await (await db.start(ship, "Rome", id="7")) == "Rome"
        assert await (await db.start(ship, city="Rome", parcels=1, id="7")) == "Rome"
        with pytest.raises(KeyReused, match="another value of parcels;"):
            await db.start(ship, "Rome", 2, id="7")

    run(check)
