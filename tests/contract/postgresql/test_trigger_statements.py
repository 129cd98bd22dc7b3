"""The statements of a trigger have the outcome that they have in a trigger function of PostgreSQL."""

import random

import pytest

from tests.contract.postgresql.test_own_effects import new_connection, outcome, random_tables
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """DROP TABLE IF EXISTS tree, chain, counts, log, events, a, b CASCADE;
    CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree ON DELETE CASCADE ON UPDATE CASCADE, n int);
    CREATE TABLE chain (id int PRIMARY KEY, up int REFERENCES chain ON DELETE RESTRICT);
    CREATE TABLE counts (id int PRIMARY KEY, n int); CREATE TABLE log (id int); CREATE TABLE events (id int PRIMARY KEY);
    CREATE VIEW shown AS SELECT id FROM events;
    INSERT INTO tree VALUES (1, NULL, 0), (2, 1, 0), (3, 2, 0), (4, NULL, 0), (5, 4, 0);
    INSERT INTO chain VALUES (1, NULL), (2, 1)"""
TABLES = ("tree", "chain", "counts", "log", "events")
EVENT = "AFTER INSERT ON events"
FIRE = "INSERT INTO events VALUES (1), (4) ON CONFLICT (id) DO UPDATE SET id = 0"
UPSERT = "INSERT INTO counts {} ON CONFLICT (id) DO UPDATE SET n = counts.n + 1"
TWICE = UPSERT.format("VALUES (1, 1), (1, 1)")
ONCE = UPSERT.format("VALUES (1, 1), (2, 1)")
COUNT = "INSERT INTO log SELECT count(*) FROM tree"
MOVE = "UPDATE tree SET id = id + 10, up = up + 10, n = up"
CASES = [
    (FIRE, {EVENT: TWICE}),
    (FIRE, {EVENT: UPSERT.format("SELECT n, 1 FROM tree")}),
    (FIRE, {EVENT: f"{ONCE}; {ONCE}; UPDATE counts SET n = n * 2"}),
    (FIRE, {EVENT: ONCE, "BEFORE INSERT ON events": ONCE}),
    (FIRE, {EVENT: TWICE, "BEFORE INSERT ON counts": COUNT}),
    (FIRE, {EVENT: ONCE, "AFTER INSERT ON counts": "UPDATE counts SET n = 7 WHERE id = new.id"}),
    (FIRE, {EVENT: MOVE}),
    (FIRE, {EVENT: "UPDATE tree SET id = -id, n = up"}),
    (FIRE, {EVENT: MOVE, "AFTER UPDATE ON tree": "INSERT INTO log VALUES (new.id)"}),
    (FIRE, {EVENT: "DELETE FROM chain"}),
    (FIRE, {EVENT: "DELETE FROM chain WHERE id = 1; DELETE FROM chain"}),
    (FIRE, {EVENT: f"DELETE FROM tree WHERE id = new.id; {COUNT}"}),
    (FIRE, {EVENT: f"{COUNT}; DELETE FROM tree WHERE id = new.id"}),
    (FIRE, {EVENT: "DELETE FROM tree WHERE id = new.id; INSERT INTO tree VALUES (new.id), (new.id + 1)"}),
    (FIRE, {EVENT: "DELETE FROM tree WHERE id = 1; INSERT INTO tree VALUES (new.id + 10, 1)"}),
    ("DELETE FROM chain", {"AFTER DELETE ON chain": f"DELETE FROM tree WHERE id = 1; {COUNT}"}),
    ("DELETE FROM tree WHERE id < 3 RETURNING id", {"AFTER DELETE ON tree": ONCE}),
    ("DELETE FROM tree WHERE id = 4", {"AFTER DELETE ON tree": COUNT}),
    ("DELETE FROM tree WHERE id = 1", {"AFTER DELETE ON tree": COUNT}),
    ("DELETE FROM tree WHERE id IN (1, 2, 4) RETURNING id", {"AFTER DELETE ON tree": COUNT}),
    ("DELETE FROM tree WHERE id < 3", {"AFTER DELETE ON tree": f"{COUNT}; {ONCE}", "BEFORE DELETE ON tree": ONCE}),
    (MOVE, {"AFTER UPDATE OF id ON tree": "INSERT INTO log SELECT sum(up) * old.id + new.id FROM tree"}),
    ("UPDATE tree SET id = -id, n = up", {"AFTER UPDATE ON tree": "INSERT INTO log SELECT sum(up) FROM tree"}),
    (FIRE, {EVENT: f"DELETE FROM tree WHERE id <= new.id + 1; {COUNT}", "AFTER DELETE ON tree": COUNT}),
    ("INSERT INTO tree VALUES (3)", {"BEFORE INSERT ON tree": "DELETE FROM tree WHERE id < 3"}),
    (FIRE, {EVENT: f"{TWICE} WHERE counts.n > 5"}),
    (FIRE, {EVENT: f"{ONCE} WHERE counts.n > 5"}),
    (FIRE, {EVENT: f"{ONCE}; {TWICE} WHERE counts.n > 5"}),
    (FIRE, {EVENT: f"{ONCE}; {TWICE} WHERE counts.n = 1"}),
    (FIRE, {EVENT: f"{TWICE} WHERE false", "AFTER INSERT ON counts": "UPDATE counts SET n = 7 WHERE id = 9"}),
    (
        UPSERT.format("VALUES (7, 1), (2, 1)"),
        {
            "AFTER INSERT ON counts": "INSERT INTO log VALUES (1)",
            "AFTER INSERT ON log": "INSERT INTO events VALUES (1), (2) ON CONFLICT (id) DO UPDATE SET id = 0 WHERE false",
        },
    ),
    ("INSERT INTO shown VALUES (1)", {"INSTEAD OF INSERT ON shown": TWICE}),
]


