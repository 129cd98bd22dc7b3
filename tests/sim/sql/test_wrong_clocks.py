"""A client with a wrong clock neither removes the pages that others read, nor loses those that it reads."""

import asyncio
import time

import pytest

from quorate.sql.databases.store import store_of
from tests.sim.sql.test_databases import simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


@pytest.mark.parametrize(("who", "days"), [("writer", 30), ("reader", 30), ("reader", -30)])
@simulated
async def test_a_long_read_keeps_its_pages_beside_a_wrong_clock(bed, db, who, days):
    def read(sql):
        sql.execute("BEGIN")
        sql.execute("SELECT * FROM sqlite_schema").fetchall()
        time.sleep(90)
        return sql.execute("SELECT sum(n) FROM wide").fetchall()

    await bed.query(db, "CREATE TABLE wide AS SELECT 0 AS n, zeroblob(3000) FROM json_each('[1,2,3,4,5,6,7,8]')")
    async with bed.client() as reader, bed.client() as writer:
        pages = store_of({"reader": reader, "writer": writer}[who], "", "app").pages
        pages.wall_ms = lambda right=pages.wall_ms: right() + days * 86_400_000
        reading = asyncio.create_task(bed.in_thread(reader, read))
        for _ in range(8):
            await asyncio.sleep(5)
            await bed.query(db, "UPDATE wide SET n = n + 1")
            await bed.query(writer, "UPDATE wide SET n = n + 1")
        assert await reading == [(0,)]
