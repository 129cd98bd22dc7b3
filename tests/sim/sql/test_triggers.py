"""Trigger functions fire once for each row, beside other transactions and under faults."""

import asyncio
import contextlib
import gc
import random
import sqlite3

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.typed.routines import function_calls, triggered_writes
from quorate.sql.typed.routines.runtime import RoutineRuntime
from tests.searches import search
from tests.sim.sql.test_stepped_writes import after_commit
from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

BANK = """CREATE TABLE account (id int PRIMARY KEY, total int DEFAULT 0, version int DEFAULT 0);
CREATE TABLE entry (id serial PRIMARY KEY, account int REFERENCES account ON DELETE CASCADE, n int, own_id int);
CREATE TABLE pin (account int REFERENCES account);
CREATE TABLE history (id serial PRIMARY KEY, n int);
INSERT INTO account VALUES (1), (2);
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '%', old.total; new.version := old.version + 1; RETURN new; END $$;
CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  UPDATE account SET total = total + coalesce(new.n, -old.n) WHERE id IN (new.account, old.account);
  new.own_id := new.id; RETURN coalesce(old, new); END $$;
CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO history (n) VALUES (coalesce(new.n, -old.n)); ASSERT new.n IS DISTINCT FROM 0; RETURN NULL; END $$;
CREATE FUNCTION pins() RETURNS int RETURN (SELECT count(*) FROM pin);
CREATE TRIGGER stamp BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TRIGGER book BEFORE INSERT OR DELETE ON entry FOR EACH ROW EXECUTE FUNCTION book();
CREATE CONSTRAINT TRIGGER remember AFTER INSERT OR DELETE ON entry INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION remember()"""
BOOK = "INSERT INTO entry (account, n) VALUES ({}, {}) RETURNING own_id"
HISTORY = "SELECT array_agg(n ORDER BY id) FROM history"


def in_bank(scene, *options):
    async def prepared(stage, one, other):
        await one(BANK)
        await scene(stage, one, other)

    play(prepared, *options)


async def a_write_that_waits_fires_once_for_the_latest_row(stage, one, other):
    seen = []
    one.sql._driver.companion.routines.notice_handlers.append(lambda notice: seen.append(notice.message_primary))
    update = "UPDATE account SET total = total + 5 WHERE id = 1 RETURNING version"
    upsert = "INSERT INTO account VALUES (3, 7) ON CONFLICT (id) DO UPDATE SET total = 0 RETURNING version"
    for text, version in ((update, 2), (upsert, 1)):
        await other(f"BEGIN; {text}")
        assert await after_commit(other, one(text)) == version
    assert seen == ["5", "7"]


async def inserters_see_their_ids_and_do_not_wait(stage, one, other):
    assert await one(f"BEGIN; {BOOK.format(1, 5)}") == 1
    assert await other(BOOK.format(2, 6)) == 2
    await one("COMMIT")
    assert await other(HISTORY) == [6, 5]


