"""The requests of the transaction `accounts` in `benchmarks/writers.py`, including those for pages and heartbeats."""

import asyncio
import contextlib
import random
import threading

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.client import Connection
from tests.searches import search
from tests.sim.sql.test_databases import simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

TABLES = """
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INT, filler TEXT);
    CREATE TABLE history (id INTEGER PRIMARY KEY AUTOINCREMENT, account INT);
    WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {})
    INSERT INTO accounts SELECT i, 0, printf('%80d', i) FROM n;
"""


@pytest.mark.parametrize("row_count", search([10_000, 100_000], quick_count=1))
@simulated
async def test_a_transaction_of_eight_writers_needs_at_most_three_and_a_half(bed, db, row_count, monkeypatch):
    def counted(own, args, *rest, send=Connection.request, **options):
        requests.append(args)
        return send(own, args, *rest, **options)

    def write(client):
        opened = quorate.sql.open(BorrowedDatabase(client, loop), "app", isolation="read committed")
        with contextlib.closing(opened) as sql:
            sql.execute("SELECT count(*) FROM accounts").fetchall()
            start.wait()
            for key in rng.choices(range(row_count), k=count // 8):
                [(balance,)] = sql.execute("SELECT balance FROM accounts WHERE id = ? FOR UPDATE", [key])
                sql.execute("UPDATE accounts SET balance = ? WHERE id = ?", [balance + 1, key])
                sql.execute("INSERT INTO history (account) VALUES (?)", [key])
                sql.commit()

    # Each page changes three times on average.
    requests, count, rng, loop = [], row_count // 125 * 8, random.Random(1), asyncio.get_running_loop()
    start, clients = threading.Barrier(8, requests.clear), [bed.client() for _ in range(8)]
    await bed.in_thread(db, lambda sql: sql.executescript(TABLES.format(row_count)) and None)
    monkeypatch.setattr(Connection, "request", counted)
    await asyncio.gather(*(asyncio.to_thread(write, client) for client in clients))
    assert 2 <= len(requests) / count <= 3.5
    assert sum(len(args) - 1 for args in requests if args[0] == b"MGET") / count <= 8
    assert await bed.query(db, "SELECT sum(balance) FROM accounts") == [(count,)]
    await asyncio.gather(*(client.close() for client in clients))
