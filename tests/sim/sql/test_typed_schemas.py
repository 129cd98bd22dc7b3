"""Typed constraints, term indexes and alterations while locks are lost, and bugs in them that must be found."""

import contextlib
import itertools
import sqlite3
from functools import partial

import pytest

import quorate.sql
from quorate.node.server.sql.replayer import Replayer
from quorate.sim.failures import ProgramFailed
from quorate.sql.concurrent import commits, row_keys
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import SerializationFailure
from quorate.sql.typed.schema import index_texts
from quorate.sql.typed.schema.editor import Editor
from tests.searches import search, sized
from tests.sim.sql.row_campaign import RowCampaign, run_row_campaign
from tests.sim.sql.test_planted_bugs import plant
from tests.sim.sql.test_row_locks import simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

SCHEMA = """CREATE TABLE stays (id serial PRIMARY KEY, room int, a int, b int, seat int UNIQUE INITIALLY DEFERRED,
    EXCLUDE USING gist (room WITH =, int4range(a, b) WITH &&));
CREATE TABLE notes (id serial PRIMARY KEY, name text, price numeric UNIQUE CHECK (price > 0), body text, n int);
CREATE UNIQUE INDEX one_name ON notes (lower(name)) NULLS NOT DISTINCT;
CREATE INDEX words ON notes USING gin (to_tsvector('simple', body))"""


@contextlib.contextmanager
def typed(sql):
    """Run typed statements in the transaction of a connection that is otherwise untyped."""
    sql._become_typed()
    try:
        yield sql
    finally:
        sql._typed = None


class TypedCampaign(RowCampaign):
    def create(self, sql):
        source = sql.blocking.ranges(self.keyspace) if self.keyspace else sql.blocking
        with contextlib.closing(quorate.sql.open(source, "app", dialect="postgresql")) as first:
            first.executescript(SCHEMA)
        super().create(sql)

    def relate(self, sql, _number):
        rng = self.rng
        for _ in range(rng.randint(1, 3)):
            start, body = rng.randrange(6), " ".join(rng.sample("wxyz", 2))
            name, price = (
                rng.choice(["NULL", *map(repr, "äÄbcdefg")]),
                f"'{rng.randint(1, 4)}.{'0' * rng.randint(1, 3)}'",
            )
            statements = [
                f"INSERT INTO stays (room, a, b, seat) VALUES ({rng.randrange(2)}, {start}, {start + 2}, {rng.randrange(6)})",
                f"UPDATE stays SET b = b + 1, seat = 5 - seat WHERE a = {start}",
                f"INSERT INTO notes (name, price, body) VALUES ({name}, {price}, '{body}') ON CONFLICT DO NOTHING",
                f"UPDATE notes SET body = '{body}' WHERE price = {price}",
                f"DELETE FROM {rng.choice(['stays', 'notes'])} WHERE id % 2 = {start % 2}",
            ]
            with typed(sql) if sql.isolation and rng.random() < 0.7 else contextlib.nullcontext():
                sql.execute(rng.choices(statements, [3, 1, 4, 2, 3])[0])
            self.think()

    def transfer(self, sql, number):
        self.check_typed(sql)
        super().transfer(sql, number)

    def alter(self, sql, number):
        statements = [
            f"ALTER TABLE notes ALTER n TYPE {self.rng.choice(['int', 'numeric'])}",
            f"ALTER TABLE stays ADD c{number} int DEFAULT 1, ALTER c{number} DROP DEFAULT",
            "CREATE INDEX CONCURRENTLY ON notes (upper(body))",
            "TRUNCATE notes",
        ]
        if sql.isolation:
            with typed(sql):
                sql.execute(self.rng.choice(statements))
            self.think()

    def check_typed(self, sql):
        for one, other in itertools.combinations(sql.execute("SELECT room, a, b, seat FROM stays").fetchall(), 2):
            assert one[3] != other[3], "a seat is taken twice"
            assert one[0] != other[0] or one[2] <= other[1] or other[2] <= one[1], "two stays overlap"
        rows = sql.execute(
            "SELECT 0, id, body FROM notes UNION ALL SELECT 1, row, term FROM quorate_terms_0_words"
        ).fetchall()
        words, terms = ({(row, word) for side, row, text in rows if side == n for word in text.split()} for n in (0, 1))
        assert words == terms, "the terms are not those of the rows"

    def check_rows(self, sql):
        self.check_typed(sql)
        super().check_rows(sql)


