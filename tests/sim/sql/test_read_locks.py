"""Readers beside LOCK TABLE in its default mode."""

import asyncio
import contextlib
import random
import sqlite3

import pytest

from quorate.sql import LockTimeout, SerializationFailure
from quorate.sql.concurrent import commits, query_versions
from quorate.sql.concurrent.read_locks import UnlockedReads
from tests.searches import search
from tests.sim.sql.test_table_locks import waiting
from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

READ = "SELECT n FROM t"
OTHERS = f"CREATE TABLE u (n int); CREATE VIEW v AS {READ}"


async def each_kind_of_reader_waits(stage, one, other):
    await one(OTHERS)
    readers = [
        READ,
        "BEGIN; SELECT n FROM v",
        f"BEGIN; INSERT INTO u VALUES (0); {READ}",
        f"BEGIN; CREATE TABLE w (n int); {READ}",
        f"INSERT INTO u {READ} RETURNING n",
        f"{READ} WHERE n = 25 FOR UPDATE",
        "UPDATE t SET n = n WHERE n = 26 RETURNING n",
    ]
    for number, text in enumerate(readers, 20):
        await one("BEGIN; LOCK t")
        assert await other("SELECT count(*) >= 0 FROM u")
        reader = await waiting(other(text))
        await one(f"UPDATE t SET n = {number}; COMMIT")
        assert await reader == number
        if other.sql.in_transaction:
            await other("COMMIT")


async def a_wait_has_its_time_limit_and_a_weaker_lock_causes_none(stage, one, other):
    await one("BEGIN; LOCK t; SET LOCAL idle_in_transaction_session_timeout = '1h'")
    await asyncio.sleep(70)
    await other("SET lock_timeout = '1s'")
    with pytest.raises(LockTimeout, match="the table t,"):
        await other(READ)
    await one("ROLLBACK; BEGIN; LOCK t IN EXCLUSIVE MODE")
    assert await other(READ) == 10


async def a_lock_waits_for_readers_until_it_is_out_of_use(stage, one, other):
    await one(f"BEGIN; {READ}; LOCK t; UPDATE t SET n = 10; COMMIT")
    await other(f"BEGIN; {READ}")
    locker = await waiting(one("BEGIN; LOCK t; UPDATE t SET n = n + 1; COMMIT"))
    await other("UPDATE t SET n = 11; COMMIT")
    await locker
    assert await other(READ) == 12
    await asyncio.sleep(61)
    await other(f"BEGIN; {READ}")
    assert other.sql._driver.tx.locks.number == 0


async def a_quick_reader_ends_before_the_first_lock(stage, one, other):
    await other(f"BEGIN; {READ}")
    locker = one("BEGIN; LOCK t; UPDATE t SET n = n + 1; COMMIT")
    await asyncio.sleep(0.2)
    await other("UPDATE t SET n = 11; COMMIT")
    await locker
    assert await other(READ) == 12


@pytest.mark.parametrize(
    "scene",
    [
        each_kind_of_reader_waits,
        a_wait_has_its_time_limit_and_a_weaker_lock_causes_none,
        a_lock_waits_for_readers_until_it_is_out_of_use,
        a_quick_reader_ends_before_the_first_lock,
    ],
)
def test_beside_a_holder(scene):
    play(scene)


@pytest.mark.parametrize("more", search(["", "CREATE TABLE forgets (n int);"], quick_count=1))
@pytest.mark.parametrize(
    "rest",
    [
        READ,
        "UPDATE t SET n = 11",
        "INSERT INTO u VALUES (1), (2)",
        "CREATE TABLE w (n int)",
        "PRAGMA user_version = 1",
        "LOCK t",
    ],
)
def test_a_reader_that_was_overtaken_fails(monkeypatch, more, rest):
    async def scene(stage, one, other):
        await one(OTHERS)
        await other(f"BEGIN; {READ}")
        await (third := await stage.connect())("BEGIN; SELECT n FROM u")
        await one(f"BEGIN; LOCK t; UPDATE t SET n = n + 1; {more} COMMIT")
        await third("INSERT INTO u VALUES (0); COMMIT")
        with pytest.raises(SerializationFailure, match="LOCK TABLE on t"):
            await other(f"{rest}; COMMIT")

    monkeypatch.setattr(commits, "BRANCH_ROW_COUNT", 1)
    play(scene)


@pytest.mark.parametrize("seed", search(range(8), quick_count=1))
def test_no_increment_is_lost_across_elections(seed):
    async def increment(sql, begin):
        for _ in range(12):
            await asyncio.sleep(rng.random())
            try:
                number = await sql(f"{begin}; {READ}")
                await asyncio.sleep(rng.random())
                await sql(f"UPDATE t SET n = {number + 1}; COMMIT")
                committed.append(number)
            except sqlite3.OperationalError:
                with contextlib.suppress(sqlite3.OperationalError):
                    await sql("ROLLBACK")

    async def scene(stage, one, other):
        both = asyncio.gather(increment(one, "BEGIN; LOCK t"), increment(other, "BEGIN"))
        for _ in range(2):
            await asyncio.sleep(2 + rng.random())
            (leader := stage.leader()).crash()
            await asyncio.sleep(4)
            leader.restart()
        await both

    rng = random.Random(seed)
    committed = []
    play(scene, seed, node_count=3)
    assert len(set(committed)) == len(committed) > 18


def test_a_reader_that_has_lost_its_lock_fails():
    async def scene(stage, one, other):
        await one("BEGIN; LOCK t; COMMIT")
        await other(f"BEGIN; {READ}")
        other.sql._driver.space.session.store.presence.attendees.clear()  # as in a process that is paused
        await one("BEGIN; LOCK t; UPDATE t SET n = n + 1; COMMIT")
        with pytest.raises(SerializationFailure):
            await other("UPDATE t SET n = 11; COMMIT")

    play(scene)


@pytest.mark.long
def test_readers_that_ignore_the_lock_are_found(monkeypatch):
    monkeypatch.setattr(query_versions, "_wait_for", lambda *_: None)
    monkeypatch.setattr(UnlockedReads, "check", lambda *_: None)
    with pytest.raises(AssertionError):
        test_no_increment_is_lost_across_elections(0)
