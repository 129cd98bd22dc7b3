"""Generates interleavings of one migration with two transactions of an application, in PostgreSQL's dialect."""

import random
import re

from tests.contract.interleavings.differences import OTHER_ERROR, WAITS, Comparison, statements
from tests.contract.interleavings.postgres import OTHER_WAITER
from tests.contract.interleavings.scenarios import READ_COMMITTED, Scenario, filled, interleaved

FUNCTION = "CREATE OR REPLACE FUNCTION {}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {}; RETURN NEW; END'".format
SETUP = [
    "DROP MATERIALIZED VIEW IF EXISTS totals",
    "DROP TABLE IF EXISTS made, visits, shops, notes, events",
    "DROP SEQUENCE IF EXISTS numbers, codes, fresh",
    "CREATE SEQUENCE numbers",
    "CREATE SEQUENCE codes",
    "CREATE TABLE shops (id int PRIMARY KEY, v int)",
    "CREATE TABLE visits (id serial PRIMARY KEY, shop int REFERENCES shops ON DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE notes (id int, v int DEFAULT 1)",
    "CREATE TABLE events (id int, v int)",
    "INSERT INTO shops VALUES (1, 10), (2, 20), (3, 30)",
    "INSERT INTO visits (shop) VALUES (1)",
    "INSERT INTO notes VALUES (1, 1), (2, 2)",
    FUNCTION("doubled", "NEW.v := 2 * NEW.v"),
    FUNCTION("audited", "INSERT INTO events VALUES (NEW.id, NEW.v)"),
]
ADD = "UPDATE shops SET v = v + {n} WHERE id = {id} RETURNING *"
IMPORT = "INSERT INTO events SELECT {n}, generate_series(1, 5)"
NOTE = "INSERT INTO notes (id) VALUES ({n}) RETURNING *"
VISIT = "INSERT INTO visits (id, shop) VALUES ({n}, {id})"
# Topic → the statements of the migration, and those of the application.
TOPICS = {
    "sequences": (
        [
            "CREATE SEQUENCE fresh",
            "CREATE TABLE made (id int PRIMARY KEY, v serial)",
            "ALTER SEQUENCE codes RESTART {n}",
            "ALTER SEQUENCE codes INCREMENT {n}",
            "DROP SEQUENCE codes",
            "ALTER TABLE notes ALTER v SET DEFAULT nextval('numbers')",
            "SELECT nextval('numbers')",
            "SELECT nextval('codes')",
        ],
        ["SELECT nextval('numbers')", "SELECT nextval('codes')", "SELECT setval('numbers', {n})", IMPORT],
    ),
    "columns and constraints": (
        [
            "ALTER TABLE notes ADD c{n} int DEFAULT {n}",
            "ALTER TABLE notes ALTER v SET DEFAULT {n}",
            "ALTER TABLE notes ALTER v TYPE bigint USING v + {n}",
            "ALTER TABLE notes ADD CHECK (id < 8)",
            "CREATE UNIQUE INDEX ON notes (v)",
            "TRUNCATE notes",
            "CREATE TABLE made (v int)",
        ],
        [NOTE, "DELETE FROM notes WHERE id = {two} RETURNING *", ADD, IMPORT, IMPORT, "SELECT count(*) FROM events"],
    ),
    "parents": (
        ["ALTER TABLE shops ADD c{n} int", "CREATE INDEX ON shops (v)", "LOCK shops IN EXCLUSIVE MODE"],
        [ADD, ADD, VISIT, IMPORT],
    ),
    "triggers": (
        [
            "CREATE TRIGGER t{n} BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION doubled()",
            "CREATE TRIGGER t{n} AFTER UPDATE ON shops FOR EACH ROW EXECUTE FUNCTION audited()",
            FUNCTION("doubled", "NEW.v := {n}"),
        ],
        [NOTE, ADD, IMPORT],
    ),
    "copies": (
        [
            "CREATE TABLE made AS SELECT * FROM shops",
            "CREATE MATERIALIZED VIEW totals AS SELECT sum(v) FROM shops",
            "SELECT sum(v) FROM made",
            "SELECT count(*) FROM events",
        ],
        [ADD, VISIT, IMPORT, "DELETE FROM shops WHERE id = 3"],
    ),
    "definitions without an effect": (
        ["DROP TABLE IF EXISTS made", "ALTER TABLE notes ADD CHECK (id < 0)", "CREATE TABLE notes (v int)", ADD, VISIT],
        [ADD, VISIT, IMPORT],
    ),
    "locking clauses": (
        [
            "TRUNCATE notes",
            "TRUNCATE notes",
            "SELECT * FROM shops WHERE id = {id} FOR UPDATE NOWAIT",
            "SELECT * FROM shops ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        ],
        [ADD, IMPORT],
    ),
}
UNLOCKED_SEQUENCE = "unlocked sequence"


class Migration(Scenario):
    def setup(self, used_tables=()):
        return SETUP

    def final_queries(self):
        return [*super().final_queries()[:-1], "SELECT nextval('numbers')"]


def generate(seed):
    rng = random.Random(seed)
    topic = [*TOPICS][seed % len(TOPICS)]
    definitions, writes = TOPICS[topic]
    numbers = iter(range(5, 100))
    programs = (
        [filled(form, rng, n=next(numbers)) for form in rng.choices(forms, k=rng.randint(1, count_max))]
        for forms, count_max in ((definitions, 3), (writes, 5), (writes, 3))
    )
    tables = ["shops", "visits", "notes", "events", "numbers"]
    return Migration(f"seed {seed}, {topic}", READ_COMMITTED, tables, interleaved(programs, rng))


class MigrationComparison(Comparison):
    """It also knows the differences that the manual states for definitions."""

    def kind_for(self, session, ours, theirs):
        migration = [move.text for move in self.ours[: self.at + 1] if move.session == 0]
        if session == 0 and theirs == WAITS and re.match("(ALTER|DROP) SEQUENCE", migration[-1]):
            return UNLOCKED_SEQUENCE
        if (ours, theirs) == ("42P01", "XX000"):  # the sequence was dropped during the wait
            return OTHER_ERROR
        # The inserter of a child passes a migration that is still waiting for the writers of the parent.
        is_queued = len(statements(self.ours[: self.at + 1], 0)) < len(migration)
        if is_queued and (ours, theirs) == (1, WAITS) and "INTO visits" in self.ours[self.at].text:
            return OTHER_WAITER
        return super().kind_for(session, ours, theirs)