@pytest.mark.parametrize("seed", search([4, *range(4), 5, 14, 24], quick_count=1))
def test_typed_constraints_and_terms_hold_under_faults(seed, monkeypatch):
    counts = run_row_campaign(seed, monkeypatch, sized(quick=100, soak=200), kind=TypedCampaign)
    assert any("struck" in name for name in counts)


@pytest.mark.long
@pytest.mark.parametrize("seed", [4, 14, 34])
def test_without_faults_typed_writers_fail_only_by_deadlock_or_their_level(seed, monkeypatch):
    counts = run_row_campaign(seed, monkeypatch, has_faults=False, kind=TypedCampaign)
    assert counts.keys() <= {"ok", "fail", "Deadlock", "SerializationFailure"}


STAY = "INSERT INTO stays VALUES ({}, 1, 1, 3, NULL)".format
# What follows the first stay, before and after its locks are lost.
LOSSES = {
    "rows": ("", "COMMIT", quorate.sql.IntegrityError),
    "a later branch": ("", "CREATE TABLE other (n); COMMIT", quorate.sql.IntegrityError),
    "an earlier branch": ("; CREATE TABLE other (n)", "COMMIT", SerializationFailure),
}


@pytest.mark.parametrize("case", LOSSES)
@simulated
async def test_a_conflict_is_found_after_lost_locks(bed, case):
    before, after, expected = LOSSES[case]
    await bed.begin("ALTER DATABASE UPGRADE", SCHEMA, "COMMIT", dialect="postgresql")
    host, outcome = await bed.elsewhere(STAY(1) + before, after)
    host.pause()
    bed.depose()
    other = await bed.begin(STAY(2), "COMMIT")
    host.resume()
    await bed.until(lambda: outcome)
    assert (outcome, await other("SELECT id FROM stays")) == ([expected], [(2,)])


@simulated
async def test_an_equal_decimal_waits_through_an_election(bed):
    await bed.begin("ALTER DATABASE UPGRADE", SCHEMA, "COMMIT", dialect="postgresql")
    insert = "INSERT INTO notes (name, price) VALUES ('{0}', '{0}') ON CONFLICT DO NOTHING RETURNING 1".format
    first = await bed.begin(insert("1.0"))
    waiter = (await bed.begin())(insert("1.00"))
    await bed.until(lambda: bed.waiter_count() or waiter.done())
    bed.depose()
    await first("COMMIT")
    assert await waiter == []


LOSS = partial(test_a_conflict_is_found_after_lost_locks, case="rows")
# The function, its right and its wrong text, and a test that finds it; otherwise the campaign does.
BUGS = {
    "the node checks no exclusion": (Replayer.maybe_add, "is_added &=", "_ =", LOSS),
    "a client checks no exclusion": (commits.check_references, "raise exclusion.error()", "pass", LOSS),
    "a branch forgets the conflicts of its log": (
        RowTransaction._end_log,
        ".add(rowid)",
        "",
        partial(LOSS, case="a later branch"),
    ),
    "equal decimals have different locks": (
        row_keys._comparable,
        "library.equality_key(collation, value)",
        "value",
        test_an_equal_decimal_waits_through_an_election,
    ),
    "a replay runs the triggers of terms": (Workspace.replay, "one.has_terms", "False", None),
    "an update leaves old terms": (index_texts._term_statements, "{remove}; {add}", "{add}", None),
    "an alteration locks no table": (Editor.lock, "lock_for_definition(wanted)", "lock_for_definition({})", None),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_the_bug_is_found(name, monkeypatch):
    *change, finder = BUGS[name]
    plant(monkeypatch, *change)

    def search_seeds():
        for seed in range(4, 200, 30):
            run_row_campaign(seed, monkeypatch, has_faults=False, kind=TypedCampaign)

    with pytest.raises((AssertionError, sqlite3.DatabaseError, ProgramFailed)) as found:
        (finder or search_seeds)()
    print(name, "→", repr(found.value)[:200])
