"""Effects happen once, and for the right rows, also beside other connections and when a statement runs again."""

import asyncio

import pytest

from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

BUSY_KEYS = "SELECT ARRAY(SELECT k FROM generate_series(1, 4) AS k WHERE NOT pg_try_advisory_xact_lock(k))"
FREE_ROWS = "SELECT ARRAY(SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED)"
MORE_ROWS = "INSERT INTO t (n) VALUES (7), (8), (9)"


async def the_locks_are_those_of_the_selected_rows(stage, one, other):
    await one(MORE_ROWS)
    for text, keys, free_rows in [
        ("SELECT 1 FROM pg_advisory_xact_lock(3)", [3], [1, 2, 3, 4]),
        ("SELECT count(*) FROM (SELECT pg_advisory_xact_lock(id) FROM t WHERE n > 8) AS q", [1, 4], [1, 2, 3, 4]),
        ("SELECT id FROM t WHERE pg_try_advisory_xact_lock(id) AND n = 8", [3], [1, 2, 3, 4]),
        ("SELECT pg_advisory_xact_lock(id) FROM t ORDER BY n LIMIT 1 FOR UPDATE", [2], [1, 3, 4]),
        ("SELECT 1 FROM (SELECT pg_advisory_xact_lock(id) FROM t WHERE n = 9) q, abs(1) FOR UPDATE", [4], [1, 2, 3]),
    ]:
        await one("BEGIN")
        await one(text)
        assert (await other(BUSY_KEYS), await other(FREE_ROWS)) == (keys, free_rows), text
        await one("ROLLBACK")


async def rows_that_are_not_fetched_have_their_effects(stage, one, other):
    text = "SELECT CASE WHEN k > 998 THEN pg_advisory_lock(k - 998) END FROM generate_series(1, 1000) AS k"
    await asyncio.to_thread(lambda: one.sql.execute(text).close())
    assert await other(BUSY_KEYS) == [1, 2]


async def a_row_that_no_longer_matches_has_no_effect(stage, one, other):
    await one(MORE_ROWS)
    await one("BEGIN; UPDATE t SET n = 0 WHERE id = 4")
    await other("UPDATE t SET n = 0 WHERE id = 2")
    await one("UPDATE t SET n = 1 WHERE n IN (7, 8) AND pg_try_advisory_xact_lock(id)")
    await other("INSERT INTO t (id) VALUES (9)")
    await one("INSERT INTO t (id) VALUES (9) ON CONFLICT DO NOTHING RETURNING pg_advisory_lock(1)")
    assert await other(BUSY_KEYS) == [3]


async def a_wait_for_a_row_does_not_take_a_lock_twice(stage, one, other):
    await other("BEGIN; UPDATE t SET n = 11")
    waiting = one("SELECT n, pg_advisory_lock(id) FROM t ORDER BY n FOR UPDATE")
    await asyncio.sleep(1)
    await other("COMMIT")
    assert await waiting == 11
    assert [await one("SELECT pg_advisory_unlock(1)") for _ in range(2)] == [True, False]


async def a_statement_that_needs_the_database_has_its_effects_once(stage, one, other):
    assert await one("SELECT nextval('invoice'), pg_advisory_lock(1), nextval('t_id_seq')") == 15
    assert [await one("SELECT pg_advisory_unlock(1)") for _ in range(2)] == [True, False]
    assert await one("SELECT nextval('invoice')") == 20


async def the_check_of_a_serializable_commit_has_no_effects(stage, one, other):
    await one(MORE_ROWS)
    await one("BEGIN ISOLATION LEVEL SERIALIZABLE")
    await one("UPDATE t SET n = 0 WHERE n = 10 AND pg_try_advisory_lock(id)")
    await one("UPDATE t SET n = 0 WHERE id = 2")
    await other("UPDATE t SET n = 0 WHERE id = 3")
    await one("COMMIT")
    assert [await one("SELECT pg_advisory_unlock(1)") for _ in range(2)] == [True, False]


async def an_unused_setting_is_changed(stage, one, other):
    await one("SELECT 1 FROM set_config('lock_timeout', '2s', false)")
    assert await one("SHOW lock_timeout") == "2s"


@pytest.mark.parametrize(
    "scene",
    [
        the_locks_are_those_of_the_selected_rows,
        rows_that_are_not_fetched_have_their_effects,
        a_row_that_no_longer_matches_has_no_effect,
        a_wait_for_a_row_does_not_take_a_lock_twice,
        a_statement_that_needs_the_database_has_its_effects_once,
        the_check_of_a_serializable_commit_has_no_effects,
        an_unused_setting_is_changed,
    ],
)
def test_effects_beside_another_connection(scene):
    play(scene)