def compare(postgresql, schema, triggers, statements, tables):
    with new_connection() as sql:
        sql.execute(schema)
        postgresql.execute(schema)
        for number, (event, body) in enumerate(triggers.items()):
            head = f"CREATE TRIGGER t{number} {event} FOR EACH ROW"
            sql.execute(f"{head} BEGIN {body}; END")
            postgresql.execute(f"""CREATE OR REPLACE FUNCTION f{number}() RETURNS trigger LANGUAGE plpgsql
                AS $$BEGIN {body}; RETURN coalesce(new, old); END$$; {head} EXECUTE FUNCTION f{number}()""")
        assert outcome(sql, statements, tables) == outcome(postgresql, statements, tables)


@pytest.mark.parametrize(("statement", "triggers"), CASES)
def test_each_statement_has_its_own_actions_and_upserted_rows(postgresql, statement, triggers):
    compare(postgresql, SCHEMA, triggers, [statement], TABLES)


def test_a_cascade_in_a_trigger_of_a_migration_has_any_depth(postgresql):
    schema = f"{SCHEMA}; CREATE INDEX ON tree (up); INSERT INTO tree SELECT g, g - 1 FROM generate_series(6, 1200) g"
    triggers = {EVENT: f"DELETE FROM tree WHERE id = new.id; {COUNT}"}
    compare(postgresql, schema, triggers, ["BEGIN", "CREATE TABLE a (id int)", FIRE, "COMMIT"], TABLES)


@pytest.mark.parametrize("seed", search(range(100), quick_count=3))
def test_actions_on_cycles_follow_the_statement_of_a_trigger(postgresql, seed):
    draw = random.Random(seed)
    schema = "; ".join([SCHEMA, *random_tables(draw, "TABLE")])
    write = draw.choice(["DELETE FROM a", "UPDATE a SET id = id + 10"])
    body = [f"{write} WHERE id - new.id IN (0, 1)", "INSERT INTO log SELECT sum(to_a) FROM b"]
    compare(postgresql, schema, {EVENT: "; ".join(draw.sample(body, 2))}, [FIRE], ["a", "b", "log"])
