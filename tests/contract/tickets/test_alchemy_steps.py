"""Workflows beside a real PostgreSQL, with SQLAlchemy's asynchronous drivers."""

import asyncio
import contextlib

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

import quorate
import quorate.testing
from quorate.services.workflows import signal, step, workflow
from quorate.sqlalchemy import connection_of, exactly_once, use_tickets
from tests.contract.tickets.test_alchemy_tickets import column, engine_for, note, url

pytestmark = [pytest.mark.real, pytest.mark.slow]
__all__ = ["url"]


def site_for(url, driver):
    engine, app = engine_for(url, driver, create_async_engine), quorate.App(directory=":memory:")
    use_tickets(engine, app)
    return engine, async_sessionmaker(engine), app


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
def test_an_exactly_once_step_goes_on_after_it_has_cancelled_a_query(url, driver):
    (engine, sessions, app), calls = site_for(url, driver), []

    @step(attempts=1)
    @exactly_once(sessions)
    async def store() -> None:
        calls.append("store")
        async with sessions.begin() as session:
            await session.execute(note("before"))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as limit, sessions.begin() as session:
                await session.execute(note("cancelled"))
                limit.reschedule(asyncio.get_running_loop().time() + 0.2)
                await session.execute(sa.text("SELECT pg_sleep(600)"))
        async with sessions.begin() as session:
            await session.execute(note("then"))

    @workflow
    async def flow() -> None:
        await store()

    async def main():
        app.workflows(flow)
        async with app.work() as db:
            await (await db.start(flow)).result(timeout=60)
        await engine.dispose()

    asyncio.run(main())
    assert (column(url), calls) == (["before", "then"], ["store"])


def test_a_skip_does_not_overtake_a_run_that_has_just_committed(url):
    engine, sessions, app = site_for(url, "asyncpg")

    @workflow
    async def review() -> None:
        await signal("approved", within="3d")

    async def main():
        app.workflows(review)
        async with quorate.testing.open(app) as db:
            async with sessions.begin() as session:
                run = await app.db.start_in(await connection_of(session), review)
            await db.skip("4d")
            assert await run.status() == "succeeded"
        await engine.dispose()

    asyncio.run(main())
