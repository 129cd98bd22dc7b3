"""FastAPI runs synchronous views in the threads of anyio, whose pool differs between its versions."""

import asyncio

import fastapi
import httpx
import pytest

from quorate.races import race

pytestmark = [pytest.mark.slow, pytest.mark.real]


def read_and_write(db):
    db.put("n", (db.get("n", int) or 0) + 1)


def increment(db):
    db.increment("n")


@pytest.mark.parametrize(("count", "verdict"), [(read_and_write, "refuted"), (increment, "held")])
def test_a_synchronous_view_is_raced(count, verdict):
    async def post(app):
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as client:
            return (await client.post("/")).status_code

    def request(db):
        app = fastapi.FastAPI()
        app.post("/")(lambda: count(db))
        return asyncio.run(post(app))

    assert race(request, request).verdict == verdict
