"""A write that runs in steps is one statement for other transactions, also under faults."""

import asyncio
import contextlib
import random
import sqlite3

import pytest

import quorate.sql
from quorate.sql.typed.referential_actions import ActionQueue
from quorate.sql.typed.row_notes import RowNotes
from quorate.sql.typed.steps import SteppedWrite
from tests.searches import search
from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

TREE = """CREATE TABLE node (id int PRIMARY KEY, up int REFERENCES node ON DELETE CASCADE, n int DEFAULT 0);
CREATE TABLE pin (node int REFERENCES node);
INSERT INTO node VALUES (1, NULL), (2, 1), (3, 2)"""
IDS = "SELECT array_agg(id ORDER BY id) FROM node"


async def after_commit(holder, waiter):
    """Return the result of a statement that has to wait for a transaction."""
    await asyncio.sleep(1)
    assert not waiter.done()
    await holder("COMMIT")
    return await waiter


async def a_cascade_waits_for_a_new_child_and_removes_it(stage, one, other):
    await one(TREE)
    await other("BEGIN; INSERT INTO node VALUES (4, 3)")
    assert await after_commit(other, one("DELETE FROM node WHERE id = 2 RETURNING id")) == 2
    assert await other(IDS) == [1]


async def a_cascade_waits_for_the_removal_of_what_is_in_its_way(stage, one, other):
    await one(f"{TREE}; INSERT INTO pin VALUES (3)")
    await other("BEGIN; DELETE FROM pin")
    assert await after_commit(other, one("DELETE FROM node WHERE id = 2 RETURNING id")) == 2


async def a_snapshot_cannot_cascade_past_a_later_child(stage, one, other):
    await one(TREE)
    await one(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {IDS}")
    await other("INSERT INTO node VALUES (4, 3)")
    with pytest.raises(quorate.sql.SerializationFailure):
        await one("DELETE FROM node WHERE id = 1")


async def a_serializable_commit_repeats_all_steps(stage, one, other):
    await one(TREE)
    await one("BEGIN ISOLATION LEVEL SERIALIZABLE")
    assert await one("DELETE FROM node WHERE id < 3 RETURNING (SELECT min(id) FROM node)") == 1
    await other("INSERT INTO node VALUES (9)")
    await one("COMMIT")
    assert await other(IDS) == [9]


async def returning_sees_earlier_commits(stage, one, other):
    await one(TREE)
    await one("BEGIN; UPDATE node SET n = 1 WHERE id = 1")
    await other("INSERT INTO pin VALUES (3)")
    assert await one("UPDATE node SET n = 9 WHERE id = 1 RETURNING (SELECT sum(n) FROM node, pin)") == 1


async def returning_has_the_row_that_was_not_skipped(stage, one, other):
    await one(TREE)
    text = """BEGIN; WITH next AS (SELECT id FROM node ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
        UPDATE node SET n = 1 WHERE id IN (SELECT id FROM next) RETURNING (SELECT id FROM next)"""
    assert [await one(text), await other(text)] == [1, 2]


async def an_upsert_that_runs_again_affects_its_rows_once(stage, one, other):
    await one(TREE)
    one.sql._become_strict()
    text = "INSERT INTO node VALUES (1), (4) ON CONFLICT (id) DO UPDATE SET n = node.n + 1 RETURNING n"
    await other(f"BEGIN; {text}")
    assert await after_commit(other, one(text)) == 2


async def each_row_is_returned_by_one_delete_through_an_election(stage, one, other):
    def work(sql, numbers, rng):
        for number in numbers:
            with contextlib.suppress(sqlite3.IntegrityError, quorate.sql.SerializationFailure):
                if rng.random() < 0.3:
                    deleted.extend(sql.execute("DELETE FROM node RETURNING id"))
                else:
                    added.extend(sql.execute("INSERT INTO node SELECT ?, max(id) FROM node RETURNING id", [number]))
            sql.execute("SELECT pg_sleep(?)", [rng.random() / 20])

    await one(TREE)
    added = [(1,), (2,), (3,)]
    deleted = []
    stage.later(0.2, stage.leader().crash)
    rng = random.Random(stage.env.rng.getrandbits(32))
    await asyncio.gather(
        *(asyncio.to_thread(work, run.sql, range(at, 50, 2), rng) for at, run in ((4, one), (5, other)))
    )
    left = [(number,) for number in await one(IDS) or ()]
    assert len(deleted) > 3
    assert sorted(deleted + left) == sorted(added)


@pytest.mark.parametrize(
    "scene",
    [
        a_cascade_waits_for_a_new_child_and_removes_it,
        a_cascade_waits_for_the_removal_of_what_is_in_its_way,
        a_snapshot_cannot_cascade_past_a_later_child,
        a_serializable_commit_repeats_all_steps,
        returning_sees_earlier_commits,
        returning_has_the_row_that_was_not_skipped,
        an_upsert_that_runs_again_affects_its_rows_once,
    ],
)
def test_on_one_node(scene):
    play(scene)


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_on_three_nodes(seed):
    play(each_row_is_returned_by_one_delete_through_an_election, seed, node_count=3)


@pytest.mark.parametrize(
    ("owner", "name", "scene"),
    [
        (ActionQueue, "act", a_cascade_waits_for_a_new_child_and_removes_it),
        (RowNotes, "clear", an_upsert_that_runs_again_affects_its_rows_once),
        (SteppedWrite, "_taken_back", returning_sees_earlier_commits),
    ],
)
def test_a_missing_step_is_found(monkeypatch, owner, name, scene):
    monkeypatch.setattr(owner, name, lambda *_: contextlib.nullcontext())
    with pytest.raises((AssertionError, sqlite3.IntegrityError, sqlite3.ProgrammingError)):
        play(scene)
