"""The site and the workflow in one process, with a store whose time is skipped."""

import httpx
import model
import pipeline
import pytest
import web
from sqlalchemy import select

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def quorate_app():
    return pipeline.app


@pytest.fixture
async def site(quorate_async_db, monkeypatch):
    monkeypatch.setattr(model, "TOKEN_S", 0)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(web.api), base_url="http://site") as client:
        yield client
    await quorate_async_db.stop_workers()
    await pipeline.engine.dispose()


async def upload(site):
    return (await site.post("/documents", json={"tenant": "acme", "page_count": 5})).json()["id"]


async def rows_of(document):
    """Return the numbers of the stored pages, and the cents of the bills."""
    async with pipeline.Session() as session:
        pages = await session.scalars(select(pipeline.Page.number).filter_by(document=document))
        return sorted(pages), list(await session.scalars(select(pipeline.Bill.cents).filter_by(document=document)))


async def test_an_approved_document_has_each_page_and_one_bill(site, quorate_async_db):
    document = await upload(site)
    await quorate_async_db.skip("1d")
    await site.post(f"/documents/{document}/approve")
    await quorate_async_db.skip("1m")
    assert await rows_of(document) == ([1, 2, 3, 4, 5], [15])
    assert (await site.get("/tenants/acme")).json() == {str(document): "succeeded"}
    assert (await site.get(f"/documents/{document}/events")).text.endswith("event: end\ndata: succeeded\n\n")


async def test_a_document_that_nobody_approves_leaves_nothing(site, quorate_async_db):
    document = await upload(site)
    await quorate_async_db.skip("4d")
    assert await rows_of(document) == ([], [])
    assert (await site.get("/tenants/acme")).json() == {str(document): "failed"}


async def test_a_cancelled_document_leaves_nothing_and_cannot_be_approved(site, quorate_async_db):
    document = await upload(site)
    await quorate_async_db.skip("1d")
    await site.post(f"/documents/{document}/cancel")
    assert (await site.post(f"/documents/{document}/approve")).status_code == 409
    await quorate_async_db.skip("1m")
    assert await rows_of(document) == ([], [])
    assert (await site.get("/tenants/acme")).json() == {str(document): "cancelled"}
