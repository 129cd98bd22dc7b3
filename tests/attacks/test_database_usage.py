"""A database counts with its size towards the quota of a user, and its pages have a bound of their own."""

import asyncio

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import DiskFull
from quorate.node.server import database_usage
from quorate.node.server.config.quotas import Quotas
from quorate.sqlbase.core import Head, Layout
from tests.attacks.conftest import Site


@pytest.mark.parametrize("keyspace", ["", "wide", "prefixed"])
def test_the_stated_size_and_the_stored_pages_are_both_limited(secured, monkeypatch, keyspace):
    quotas = Quotas(users={"eve": 50_000})
    monkeypatch.setattr(Site, "config", lambda site, node, old=Site.config: replace(old(site, node), quotas=quotas))
    monkeypatch.setattr(database_usage, "REPLACED_BYTES_MAX", 100_000)
    ranges = {"placement": {"by": "range"}}
    layout = Layout("app")

    @secured(3, keyspaces={"wide": ranges, "prefixed": ranges | {"prefix": "p:"}})
    async def _(site):
        await site.user("+@all ~*")
        async with site.client() as db:

            async def put(key, value):
                await asyncio.sleep(2)
                await (db.ranges(keyspace).put(key, value) if keyspace else db.execute("SET", key, value))

            await put(layout.head, Head(1, size_bytes=40_000).encode())
            await put(layout.page(b"1"), bytes(140_000))
            site.hosts[0].crash()
            site.hosts[0].restart()
            await asyncio.sleep(5)
            await put(b"small", bytes(1_000))
            with pytest.raises(DiskFull, match="50,000 bytes"):
                await put(b"large", bytes(20_000))
            with pytest.raises(DiskFull, match="SQL pages"):
                await put(layout.page(b"2"), bytes(20_000))
