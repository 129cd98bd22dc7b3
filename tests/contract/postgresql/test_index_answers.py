"""An index never changes an answer."""

import json
import random

import pytest
from psycopg.types.json import set_json_loads

from quorate.sql.typed.schema import index_texts
from tests.contract.postgresql.test_own_effects import new_connection
from tests.searches import search

SCHEMA = """
CREATE EXTENSION pg_trgm;
CREATE TABLE doc (id int PRIMARY KEY, title text, tags text[], data jsonb, amount numeric, sizes float8[],
  up int REFERENCES doc ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE log (id int);
INSERT INTO doc VALUES (1, 'Apple pie', '{a}', '{"k": [1], "\\"doc\\".k": [2]}', 1.0, '{0}', NULL),
  (2, 'banana', '{a,b}', '{"k": [2]}', 1.00, '{1.5}', 1), (3, NULL, NULL, NULL, NULL, NULL, 2);
INSERT INTO log VALUES (1), (9)
"""
INDEXES = """
CREATE INDEX by_tags ON doc USING gin (tags); CREATE INDEX ON doc USING gin (data, sizes);
CREATE INDEX ON doc USING gin ((data -> 'k')); CREATE INDEX ON doc USING gin (coalesce(tags, '{none}'));
CREATE INDEX ON doc USING gin (title gin_trgm_ops) WHERE id > 1;
CREATE INDEX ON doc USING gin (to_tsvector('english', coalesce(title, '')));
CREATE INDEX ON doc (coalesce(title, 'none')); CREATE INDEX ON doc (title COLLATE "C"); CREATE INDEX ON doc (title);
CREATE INDEX ON doc (amount); CREATE INDEX ON doc (id) WHERE amount = 1; CREATE INDEX ON doc ((amount * 2), title)
"""
UPSERT = "INSERT INTO doc VALUES (1, 'cherry', '{c}', '[3]') ON CONFLICT (id) DO UPDATE SET amount = 5 WHERE "
OUTER = "SELECT log.id FROM log LEFT JOIN doc ON doc.id = log.id "
VIEW = "CREATE VIEW tagged AS SELECT * FROM doc WHERE tags @> '{b}'; "
SCRIPTS = [
    UPSERT + "excluded.data @> '[3]'",
    UPSERT + "excluded.tags && '{c}' AND doc.tags && '{a}'",
    UPSERT + "excluded.title LIKE 'cher%'",
    OUTER + "WHERE coalesce(tags, '{none}') @> '{none}'",
    OUTER + "WHERE to_tsvector('english', coalesce(title, '')) @@ to_tsquery('english', 'pie | !apple')",
    OUTER + "WHERE coalesce(title, 'none') = 'none'",
    OUTER + "JOIN log other ON coalesce(tags, '{none}') @> '{none}'",
    OUTER + "AND tags @> '{b}' WHERE doc.id IS NULL",
    "SELECT log.id FROM doc FULL JOIN log USING (id) WHERE coalesce(tags, '{none}') <@ '{none}'",
    "SELECT id FROM doc WHERE NOT (tags @> '{b}' OR title LIKE '%nan%')",
    "SELECT id FROM doc WHERE (tags @> '{b}') IS NULL",
    "SELECT id FROM doc WHERE data -> '\"doc\".k' @> '[2]'",
    "SELECT id FROM doc WHERE title ILIKE '%APPLE%'",
    "SELECT id FROM doc d (id, tags, title) WHERE title @> '{b}'",
    "SELECT id FROM doc WHERE EXISTS (SELECT 1 FROM doc d WHERE d.tags @> doc.tags AND d.id <> doc.id)",
    "SELECT id FROM doc GROUP BY id HAVING EXISTS (SELECT 1 FROM doc d WHERE d.title LIKE max(doc.title))",
    "SELECT amount, amount * 2 FROM doc WHERE amount = 1",
    "SELECT a.id, b.id FROM doc a JOIN doc b USING (amount)",
    "SELECT id FROM doc WHERE (amount * 2, title) IN (SELECT 2, 'banana')",
    "SELECT min(title), max(title COLLATE \"C\") FROM doc WHERE title > 'a'",
    "CREATE SEQUENCE s; SELECT id FROM doc WHERE data -> 'k' @> to_jsonb(nextval('s'))",
    "UPDATE doc SET tags = tags || '{b}' WHERE tags && '{a,b}' RETURNING tags @> '{b}'",
    "UPDATE doc SET id = id + 10; SELECT id FROM doc WHERE tags @> '{a}'",
    "DELETE FROM doc WHERE tags @> '{a}' RETURNING id",
    "ALTER TABLE doc RENAME TO d; UPDATE d SET tags = '{b}'; SELECT id FROM d WHERE tags @> '{b}'; ALTER TABLE d RENAME TO doc",
    "ALTER TABLE doc RENAME tags TO t; UPDATE doc SET t = '{b}'; SELECT id FROM doc WHERE t @> '{b}'",
    VIEW + "ALTER TABLE doc ADD more int; DROP INDEX IF EXISTS by_tags; SELECT * FROM tagged",
    VIEW + "ALTER INDEX IF EXISTS by_tags RENAME TO other; SELECT id FROM tagged",
    VIEW + "DROP INDEX IF EXISTS by_tags; CREATE INDEX by_tags ON doc USING gin (sizes); SELECT id FROM tagged",
]


