"""Transactions that also write temporary tables with foreign keys wait and fail as on PostgreSQL."""

import random

import pytest

from quorate.sql.concurrent import commits
from quorate.sql.concurrent.temporary_tables import TemporaryTables
from quorate.sql.concurrent.writes import LockingStatement
from quorate.sqlbase.core import messages
from tests.contract.interleavings.migrations import FUNCTION
from tests.contract.interleavings.scenarios import READ_COMMITTED, REPEATABLE_READ, ROWS, Scenario, filled, interleaved
from tests.contract.interleavings.test_interleavings import kinds_of
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

REFERENCES = {
    "picks": "ON DELETE CASCADE ON UPDATE CASCADE",
    "wishes": "DEFERRABLE INITIALLY DEFERRED",
    "holds": "DEFERRABLE",
    "moves": "DEFERRABLE INITIALLY DEFERRED",
}
TEMPORARY = [*REFERENCES, "carts"]
MOVE = "UPDATE items SET v = v + NEW.id WHERE id = NEW.cart"
STATEMENTS = [
    "UPDATE items SET v = v + {n} WHERE id = {id}",
    "UPDATE items SET v = v + (SELECT count(*) FROM {child}) WHERE id = {id} RETURNING v",
    "SELECT count(*), sum(cart), (SELECT sum(v) FROM items) FROM {child}",
    "INSERT INTO carts VALUES ({new}, {n})",
    "DELETE FROM carts WHERE id = {id}",
    "UPDATE carts SET id = {new} WHERE id = {id}",
    "INSERT INTO {child} VALUES ({n}, {new}, 0)",
    "UPDATE {child} SET id = id + 1000 * {n}",
    "DELETE FROM {child} WHERE cart > {two}",
    "INSERT INTO moves VALUES ({n}, {id}, 0)",
    "INSERT INTO {child} SELECT {n}, id, v FROM (SELECT * FROM items WHERE id = {id} FOR UPDATE {wait}) i",
    "INSERT INTO wishes SELECT {n} + 100 * id, 1, v FROM (SELECT * FROM items ORDER BY id {lock} {wait}) i",
    "UPDATE carts SET v = v + (SELECT v FROM items WHERE id = {id} {lock}) WHERE id = 1 RETURNING v",
]
TYPED_STATEMENTS = [
    "SET CONSTRAINTS ALL DEFERRED",
    "SET CONSTRAINTS ALL IMMEDIATE",
    "SET CONSTRAINTS holds_key DEFERRED",
    "SET CONSTRAINTS wishes_key IMMEDIATE",
    "SELECT taken({n}, {id})",
    "UPDATE tags SET v = {n}",
    "WITH kept AS (INSERT INTO wishes VALUES ({n}, {id}, 0)) UPDATE items SET v = v + 1 WHERE id = {id}",
]
ROUTINES = [
    """CREATE OR REPLACE FUNCTION taken(n int, item int) RETURNS int LANGUAGE plpgsql AS
    'BEGIN INSERT INTO holds VALUES (n, item, 0); UPDATE items SET v = v + n WHERE id = item; RETURN n; END'""",
    FUNCTION("wished", "INSERT INTO wishes VALUES (NEW.v, 1 + NEW.v % 3, OLD.v)"),
    "CREATE OR REPLACE TRIGGER wishing AFTER UPDATE ON tags FOR EACH ROW EXECUTE FUNCTION wished()",
]


class WithTemporary(Scenario):
    def setup(self, used_tables=ROWS):
        stored = Scenario(self.name, self.level, ["items", "tags"], []).setup(used_tables)
        return ["DROP TABLE IF EXISTS made", *stored, *(ROUTINES if "postgresql" in self.name else ())]

    def session_setup(self, *, is_postgresql):
        texts = [f"DROP TABLE IF EXISTS {table}" for table in TEMPORARY]
        texts += ["CREATE TEMP TABLE carts (id INTEGER PRIMARY KEY, v INT)", "INSERT INTO carts VALUES (1, 0), (2, 0)"]
        for table, options in REFERENCES.items():
            cart = f"cart INT CONSTRAINT {table}_key REFERENCES carts {options}"
            texts.append(f"CREATE TEMP TABLE {table} (id INTEGER PRIMARY KEY, {cart}, v INT)")
        texts.append("INSERT INTO picks VALUES (1, 1, 0)")
        # With this name it fires before the check of the foreign key in PostgreSQL too.
        trigger = 'TRIGGER "Moving" AFTER INSERT ON moves FOR EACH ROW'
        if is_postgresql:
            return [*texts, FUNCTION("moved", MOVE), f"CREATE {trigger} EXECUTE FUNCTION moved()"]
        return ["BEGIN", *texts, f"CREATE TEMP {trigger} BEGIN {MOVE}; END", "COMMIT"]


def generate(seed, dialect):
    rng = random.Random(seed)
    level = rng.choice([READ_COMMITTED, READ_COMMITTED, REPEATABLE_READ])
    forms = STATEMENTS + TYPED_STATEMENTS if dialect == "postgresql" else STATEMENTS
    child = rng.choice(list(REFERENCES))
    numbers = iter(range(5, 100))
    programs = [
        [filled(form, rng, n=next(numbers), child=child) for form in rng.choices(forms, k=rng.randint(2, count_max))]
        for count_max in (8, 4)
    ]
    if level == READ_COMMITTED and rng.random() < 0.25:
        programs[0].insert(rng.randrange(len(programs[0])), f"CREATE TABLE made (c{seed} int)")
    return WithTemporary(f"seed {seed}, {dialect}", level, ["items", "tags", *TEMPORARY], interleaved(programs, rng))


def compare(seeds, postgres, dialect, keyspace=""):
    return kinds_of([generate(seed, dialect) for seed in seeds], postgres, keyspace, dialect)


@pytest.mark.parametrize("dialect", search(["postgresql", "sqlite"], quick_count=1))
@pytest.mark.parametrize("first", search(range(0, 600, 15), quick_count=1))
def test_random_interleavings_differ_only_as_documented(postgres, monkeypatch, first, dialect):
    if first % 2:
        row_count_max = messages.ROW_COUNT_MAX
        lower_limits(monkeypatch)
        monkeypatch.setattr(messages, "ROW_COUNT_MAX", row_count_max)  # it also limits the search for rows in the way
    assert compare(range(first, first + 15), postgres, dialect, "shop" if first % 75 == 60 else "").count([]) >= 11


# Each with a seed that finds it.
BUGS = {
    "orphans commit": (commits.check_temporary_keys, "tx.orphans.check(bool)", "pass", 16),
    "a replay loses a mixed run": (TemporaryTables.begin_run, "self.has_changes = True", "pass", 16),
    "a mixed run hides its orphans": (LockingStatement._try_run, "run.add_temporary_orphans", "id", 16),
}


@pytest.mark.parametrize("name", search(BUGS, quick_count=1))
def test_the_generator_finds_a_planted_bug(postgres, monkeypatch, name):
    *change, seed = BUGS[name]
    compare([seed], postgres, "sqlite")
    plant(monkeypatch, *change)
    with pytest.raises(AssertionError, match="differs"):
        compare([seed], postgres, "sqlite")
