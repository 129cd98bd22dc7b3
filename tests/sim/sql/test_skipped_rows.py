"""An INSERT that skips existing rows comes to an end while others keep writing those rows."""

import asyncio

import pytest

from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


def test_it_waits_for_each_row_once():
    async def scene(stage, one, other):
        inserter = await stage.connect()
        later = await stage.connect()
        await one("INSERT INTO t (id) VALUES (2)")
        await one("BEGIN; UPDATE t SET n = 1 WHERE id = 1")
        await other("BEGIN; UPDATE t SET n = 1 WHERE id = 2")
        insert = inserter("INSERT INTO t (id) VALUES (1), (2), (3) ON CONFLICT DO NOTHING RETURNING id")
        await asyncio.sleep(1)
        update = later("BEGIN; UPDATE t SET n = 2 WHERE id = 1")
        for writer in (one, other):
            await asyncio.sleep(1)
            assert not insert.done()
            await writer("COMMIT")
        await update
        assert await asyncio.wait_for(insert, 2) == 3

    play(scene)
