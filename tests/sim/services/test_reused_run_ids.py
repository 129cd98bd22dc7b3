"""`start_in` on PostgreSQL with the id of a run that has other arguments."""

import asyncio

import pytest
import sqlalchemy as sa

from quorate.services import KeyReused
from quorate.sqlalchemy import connection_of
from tests.sim.services.test_tickets import run

pytestmark = pytest.mark.slow


async def order(db, engine, deliver, *numbers):
    async with engine.begin() as sql:
        await sql.execute(sa.text(f"INSERT INTO notes VALUES ('order', {numbers[-1]})"))
        for number in numbers:
            await db.start_in(await connection_of(sql), deliver, number, id="order-7")


def test_the_call_raises_so_that_no_row_commits_without_its_run():
    async def story(shop, db):
        engine, _, deliver = shop.connect(db)
        with pytest.raises(KeyReused, match="another value of number"):
            await order(db, engine, deliver, 1, 2)
        await order(db, engine, deliver, 3, 3)
        await db.workflow_run(deliver, "order-7").status()
        await order(db, engine, deliver, 3)
        with pytest.raises(KeyReused, match="another value of number"):
            await order(db, engine, deliver, 4)
        assert await shop.notes("order") == [3, 3]

    run(story)


def test_a_cluster_that_does_not_answer_delays_only_one_transaction_briefly(monkeypatch):
    async def story(shop, db):
        engine, _, deliver = shop.connect(db)
        await db.get("connected")
        monkeypatch.setattr(db.executor, "read", lambda *_: asyncio.Event().wait())
        now, waits_s = asyncio.get_running_loop().time, []
        for number in range(3):
            async with engine.begin() as sql:
                tx, began = await connection_of(sql), now()
                await db.start_in(tx, deliver, number, id=f"order-{number}")
                waits_s.append(round(now() - began, 2))
        assert waits_s == [0.1, 0, 0]

    run(story)