async def an_old_snapshot_gets_an_unused_id(stage, one, other):
    await one(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {HISTORY}")
    await other(BOOK.format(2, 6))
    leader = stage.leader()
    leader.crash()
    stage.later(0.2, leader.restart)
    await asyncio.sleep(3)
    assert await one(BOOK.format(1, 5)) == 2


async def a_cascade_waits_for_a_new_child_and_fires_for_it(stage, one, other):
    await other(f"BEGIN; {BOOK.format(1, 5)}")
    await after_commit(other, one("DELETE FROM account WHERE id = 1"))
    assert await other(HISTORY) == [5, -5]


async def a_key_follows_the_outcome_of_other_transactions(stage, one, other):
    await other("BEGIN; INSERT INTO pin VALUES (1)")
    with pytest.raises(sqlite3.IntegrityError):
        await after_commit(other, one("BEGIN; DELETE FROM account WHERE id = 1"))
    await other("BEGIN; DELETE FROM pin")
    assert await after_commit(other, one("DELETE FROM account WHERE id = 1 RETURNING id")) == 1
    with pytest.raises(sqlite3.IntegrityError):
        await after_commit(one, other(f"BEGIN; {BOOK.format(1, 5)}"))


async def a_snapshot_cannot_cascade_past_a_later_child(stage, one, other):
    await one(f"ALTER TABLE entry DISABLE TRIGGER book; COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; {HISTORY}")
    await other(BOOK.format(1, 5))
    with pytest.raises(quorate.sql.SerializationFailure):
        await one("DELETE FROM account WHERE id = 1")


async def a_client_follows_the_definitions_of_another(stage, one, other):
    await one(BOOK.format(1, 5))
    await other("BEGIN; DROP TRIGGER book ON entry")
    assert await after_commit(other, one(BOOK.format(1, 6))) is None
    await one("INSERT INTO t (n) VALUES (1)")
    await other("CREATE TRIGGER remember AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION remember()")
    await one("INSERT INTO t (n) VALUES (1)")
    assert await one(HISTORY) == [5, 6, 1]
    for number, body in enumerate(["SELECT 0", "SELECT 1", "DELETE FROM pin; SELECT 2", "DELETE FROM pin; SELECT 3"]):
        await other(f"CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS '{body}'")
        assert await one("SELECT f()") == number


async def the_tables_of_a_function_count_as_read(stage, one, other):
    await one("BEGIN; UPDATE t SET n = 0 WHERE id = 1")
    await other("INSERT INTO pin VALUES (1)")
    assert await one("UPDATE t SET n = pins() WHERE id = 1 RETURNING n") == 1
    await one("COMMIT; BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT pins(); UPDATE account SET total = 1")
    await other("DELETE FROM pin")
    with pytest.raises(quorate.sql.SerializationFailure):
        await one("COMMIT")


async def a_transaction_of_the_store_fires_deferred_triggers(stage, one, other):
    def book(amount):
        with db.transaction() as tx:
            quorate.sql.open(tx, "app", dialect="postgresql").execute(BOOK.format(1, amount))
            gc.collect(0)
            tx.put("last", str(amount))

    db = BorrowedDatabase(await stage.stack.enter_async_context(stage.client()), asyncio.get_running_loop())
    await asyncio.to_thread(book, 5)
    with pytest.raises(quorate.Refused, match="assertion failed"):
        await asyncio.to_thread(book, 0)
    assert await other(HISTORY) == [5]
    assert await asyncio.to_thread(db.get, "last") == b"5"


async def what_cannot_run_triggers_cannot_write(stage, one, other):
    await one(BOOK.format(1, 5))
    for isolation in (None, "read committed"):
        plain = await stage.connect(dialect="sqlite", isolation=isolation)
        for text in ("DELETE FROM entry", "UPDATE account SET total = 0", "UPDATE OR REPLACE entry SET id = 1"):
            with pytest.raises(sqlite3.NotSupportedError, match="cannot run them"):
                await plain(text)
        assert await plain("INSERT INTO pin SELECT account FROM entry RETURNING account") == 1
    await one("CREATE TRIGGER old AFTER DELETE ON pin BEGIN DELETE FROM entry; END")
    with pytest.raises(sqlite3.NotSupportedError, match="cannot run them"):
        await one("DELETE FROM pin")


async def the_sums_agree_after_an_election(stage, one, other):
    def work(sql, rng):
        for _ in range(20):
            account = rng.randint(1, 2)
            texts = [
                *[BOOK.format(account, rng.randint(1, 9))] * 3,
                f"SAVEPOINT s; {BOOK.format(account, 0)}; ROLLBACK TO s",
                f"DELETE FROM entry WHERE n = {rng.randint(1, 9)}",
                f"DELETE FROM account WHERE id = {account}; INSERT INTO account VALUES ({account})",
            ]
            level = rng.choice(["READ COMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
            with contextlib.suppress(sqlite3.IntegrityError, quorate.sql.SerializationFailure):
                sql.execute(f"BEGIN ISOLATION LEVEL {level}; SELECT 1 FROM account WHERE id = {account} FOR KEY SHARE")
                sql.execute(f"{rng.choice(texts)}; SELECT pg_sleep({rng.random() / 30}); COMMIT")
            if sql.in_transaction:
                sql.execute("ROLLBACK")

    rng = random.Random(stage.env.rng.getrandbits(32))
    stage.later(rng.uniform(0.05, 0.4), stage.leader().crash)
    await asyncio.gather(*(asyncio.to_thread(work, run.sql, rng) for run in (one, other)))
    assert len(await one(HISTORY)) > 5
    booked = await one("SELECT coalesce(sum(n), 0) FROM entry WHERE own_id = id")
    assert booked == await one("SELECT sum(total) FROM account") == sum(await one(HISTORY))


@pytest.mark.parametrize(
    "scene",
    [
        a_write_that_waits_fires_once_for_the_latest_row,
        inserters_see_their_ids_and_do_not_wait,
        an_old_snapshot_gets_an_unused_id,
        a_cascade_waits_for_a_new_child_and_fires_for_it,
        a_key_follows_the_outcome_of_other_transactions,
        a_snapshot_cannot_cascade_past_a_later_child,
        a_client_follows_the_definitions_of_another,
        the_tables_of_a_function_count_as_read,
        a_transaction_of_the_store_fires_deferred_triggers,
        what_cannot_run_triggers_cannot_write,
    ],
)
def test_on_one_node(scene):
    in_bank(scene)


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_on_three_nodes(seed):
    in_bank(the_sums_agree_after_an_election, seed, 3)


def test_a_trigger_without_tables_needs_no_request_for_each_row(monkeypatch):
    async def scene(stage, one, other):
        await one("INSERT INTO account SELECT generate_series(3, 300)")
        monkeypatch.setattr(LockHolder, "ask", lambda *call: requests.append(call[1]) or ask(*call))
        await one("BEGIN; UPDATE account SET total = 1")
        assert len(requests) <= 2

    ask = LockHolder.ask
    requests = []
    in_bank(scene)


@pytest.mark.parametrize(
    ("owner", "name", "scene"),
    [
        (triggered_writes, "hold_definition", a_client_follows_the_definitions_of_another),
        (triggered_writes.TriggerQueue, "_check", a_key_follows_the_outcome_of_other_transactions),
        (function_calls, "_mention", the_tables_of_a_function_count_as_read),
        (RoutineRuntime, "fire_deferred", inserters_see_their_ids_and_do_not_wait),
    ],
)
def test_a_missing_step_is_found(monkeypatch, owner, name, scene):
    monkeypatch.setattr(owner, name, lambda *_, **__: "0")
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        in_bank(scene)
