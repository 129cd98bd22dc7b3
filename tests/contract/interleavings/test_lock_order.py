"""Transactions that lock rows in one order have no deadlock, however often their statements run again.

The comparison with PostgreSQL starts one statement at a time. Here they overlap, so others commit between two runs.
"""

import asyncio
import contextlib
import random

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import seconds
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


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
@pytest.mark.parametrize("topic", TOPICS)
def test_overlapping_statements_have_no_deadlock(topic, seed):
    async def main():
        await asyncio.sleep(2)
        async with contextlib.AsyncExitStack() as stack:
            loop = asyncio.get_running_loop()
            clients = [BorrowedDatabase(await stack.enter_async_context(bed.client()), loop) for _ in range(5)]
            await asyncio.to_thread(run, clients[0], SCHEMA)
            jobs = (asyncio.to_thread(work, db, random.Random(f"{seed} {at}"), topic) for at, db in enumerate(clients))
            balances = await asyncio.gather(*jobs)
            left = await asyncio.to_thread(run, clients[0], "SELECT coalesce(sum(amount), 0) FROM inbox")
            assert left == [(sum(balances),)]

    with World(seed, patch=True) as world:
        bed = RowBed(world, node_count=1)
        world.run(main(), timeout=seconds(600))
