"""What the steps of a run that a ticket has started ask of PostgreSQL."""

import asyncio

import pytest

from quorate.services.tickets.gate import SourceGate
from quorate.services.workflows import Paused, step, workflow
from quorate.sqlalchemy import connection_of
from tests.sim.services.test_tickets import run

pytestmark = pytest.mark.slow
CALLS = []


@step
async def plain(takes_s: float) -> None:
    CALLS.append(takes_s)
    await asyncio.sleep(takes_s)


@workflow
async def steps(count: int, takes_s: float) -> None:
    for _ in range(count):
        await plain(takes_s)


async def start(shop, db, *args):
    CALLS.clear()
    engine, _, _ = shop.connect(db)
    db.workflow_worker(steps)
    await asyncio.sleep(3)
    async with engine.begin() as sql:
        return await db.start_in(await connection_of(sql), steps, *args)


def test_quick_steps_share_their_look_at_the_ticket(monkeypatch):
    asked, fetch = [], SourceGate.fetch
    monkeypatch.setattr(SourceGate, "fetch", lambda *args: asked.append(args[1]) or fetch(*args))

    async def story(shop, db):
        await (await start(shop, db, 30, 0))

    run(story)
    assert len(CALLS) == 30
    assert len(asked) <= 5


def test_a_lost_ticket_still_stops_the_next_slow_step():
    async def story(shop, db):
        started = await start(shop, db, 5, 2)
        await asyncio.sleep(3)
        await shop.ask("DELETE FROM quorate_tickets", "execute")
        with pytest.raises(Paused, match="LostCommit"):
            await started

    run(story)
    assert len(CALLS) == 2