@pytest.fixture(scope="module")
def plain():
    with new_connection() as opened:
        yield opened.execute(SCHEMA).connection


@pytest.fixture(scope="module")
def indexed():
    with new_connection() as opened:
        yield opened.execute(f"{SCHEMA}; {INDEXES}").connection


@pytest.fixture(scope="module")
def peer(postgresql):
    set_json_loads(bytes.decode, postgresql)
    return postgresql.execute(SCHEMA).connection


def answers(connection, statements):
    """Return the rows of some statements, and roll them back."""
    connection.execute("BEGIN")
    try:
        cursors = map(connection.execute, statements)
        return [sorted(map(repr, cursor)) for cursor in cursors if cursor.description]
    finally:
        connection.execute("ROLLBACK")


@pytest.mark.parametrize("script", SCRIPTS)
def test_indexes_leave_the_answer_of_postgresql(plain, indexed, peer, script):
    statements = [*script.split("; "), "SELECT * FROM doc"]
    assert answers(indexed, statements) == answers(plain, statements) == answers(peer, statements)


@pytest.mark.parametrize(
    ("index", "target"),
    [
        ('(title COLLATE "C")', "(title)"),
        ("(title text_pattern_ops)", "(title)"),
        ("(title DESC) NULLS NOT DISTINCT", "(title)"),
        ("(lower(title))", "(lower(title))"),
        ("(amount, title)", "(title, amount)"),
        ("(amount) WHERE title LIKE 'b%'", "(amount) WHERE title LIKE 'b%'"),
        ("(amount) WHERE tags @> '{b}' AND id > 0", "(amount) WHERE tags @> '{b}' AND id > 0"),
        ("((data -> 'k'))", "((data -> 'k'))"),
    ],
)
def test_an_upsert_finds_its_row_by_any_unique_index(indexed, peer, index, target):
    rows = """(7, 'banana', '{b}', '{"k": [2.0]}', 1), (8, NULL, NULL, NULL, NULL)"""
    upsert = f"INSERT INTO doc VALUES {rows} ON CONFLICT {target} DO UPDATE SET up = NULL RETURNING *"
    statements = [f"CREATE UNIQUE INDEX ON doc {index}", upsert]
    assert answers(indexed, statements) == answers(peer, statements)


def test_a_whole_float_stays_a_float_in_rows_that_are_not_read_from_the_table(plain, peer):
    result = "RETURNING *, coalesce(w, 2), least(w, 2), coalesce(w, 2) / 2, coalesce(n, 2), coalesce(w, 2)::text"
    statements = [
        "CREATE TABLE f (w float8, id serial PRIMARY KEY, n numeric(5, 2))",
        "CREATE INDEX ON f (coalesce(w, 2))",
        f"INSERT INTO f VALUES (1, 1, 1) {result}",
        f"UPDATE f SET w = 3 {result}, (SELECT w FROM f)",
        f"INSERT INTO f VALUES (5, 1) ON CONFLICT (id) DO UPDATE SET n = coalesce(excluded.w, 0) / f.w {result}",
        "SELECT coalesce(w, 2) FROM f WHERE coalesce(w, 2) > 0",
        f"DELETE FROM f {result}",
    ]
    assert answers(plain, statements) == answers(peer, statements)


def test_an_index_on_an_expression_does_not_separate_it_from_its_group(plain, indexed):
    text = "SELECT data ->> ? = '[1]' FROM doc WHERE id = 1 GROUP BY data ->> ?"
    assert [one.execute(text, ["k", "k"]).fetchall() for one in (plain, indexed)] == [[(True,)]] * 2


