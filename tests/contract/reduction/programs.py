"""Generates requests whose statements meet in many ways, and prepares both databases for them.

No result has a new id, because the search may skip orders that differ only in those. Their order does show.
"""

import contextlib
import random
import sqlite3
from typing import NamedTuple

import psycopg

ERRORS = (sqlite3.Error, psycopg.Error)
SCHEMA = [
    "CREATE TABLE shelf (id serial PRIMARY KEY, code text UNIQUE, n int)",
    "CREATE TABLE item (id serial PRIMARY KEY, shelf int REFERENCES shelf ON DELETE CASCADE, tag text, n int)",
    "CREATE TABLE label (item int REFERENCES item ON DELETE SET NULL, tag text)",
    "CREATE TABLE loan (code text REFERENCES shelf (code) DEFERRABLE INITIALLY DEFERRED, tag text)",
    "CREATE TABLE seat (id int PRIMARY KEY, name text, n int, is_taken boolean)",
    "CREATE UNIQUE INDEX seat_n ON seat (n) WHERE is_taken",
    "CREATE TABLE member (name text)",
    "CREATE UNIQUE INDEX member_name ON member (lower(name))",
    "CREATE TABLE sale (shelf int)",
    "CREATE SEQUENCE numbers",
    "CREATE VIEW stock AS SELECT n AS id, code FROM shelf",
]
COUNT_SALE = "UPDATE shelf SET n = n + 1 WHERE id = NEW.shelf;"
OF_QUORATE = [f"CREATE TRIGGER sold AFTER INSERT ON sale BEGIN {COUNT_SALE} END"]
OF_POSTGRESQL = [
    f"CREATE FUNCTION sold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {COUNT_SALE} RETURN NEW; END $$",
    "CREATE TRIGGER sold AFTER INSERT ON sale FOR EACH ROW EXECUTE FUNCTION sold()",
    "CREATE FUNCTION fill(int) RETURNS int LANGUAGE sql AS 'UPDATE shelf SET n = n + 1 WHERE id = $1 RETURNING n'",
    "SELECT setval('shelf_id_seq', 10), setval('item_id_seq', 10)",
]
TABLES = ["label", "loan", "item", "shelf", "seat", "member", "sale"]
FIXTURES = [
    *(f"DELETE FROM {table}" for table in TABLES),
    "INSERT INTO shelf VALUES (1, 'a', 0), (2, 'b', 1)",
    "INSERT INTO item VALUES (1, 1, 'x', 0), (2, 2, 'y', 1)",
    "INSERT INTO label VALUES (1, 'x')",
    "INSERT INTO seat VALUES (1, 'a', 0, false), (2, 'b', 0, false)",
    "SELECT setval('numbers', 1)",
]
CONTENT = """
SELECT concat('shelf ', code, ' ', n) FROM shelf
UNION ALL SELECT concat('item ', code, ' ', tag, ' ', item.n) FROM item LEFT JOIN shelf ON shelf.id = item.shelf
UNION ALL SELECT concat('label ', item, tag) FROM label UNION ALL SELECT concat('loan ', code, tag) FROM loan
UNION ALL SELECT concat('seat ', id, name, n, is_taken) FROM seat UNION ALL SELECT name FROM member ORDER BY 1"""

