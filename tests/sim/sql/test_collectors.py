"""Garbage is removed with few requests, however many clients write."""

import asyncio
import collections

import pytest

from quorate.sql.databases.store import store_of
from tests.sim.sql.campaign import LAYOUT
from tests.sim.sql.test_databases import simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

UPDATE = "UPDATE t SET n = n + 1"


async def is_clean(db):
    return len([_ async for _ in db.scan(LAYOUT.prefix)]) == 3


@simulated
async def test_an_idle_database_causes_no_request_except_one_removal(bed, db):
    await bed.query(db, UPDATE)
    await asyncio.sleep(1)
    requests, attempt = [], db.executor._attempt
    db.executor._attempt = lambda args, **options: requests.append(args) or attempt(args, **options)
    await asyncio.sleep(55)
    assert not requests
    await asyncio.sleep(15)
    assert await is_clean(db)
    assert len(requests) <= 8
    requests.clear()
    await asyncio.sleep(130)
    assert not requests


@simulated
async def test_one_of_64_clients_removes_the_records_and_another_takes_over(bed, db):
    def watch(client):
        async def counted(start, end, limit):
            rows = await scan(start, end, limit)
            (looks if limit == 1 else rounds)[client] += start.startswith(LAYOUT.records)
            return rows

        store = store_of(client, "", "app")
        scan, store.pages.keys.scan = store.pages.keys.scan, counted
        store.collector.start()

    async def write(span_s):
        for _ in range(span_s):
            await bed.query(db, UPDATE)
            await asyncio.sleep(1)

    looks, rounds, clients = collections.Counter(), collections.Counter(), [bed.client() for _ in range(64)]
    store_of(db, "", "app").collector._is_denied = True
    for client in clients:
        watch(client)
    await write(120)
    assert rounds.total() <= 25
    assert looks.total() <= 64 * 4
    await rounds.most_common(1)[0][0].close()
    await asyncio.sleep(100)
    assert await is_clean(db)
    await asyncio.gather(*(client.close() for client in clients))


@simulated
async def test_records_of_a_writer_whose_clock_is_far_ahead_are_removed(bed, db):
    async with bed.client() as other:
        store_of(other, "", "app").pages.wall_ms = lambda: 1 << 50
        await bed.query(other, UPDATE)
    await asyncio.sleep(200)
    assert await is_clean(db)


@simulated
async def test_a_brief_client_removes_what_earlier_ones_have_left(bed, db):
    await bed.query(db, UPDATE)
    await db.close()
    await asyncio.sleep(61)
    async with bed.client() as other:
        await bed.query(other, "SELECT * FROM t")
        await asyncio.sleep(0.1)
        assert await is_clean(other)
