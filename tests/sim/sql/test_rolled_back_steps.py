"""No value is given twice while migrations roll back beside other clients."""

import asyncio
import contextlib
import random

import pytest

from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import seconds
from quorate.sim import World
from tests.contract.interleavings.test_through_port import Player
from tests.contract.port.wire import query
from tests.searches import search
from tests.sim.sql.row_bed import RowBed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

SCHEMA = "CREATE SEQUENCE codes; CREATE TABLE tickets (id serial PRIMARY KEY, code int DEFAULT nextval('codes'))"
INSERT = "INSERT INTO tickets DEFAULT VALUES RETURNING id, code"
DEFINITIONS = ["ALTER TABLE tickets ALTER code SET NOT NULL", "ALTER SEQUENCE codes OWNED BY NONE"]
LOCK_DATABASE = "CREATE OR REPLACE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql AS 'SELECT 1'"


def simulate(seed, work):
    """Call a function with the cluster, and with three functions that each run a statement in a session."""

    async def session(stack):
        db = BorrowedDatabase(await stack.enter_async_context(bed.client()), asyncio.get_running_loop())
        player = await asyncio.to_thread(Player, db, "app")
        stack.push_async_callback(asyncio.to_thread, player.close)
        return lambda text: asyncio.to_thread(player.outcome, query(text))

    async def main():
        await asyncio.sleep(2)
        async with bed.client() as client, contextlib.AsyncExitStack() as stack:
            db = BorrowedDatabase(client, asyncio.get_running_loop())
            await asyncio.to_thread(lambda: Player(db).execute("CREATE DATABASE app"))
            sessions = [await session(stack) for _ in range(3)]
            assert await sessions[0](SCHEMA) is None
            return await work(bed, sessions)

    with World(seed, patch=True) as world:
        bed = RowBed(world, node_count=3)
        return world.run(main(), timeout=seconds(900))


async def run_transaction(run, rng, given):
    """Return the rows that it has committed."""
    texts = rng.choices([INSERT, INSERT, *DEFINITIONS, "SAVEPOINT s", "ROLLBACK TO s"], k=6)
    if rng.random() < 0.2:
        texts.insert(rng.randrange(6), LOCK_DATABASE)
    end = rng.choice(["COMMIT", "ROLLBACK"])
    rows = []
    for text in ("BEGIN", "SAVEPOINT s", *texts, end):
        outcome = await run(text)
        if isinstance(outcome, str):
            assert outcome in ("40001", "40P01"), text
            assert await run("ROLLBACK") is None
            return []
        if text == INSERT:
            rows += outcome
            given += outcome
        elif text == "SAVEPOINT s":
            saved_count = len(rows)
        elif text == "ROLLBACK TO s":
            del rows[saved_count:]
    return rows if end == "COMMIT" else []


@pytest.mark.parametrize("has_faults", [False, True])
@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_only_an_election_brings_back_a_value_and_never_a_committed_one(seed, has_faults):
    rng = random.Random(seed)
    given = []
    committed = []

    async def client(bed, run, is_striking):
        for number in range(10):
            if is_striking and number == 3:
                asyncio.get_running_loop().call_later(rng.uniform(0, 0.1), bed.leader().crash)
            committed.extend(await run_transaction(run, rng, given))

    async def work(bed, sessions):
        await asyncio.gather(*(client(bed, run, has_faults and run is sessions[0]) for run in sessions))
        return await sessions[0]("SELECT * FROM tickets ORDER BY id")

    assert simulate(seed, work) == sorted(committed)
    assert committed
    for values in zip(*(committed if has_faults else given), strict=True):
        assert sorted(values) == sorted(set(values))


@pytest.mark.parametrize("last", ["SELECT 1", "CREATE TABLE notes (n int)", LOCK_DATABASE, "VACUUM"])
def test_an_idle_database_does_not_give_an_id_again(last):
    async def work(_bed, sessions):
        await sessions[0](f"BEGIN; {INSERT}; ROLLBACK")
        assert not isinstance(await sessions[0](last), str)
        await asyncio.sleep(90)
        return await sessions[1](INSERT)

    assert simulate(1, work) == [(2, 2)]


@pytest.mark.parametrize("earlier", ["SELECT 1", "INSERT INTO notes VALUES (1)"])
@pytest.mark.parametrize("first", [INSERT, DEFINITIONS[0]])
def test_steps_do_not_queue_behind_a_client_that_waits_for_their_transaction(first, earlier):
    async def work(_bed, sessions):
        one, other, _ = sessions
        await one("CREATE TABLE notes (n int)")
        await one(f"BEGIN; {first}")
        await other(f"BEGIN; {earlier}")
        alone = asyncio.create_task(other(LOCK_DATABASE))
        await asyncio.sleep(5)
        assert not alone.done()
        async with asyncio.timeout(2):
            return await one(f"{INSERT}; {INSERT}; ROLLBACK"), await alone

    rows, outcome = simulate(1, work)
    assert (len(rows), outcome) == (1, None)


def test_a_deadlock_through_a_sequence_is_found_after_an_election():
    async def work(bed, sessions):
        writer, migration, _ = sessions
        await writer(f"BEGIN; {INSERT}")
        await migration(f"BEGIN; {DEFINITIONS[1]}")
        insert = asyncio.create_task(writer(INSERT))
        await asyncio.sleep(1)
        bed.leader().crash()
        await asyncio.sleep(5)
        async with asyncio.timeout(3):
            return {await migration(DEFINITIONS[0]), await insert}

    assert simulate(1, work) == {None, "40P01"}
