"""The polls for tickets do not fill the traces of an application."""

import asyncio

import pytest
import sqlalchemy as sa
from opentelemetry.sdk.trace import TracerProvider
from sqlalchemy.ext.asyncio import create_async_engine

import quorate
from quorate.services import tickets
from quorate.services.tickets import statements
from quorate.sqlalchemy import use_tickets
from tests.contract.tickets import test_alchemy_tickets
from tests.contract.tickets.test_alchemy_tickets import engine_for

pytestmark = [pytest.mark.real, pytest.mark.slow]

url = test_alchemy_tickets.url


@pytest.mark.parametrize("create", [sa.create_engine, create_async_engine])
def test_the_statements_of_our_own_connection_begin_no_trace(url, create):
    engine = engine_for(url, "psycopg", create)
    use_tickets(engine, quorate.App(directory="unused"))
    tracer = TracerProvider().get_tracer("driver")
    recorded = []

    @sa.event.listens_for(getattr(engine, "sync_engine", engine), "connect")
    def instrument(*_event):
        recorded.append(tracer.start_span("connect").is_recording())

    async def ask():
        link = tickets.links.LimitedLink(tickets.registry.sources[0])
        await link.fetch(statements.COUNT_OPEN)
        await link.close()

    asyncio.run(ask())
    assert (recorded, tracer.start_span("request").is_recording()) == ([False], True)
