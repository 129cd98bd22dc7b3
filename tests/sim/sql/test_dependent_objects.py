"""Enum types and owners of sequences change for all clients at once, or not at all."""

import asyncio
import contextlib
import sqlite3

import pytest

from quorate.sql.typed.schema import tables
from tests.searches import search
from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


async def a_new_label_waits_for_writers_of_a_copy(stage, one, other):
    await one("CREATE TYPE size AS ENUM ('s', 'l'); CREATE TABLE kept AS SELECT 'l'::size AS size")
    assert await other("BEGIN; INSERT INTO kept VALUES ('l'); SELECT min(size) FROM kept") == "l"
    altering = one("ALTER TYPE size ADD VALUE 'm' BEFORE 'l'")
    await asyncio.sleep(1)
    await other("COMMIT")
    await altering
    for each in (one, other):
        assert await each("INSERT INTO kept VALUES ('m'); SELECT min(size) FROM kept") == "m"


async def a_sequence_exists_as_long_as_its_owner(stage, one, other):
    await one("ALTER SEQUENCE invoice OWNED BY t.number")
    dropping = other("DROP TABLE t")
    stage.later(stage.env.rng.random() / 30, stage.leader().crash)
    with contextlib.suppress(sqlite3.OperationalError):
        await dropping
    await asyncio.sleep(10)
    table_count = await one("SELECT count(*) FROM sqlite_schema WHERE name = 't'")
    assert await one("SELECT count(*) FROM quorate_sequences") == table_count
    await one("DROP TABLE IF EXISTS t")
    assert await other("SELECT count(*) FROM quorate_sequences") == 0


def test_a_new_label_reaches_all_clients():
    play(a_new_label_waits_for_writers_of_a_copy)


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_an_owner_and_its_sequence_are_dropped_together_during_an_election(seed):
    play(a_sequence_exists_as_long_as_its_owner, seed, node_count=3)


def test_a_forgotten_sequence_is_found(monkeypatch):
    monkeypatch.setattr(tables, "drop_owned", lambda *_: None)
    with pytest.raises(AssertionError):
        play(a_sequence_exists_as_long_as_its_owner, node_count=3)