@pytest.mark.parametrize("origin", ["doc WHERE tags @> '{b}'", "tagged"])
def test_a_trigger_finds_the_row_that_has_fired_it(plain, indexed, origin):
    trigger = f"CREATE TRIGGER noting AFTER INSERT ON doc BEGIN INSERT INTO log SELECT id FROM {origin}; END"
    statements = [VIEW, trigger, "INSERT INTO doc VALUES (4, '', '{b}')", "SELECT * FROM log WHERE id = 4"]
    assert answers(indexed, statements) == answers(plain, statements) == [["(4,)"]]


def test_a_row_that_a_trigger_writes_again_keeps_its_terms(indexed):
    trigger = "CREATE TRIGGER filling AFTER UPDATE ON doc BEGIN UPDATE doc SET tags = '{a,c}' WHERE id = new.id; END"
    query = "SELECT id FROM doc WHERE tags @> '{a}'"
    rows, plan = answers(indexed, [trigger, "UPDATE doc SET tags = NULL WHERE id = 1", query, f"EXPLAIN {query}"])
    assert rows == ["(1,)", "(2,)"]
    assert "by_tags" in str(plan)


def test_terms_that_an_earlier_release_may_have_lost_are_not_used(plain, monkeypatch):
    def statements():
        with monkeypatch.context() as earlier:
            earlier.setattr(index_texts, "_STORED_ROW", "unmarked")
            yield "CREATE INDEX by_tags ON doc USING gin (tags)"
        for table in ("log", "doc"):
            yield f"CREATE TRIGGER on_{table} AFTER UPDATE ON doc BEGIN UPDATE {table} SET id = id; END"
            yield "EXPLAIN SELECT id FROM doc WHERE tags @> '{a}'"

    assert ["by_tags" in str(plan) for plan in answers(plain, statements())] == [True, False]


def test_a_view_keeps_its_index_when_the_table_is_rebuilt(indexed):
    rebuild = "ALTER TABLE doc ADD token uuid DEFAULT gen_random_uuid()"
    rows, plan = answers(indexed, [VIEW, rebuild, "SELECT id FROM tagged", "EXPLAIN SELECT id FROM tagged"])
    assert rows == ["(2,)"]
    assert "by_tags" in str(plan)


def random_text(draw):
    return "".join(draw.choices(["ab", "abi", "ss", "the ", "x" * 101, *"aiIİıΣσςßẞéKkǅ1 -_%\u0301\u0307日"], k=4))


def random_document(draw, depth=2):
    if depth == 0 or draw.random() < 0.3:
        return draw.choice([0, -0.0, 1, 1.0, 10, 10.0, 1e22, 10**22, "1", "a", "", "a ", "[", None, True, False])
    items = [random_document(draw, depth - 1) for _ in range(draw.randrange(3))]
    return draw.choice([items, {draw.choice(["a", "", "k" * 120]): one for one in items}])


def random_array(draw, items):
    return f"'{{{','.join(draw.choices([*items, 'NULL'], k=draw.randrange(3)))}}}'"


def random_row(draw):
    return (
        random_text(draw),
        random_array(draw, ["a", '"a "', '""', "0", "1.0", "x" * 101]),
        f"'{json.dumps(random_document(draw))}'",
        random_array(draw, ["0", "-0", "1", "1e22", "1e-7", "Infinity"]),
    )


def conditions_for(draw, row):
    title, tags, data, sizes = row
    part = title[draw.randrange(2) :][: draw.randint(3, 6)]
    for pattern in (part, part.lower(), part.upper()):
        yield from (f"title {operator} '%{pattern}%'" for operator in ("LIKE", "ILIKE"))
    yield from (f"title {operator} '{part}'" for operator in ("%", "%>", "%>>"))
    yield f"to_tsvector('english', coalesce(title, '')) @@ websearch_to_tsquery('english', '{title}')"
    for operator in ("@>", "<@", "&&"):
        yield from (f"tags {operator} {tags}", f"{sizes} {operator} sizes")
    yield from (f"data @> {data}", f"data ?| {tags}", f"data ?& {tags}")


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_the_terms_of_a_query_cover_all_rows_that_match(plain, indexed, seed):
    draw = random.Random(seed)
    rows = [random_row(draw) for _ in range(25)]
    values = ", ".join("({}, '{}', {}, {}, {})".format(number, *row) for number, row in enumerate(rows, 10))
    conditions = [one for row in rows for one in conditions_for(draw, row)]
    statements = [f"INSERT INTO doc (id, title, tags, data, sizes) VALUES {values}"]
    statements += [f"SELECT id FROM doc WHERE {one}" for one in conditions]
    found = zip(conditions, answers(indexed, statements), answers(plain, statements), strict=True)
    assert [condition for condition, with_index, without in found if with_index != without] == []
