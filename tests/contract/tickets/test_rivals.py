"""A copy on another server with the name of its original is reported, and a failover is not."""

import contextlib
import logging

import pytest
import sqlalchemy as sa

import quorate.sync
from quorate.lab.demo.postgres import shop_postgres
from quorate.services import tickets
from quorate.services.tickets.binding import SourceBinding, TicketHome
from quorate.services.tickets.rivals import RivalWatch
from quorate.sqlalchemy import use_tickets
from tests.contract.test_django import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

HOME = TicketHome("0", "app", "shop")
BINDING = SourceBinding("abc", HOME, HOME, is_writable=True, schema="public", stored_id="abc")


def test_only_a_server_that_returns_after_another_is_a_rival(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(tickets.registry, "sources", [])
    with contextlib.ExitStack() as stack:
        db = stack.enter_context(quorate.sync.open(":memory:"))
        for name in ("original", "copy"):
            (tmp_path / name).mkdir()
            server = stack.enter_context(shop_postgres(tmp_path / name / "data", tmp_path / name / "log"))
            server.start("--fsync=off")
            wait_until(server.is_ready)
            use_tickets(sa.create_engine(f"postgresql+psycopg://shop@/shop?host={server.host}"), db)
        original, copy = tickets.registry.sources

        async def look(source):
            """Return the version of the report."""
            async with contextlib.AsyncExitStack() as links:
                links.push_async_callback((link := source.new_link()).close)
                await RivalWatch(original, link, db._inner).look(BINDING)
            [report] = [item async for item in db._inner.scan("quorate:tickets:")]
            return report.version

        with caplog.at_level(logging.ERROR, "quorate.tickets"):
            versions = [db._loop.run(look(source)) for source in (original, original, copy, copy)]
            assert len(set(versions)) == 2, "only another server causes a write"
            assert caplog.messages == [], "so far, this could be a failover"
            db._loop.run(look(original))
            db._loop.run(look(copy))

    assert ["two writable servers have the tickets of the database 'shop'" in one for one in caplog.messages] == [1, 1]