# LAST is the id of the shelf that the request has inserted last.
SHELVES = [
    "SELECT n FROM shelf WHERE id = {id}",
    "SELECT n FROM shelf WHERE code = '{code}'",
    "SELECT code FROM shelf WHERE n = {n} ORDER BY id",
    "SELECT code FROM shelf WHERE id = {id} OR n IN ({n}, 7) ORDER BY id",
    "SELECT count(*) FROM shelf WHERE NOT (id = {id})",
    "SELECT count(*) FROM stock WHERE id = {n}",
    "SELECT code FROM shelf WHERE n = {n} ORDER BY id FOR UPDATE SKIP LOCKED",
    "SELECT n FROM shelf WHERE id = '{id}' FOR UPDATE",
    "UPDATE shelf SET n = {n} WHERE id = {id}",
    "UPDATE shelf SET n = n + 1 WHERE code = '{code}'",
    "UPDATE shelf SET n = 2 WHERE n = {n}",
    "UPDATE shelf SET code = '{code}' WHERE id = {id}",
    "UPDATE shelf SET n = {n} WHERE id = LAST",
    "INSERT INTO shelf (code, n) VALUES ('{code}', {n}) RETURNING id",
    "INSERT INTO shelf (code, n) VALUES ('{tag}', {n}) RETURNING id",
    "INSERT INTO shelf (code, n) VALUES ('{code}', 0) ON CONFLICT (code) DO UPDATE SET n = {n}",
    "DELETE FROM shelf WHERE code = '{code}'",
    "INSERT INTO sale VALUES ({id})",
]
CHILDREN = [
    "SELECT tag FROM item WHERE shelf = {id} ORDER BY id",
    "SELECT s.n FROM item i JOIN shelf s ON s.id = i.shelf WHERE i.id = {id}",
    "SELECT tag FROM shelf s LEFT JOIN item i ON s.id = i.shelf AND s.n = {n} ORDER BY 1",
    "SELECT code FROM shelf s WHERE NOT EXISTS (SELECT 1 FROM item WHERE shelf = s.id AND n = {n}) ORDER BY 1",
    "SELECT count(item) FROM label WHERE tag = 'x'",
    "INSERT INTO item (shelf, tag, n) VALUES ({id}, '{tag}', {n})",
    "INSERT INTO item (shelf, tag, n) SELECT id, '{tag}', n FROM shelf WHERE code = '{code}'",
    "INSERT INTO label VALUES ({id}, 'x')",
    "INSERT INTO loan VALUES ('{code}', '{tag}')",
    "UPDATE item SET shelf = {id} WHERE tag = 'x'",
    "UPDATE item SET n = s.n FROM shelf s WHERE s.id = item.shelf AND s.code = '{code}'",
    "UPDATE shelf SET n = {n} WHERE id = {id}",
    "UPDATE shelf SET code = 'c' WHERE id = {id}",
    "DELETE FROM shelf WHERE id = {id}",
    "DELETE FROM item WHERE n = {n}",
]
KEYS = [
    "UPDATE seat SET is_taken = true WHERE id = {id}",
    "UPDATE seat SET n = {n} WHERE name = '{code}'",
    "UPDATE seat SET id = 3 WHERE id = {id}",
    "DELETE FROM seat WHERE name = '{code}'",
    "INSERT INTO seat VALUES ({n} + 1, '{code}', 0, false) ON CONFLICT DO NOTHING",
    "INSERT INTO seat VALUES (3, '{code}', {n}, true)",
    "SELECT name FROM seat WHERE id = 3 OR id = {id} ORDER BY id",
    "SELECT count(*) FROM seat WHERE is_taken = true",
    "INSERT INTO member VALUES ('A')",
    "INSERT INTO member VALUES ('{code}')",
    "SELECT nextval('numbers')",
]


class Request(NamedTuple):
    statements: list[str]
    # Without one, each statement commits by itself.
    level: str = ""

    @property
    def steps(self):
        return [*self.statements, "COMMIT"] if self.level else self.statements


def generate(seed, more_forms=()):
    rng = random.Random(seed)
    forms = rng.choice([[*SHELVES, *more_forms], CHILDREN, KEYS])
    level = rng.choice(["", "read committed", "read committed", "repeatable read", "serializable"])
    program = {}
    for name, step_count in zip("123", rng.choice([(3, 3), (3, 3), (2, 4), (2, 2, 1)]), strict=False):
        own_level = level if step_count > 1 and rng.random() < 0.8 else ""
        statements = [
            rng.choice(forms).format(
                id=rng.randint(1, 2), n=rng.randint(0, 2), code=rng.choice("abc"), tag=f"{name}{at}"
            )
            for at in range(step_count - 1 if own_level else step_count)
        ]
        program[name] = Request(statements, own_level)
    return program


class Answer(NamedTuple):
    text: str
    rows: list[tuple]
    # What the request sees of it.
    seen: str
    has_failed: bool


def perform(connection, request):
    """Yield the answer to each step. An error ends a transaction."""
    last_id = 1
    if request.level:
        connection.execute(f"BEGIN ISOLATION LEVEL {request.level}")
    for step in request.steps:
        text = step.replace("LAST", str(last_id))
        try:
            cursor = connection.execute(text)
        except ERRORS as error:
            assert error.sqlstate[:2] in ("23", "40", "55"), (text, error)
            with contextlib.suppress(*ERRORS):
                connection.execute("ROLLBACK")
            yield Answer(text, [], error.sqlstate, has_failed=True)
            if request.level:
                return
            continue
        rows = cursor.fetchall() if cursor.description else []
        if text.endswith("RETURNING id"):
            [(last_id,)] = rows
        yield Answer(text, rows, repr(rows if text.startswith("SELECT") else cursor.rowcount), has_failed=False)
