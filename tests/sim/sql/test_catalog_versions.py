"""pg_catalog follows the definitions of other connections, and reading it keeps none of them waiting."""

import asyncio

import pytest

from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

HAS_NOTE = "SELECT count(*) FROM information_schema.columns WHERE column_name = 'note'"


async def a_definition_appears_with_its_commit(stage, one, other):
    await other("BEGIN; CREATE TABLE later (note text)")
    assert (await one("SELECT to_regclass('later')"), await one(HAS_NOTE), await other(HAS_NOTE)) == (None, 0, 1)
    oid = await other("SELECT 'later'::regclass::oid")
    await other("COMMIT")
    assert await one("SELECT to_regclass('later')") == "later"
    assert await one("SELECT 'later'::regclass::oid") == oid
    await one("BEGIN")
    await other("CREATE SEQUENCE fresh")
    assert await one("SELECT to_regclass('fresh')") == "fresh"
    await other("DROP TABLE later")
    assert await one(HAS_NOTE) == 0
    await one("COMMIT")


async def a_migration_that_reads_it_does_not_block_writers(stage, one, other):
    await one("BEGIN; CREATE TABLE later (note text)")
    await one("INSERT INTO later SELECT relname FROM pg_class WHERE relname = 't'")
    await other("UPDATE t SET n = nextval('invoice')")
    await one("COMMIT")
    assert await other("SELECT note FROM later") == "t"


async def a_serializable_reader_commits_beside_writers(stage, one, other):
    await one("CREATE TABLE later (note text)")
    await one("BEGIN ISOLATION LEVEL SERIALIZABLE")
    await one(HAS_NOTE)
    await one("INSERT INTO later SELECT relname FROM pg_class WHERE relname = 't'")
    await other("UPDATE t SET n = 0")
    await one("COMMIT")
    assert await other("SELECT note FROM later") == "t"


async def a_set_idle_timeout_ends_the_transaction(stage, one, other):
    await one("BEGIN; SET LOCAL idle_in_transaction_session_timeout = '2s'; UPDATE t SET n = 0")
    await asyncio.sleep(8)
    assert await other("SELECT n FROM t FOR UPDATE NOWAIT") == 10


@pytest.mark.parametrize(
    "scene",
    [
        a_definition_appears_with_its_commit,
        a_migration_that_reads_it_does_not_block_writers,
        a_serializable_reader_commits_beside_writers,
        a_set_idle_timeout_ends_the_transaction,
    ],
)
def test_two_connections(scene):
    play(scene)
