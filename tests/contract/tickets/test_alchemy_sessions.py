"""Tickets and their sweeps do not disturb the sessions of the application."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import quorate
from quorate.services import tickets
from quorate.services.tickets import statements
from quorate.sqlalchemy import connection_of, use_tickets
from tests.contract.test_django import wait_until
from tests.contract.tickets import test_alchemy_tickets
from tests.contract.tickets.test_alchemy_tickets import column, engine_for, opened

pytestmark = [pytest.mark.real, pytest.mark.slow]

url = test_alchemy_tickets.url
TABLES = ("quorate_tickets", "quorate_receipts")
SESSION = sa.text("""SELECT lastval(), ARRAY(SELECT setting FROM pg_settings), ARRAY(SELECT name FROM pg_cursors),
    pg_my_temp_schema(), ARRAY(SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())""")
IN_ORDER = "SELECT convert_from(payload, 'utf8')::int FROM quorate_tickets ORDER BY number, id"
WAITING = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'"


@pytest.fixture(autouse=True)
def without_offers(monkeypatch):
    monkeypatch.setattr(tickets.TicketSource, "wake", lambda *_: None)


def test_a_ticket_leaves_no_trace_in_its_session(url):
    with opened(url) as (engine, queue), engine.connect() as sql:
        sql.execute(sa.text("CREATE SEQUENCE ids START 1000; SELECT nextval('ids')"))
        before = sql.execute(SESSION).one()
        for turn in (None, "a"):
            queue.put_in(connection_of(sql), 1, turn=turn)
            assert sql.execute(SESSION).one() == before
            sql.commit()
            assert sql.execute(SESSION).one() == before


def test_a_line_keeps_its_order_when_the_clock_is_set_back(url):
    with opened(url) as (engine, queue):
        for first in (0, 250, 500):
            with engine.begin() as sql:
                for number in range(first, first + 250):
                    queue.put_in(connection_of(sql), number, turn="a")
                sql.execute(sa.text("UPDATE quorate_tickets SET number = number + 3600e9"))
    assert column(url, IN_ORDER) == list(range(750))


def test_serializable_transactions_do_not_conflict_over_a_line(url):
    with opened(url) as (engine, queue):
        strict = engine.execution_options(isolation_level="SERIALIZABLE")
        with strict.begin() as one, strict.begin() as other:
            for number, sql in enumerate([one, other] * 15):
                queue.put_in(connection_of(sql), number, turn="a")
                sql.execute(sa.text("SELECT 1"))
    assert column(url, IN_ORDER) == list(range(30))


@pytest.mark.parametrize(
    ("driver", "create"),
    [
        ("psycopg", sa.create_engine),
        ("psycopg2", sa.create_engine),
        ("psycopg", create_async_engine),
        ("asyncpg", create_async_engine),
    ],
)
def test_a_sweep_gives_way_to_a_truncate(url, driver, create):
    use_tickets(engine_for(url, driver, create), quorate.App(directory="unused"))

    async def count():
        link = tickets.registry.sources[0].new_link()
        try:
            return (await link.fetch(statements.COUNT_EVIDENCE, ["a"], ["a"]))[0][0]
        finally:
            await link.close()

    for first, second in (TABLES, reversed(TABLES)):
        with ThreadPoolExecutor() as pool, psycopg.connect(url) as sql:
            sql.execute(f"TRUNCATE {first}")
            counted = pool.submit(asyncio.run, count())
            wait_until(lambda: column(url, WAITING))
            sql.execute(f"TRUNCATE {second}")
        assert counted.result() == 0
