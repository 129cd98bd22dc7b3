"""Transactions that lock rows in one order have no deadlock, however often their statements run again.

The comparison with PostgreSQL starts one statement at a time. Here they overlap, so others commit between two runs.
"""

import asyncio
import contextlib
import random
from functools import partial

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import marks, seconds
from quorate.sim import World
from tests.searches import search
from tests.sim.sql.row_bed import RowBed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

SCHEMA = "CREATE TABLE inbox (id int PRIMARY KEY, amount int)"
ADD = "INSERT INTO inbox VALUES ({id}, 1) ON CONFLICT (id) DO UPDATE SET amount = inbox.amount + 1"
# Name → the number of rows, the condition of the rows that a transaction locks, and what it then does to each.
TOPICS = {
    "one row that comes and goes": (1, "id = 0", "DELETE FROM inbox"),
    "rows that come and go": (3, "true", "DELETE FROM inbox"),
    "rows that begin to match": (3, "amount > 0", "UPDATE inbox SET amount = 0"),
}
STEP_COUNT = 20


def connected(db):
    return contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", isolation_level=None))


def work(db, rng, topic):
    """Return how much more it has added than taken."""
    row_count, condition, write = TOPICS[topic]
    balance = 0
    with connected(db) as sql:
        for _ in range(STEP_COUNT):
            if rng.random() < 0.55:
                balance += sql.execute(ADD.format(id=rng.randrange(row_count))).rowcount
                continue
            sql.execute("BEGIN")
            for key, amount in sql.execute(f"SELECT * FROM inbox WHERE {condition} ORDER BY id FOR UPDATE").fetchall():
                sql.execute(f"{write} WHERE id = ?", [key])
                balance -= amount
            sql.execute("COMMIT")
    return balance


def run(db, text):
    with connected(db) as sql:
        return sql.execute(text).fetchall()


def overlap(seed, schema, programs, query):
    """Run each program with a client of its own. Return the sum of their results, and the value of a later query."""

    async def main():
        await asyncio.sleep(2)
        async with contextlib.AsyncExitStack() as stack:
            loop = asyncio.get_running_loop()
            clients = [BorrowedDatabase(await stack.enter_async_context(bed.client()), loop) for _ in programs]
            await asyncio.to_thread(run, clients[0], schema)
            jobs = (asyncio.to_thread(programs[at], db, random.Random(f"{seed} {at}")) for at, db in enumerate(clients))
            results = await asyncio.gather(*jobs)
            bed.check_invariants()
            [(value,)] = await asyncio.to_thread(run, clients[0], query)
            return sum(results), value

    with World(seed, patch=True) as world:
        bed = RowBed(world, node_count=1)
        return world.run(main(), timeout=seconds(600))


@pytest.mark.parametrize("seed", search(range(6), quick_count=1))
@pytest.mark.parametrize("topic", TOPICS)
def test_overlapping_statements_have_no_deadlock(topic, seed):
    programs = [partial(work, topic=topic)] * 5
    with marks.expect("sql: a statement gave up locks before a wait"):
        balance, left = overlap(seed, SCHEMA, programs, "SELECT coalesce(sum(amount), 0) FROM inbox")
    assert left == balance


SHOP = """CREATE TABLE shops (id int PRIMARY KEY, n int); INSERT INTO shops VALUES (0, 0), (1, 0);
    CREATE TABLE sales (id serial PRIMARY KEY, shop int REFERENCES shops)"""
SALE = ["INSERT INTO sales (shop) VALUES ({})", "UPDATE shops SET n = n + 1 WHERE id = {}"]
MAINTENANCE = [
    "ALTER TABLE shops ADD extra int",
    "ALTER TABLE sales ADD extra int",
    "CREATE INDEX ON sales (shop)",
    "BEGIN; LOCK shops IN EXCLUSIVE MODE; COMMIT",
    "BEGIN; SAVEPOINT s; ALTER TABLE shops ADD undone int; ROLLBACK TO s; SELECT pg_sleep(0.05); COMMIT",
    "BEGIN; CREATE TEMP TABLE seen AS SELECT * FROM shops; SELECT pg_sleep(0.05); SELECT * FROM sales; COMMIT",
    "SELECT setval('sales_id_seq', 1000)",
    "CREATE TABLE copied AS SELECT * FROM sales",
]


def sell(db, rng):
    with connected(db) as sql:
        for _ in range(STEP_COUNT):
            sql.execute("BEGIN")
            for text in rng.sample(SALE, 2):
                sql.execute(text.format(rng.randrange(2)))
            sql.execute("COMMIT")
    return 2 * STEP_COUNT


def maintain(db, rng):
    for text in rng.sample(MAINTENANCE, len(MAINTENANCE)):
        run(db, text)
    return 0


@pytest.mark.parametrize("seed", search(range(8), quick_count=1))
def test_work_on_a_whole_table_fails_no_writer(seed):
    query = "SELECT sum(n) + (SELECT count(*) FROM sales) FROM shops"
    written, found = overlap(seed, SHOP, [sell, sell, sell, sell, maintain], query)
    assert found == written
