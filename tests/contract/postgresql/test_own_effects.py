"""A write reads one snapshot, and its referential actions run after its last row, as in PostgreSQL."""

import contextlib
import itertools
import random
import sqlite3

import psycopg
import pytest

import quorate.sql
import quorate.sync
from tests.searches import search

SCHEMA = """
CREATE TABLE team (id int PRIMARY KEY, name text UNIQUE, budget numeric(8, 2), tags text[],
  twice int GENERATED ALWAYS AS (id * 2) STORED);
CREATE INDEX ON team USING gin (tags);
CREATE TABLE member (id serial PRIMARY KEY, team int REFERENCES team ON DELETE CASCADE ON UPDATE CASCADE, n int);
CREATE TABLE node (id int PRIMARY KEY, up int REFERENCES node ON DELETE CASCADE ON UPDATE CASCADE,
  team int REFERENCES team ON DELETE CASCADE);
CREATE TABLE pin (id int PRIMARY KEY, node int REFERENCES node DEFERRABLE INITIALLY DEFERRED,
  member int REFERENCES member ON UPDATE RESTRICT DEFERRABLE);
CREATE VIEW total AS SELECT count(*) AS n, sum(budget) AS budget FROM team;
CREATE VIEW outer_total AS SELECT * FROM total
"""
ROWS = """
DELETE FROM pin; DELETE FROM node; DELETE FROM member; DELETE FROM team;
INSERT INTO team VALUES (1, 'adam', 1.5, '{a}'), (2, 'Bob', 10, '{a,b}'), (3, 'Émile', 2, NULL);
INSERT INTO member VALUES (11, 1, 5), (12, 1, 5), (13, 2, 7), (14, NULL, 9);
INSERT INTO node VALUES (1, NULL, 1), (2, 1, 2), (3, 2, 2), (4, 4, 3)
"""
TABLES = ("team", "member", "node", "pin")
UPSERT = "INSERT INTO team (id, name) VALUES {} ON CONFLICT (id) DO UPDATE SET "
THREE = UPSERT.format("(7, 'x'), (1, 'a'), (2, 'Z')")
SCRIPTS = [
    "DELETE FROM node RETURNING *",
    "DELETE FROM node WHERE id = 1",
    "UPDATE node SET id = id + 10 RETURNING *",
    "UPDATE node SET id = id + 10, up = up + 10 RETURNING *",
    "UPDATE node SET id = 9, team = 9 WHERE id = 1",
    "INSERT INTO node VALUES (1), (2) ON CONFLICT (id) DO UPDATE SET id = node.id + 10 RETURNING *",
    "INSERT INTO pin VALUES (1, 3); DELETE FROM node WHERE id = 1",
    "INSERT INTO pin VALUES (1, 3); DELETE FROM node WHERE id = 1; INSERT INTO node VALUES (3)",
    "INSERT INTO pin VALUES (1, 3); SET CONSTRAINTS ALL IMMEDIATE; DELETE FROM node WHERE id = 1",
    "INSERT INTO pin VALUES (1, NULL, 11); SET CONSTRAINTS ALL DEFERRED; UPDATE member SET id = -id; DELETE FROM pin",
    "INSERT INTO pin VALUES (1, 13); UPDATE node SET id = id + 10",
    "TRUNCATE team CASCADE",
    "TRUNCATE node, pin",
    # Subqueries that choose the rows and their values
    "DELETE FROM team WHERE (SELECT count(*) FROM member m WHERE m.team <= team.id) > 1",
    "DELETE FROM member WHERE EXISTS (SELECT 1 FROM member m WHERE m.id = member.id - 1)",
    "DELETE FROM member USING member m WHERE m.id = member.id - 1",
    "UPDATE member SET n = 0 WHERE (SELECT n FROM member m WHERE m.id = member.id - 1) > 0",
    "UPDATE team SET budget = (SELECT budget + id FROM outer_total)",
    "UPDATE team SET id = id + 10, budget = (SELECT count(*) FROM member m WHERE m.team <= team.id)",
    "INSERT INTO team (id, budget) VALUES (7, (SELECT n FROM total)), (8, (SELECT n FROM total))",
    "INSERT INTO member SELECT g, 1, (SELECT count(*) FROM member WHERE id >= g - 5) FROM generate_series(1, 3) g",
    # Subqueries in RETURNING
    "DELETE FROM team RETURNING id, (SELECT count(*) FROM member m WHERE m.team = team.id)",
    "DELETE FROM team t RETURNING name, (SELECT count(*) FROM team WHERE tags && t.tags AND name <= t.name)",
    "UPDATE team SET budget = 0, id = id + 10 RETURNING *, (SELECT budget FROM outer_total), name < 'B'",
    "UPDATE member SET n = n + 1 RETURNING n, (SELECT n FROM public.member m WHERE m.id = member.id)",
    "WITH old AS (SELECT * FROM member) UPDATE member SET n = 0 RETURNING (SELECT n FROM old WHERE id = member.id)",
    (
        "WITH old AS (SELECT * FROM member WHERE id = 11 FOR UPDATE) UPDATE member SET n = 0 "
        "WHERE id IN (SELECT id FROM old) RETURNING (SELECT n FROM old)"
    ),
    "INSERT INTO member VALUES (1), (2) RETURNING id, (SELECT count(*) FROM member)",
    "UPDATE member SET n = 0 RETURNING 1 / (SELECT count(*) - 4 FROM member)",
    "UPDATE member m SET n = 0 RETURNING (SELECT name FROM team member WHERE member.id = m.team)",
    "UPDATE team SET budget = 0 RETURNING name < 'B', name BETWEEN 'a' AND 'f', name LIKE 'B%'",
    THREE + "name = excluded.name RETURNING id, EXISTS (SELECT 1 FROM team t WHERE t.id = team.id)",
    "UPDATE member m SET n = 0 RETURNING (SELECT count(*) FROM node member WHERE member.team = m.team)",
    (
        "WITH r AS (SELECT id, (random() * 1e9)::int AS n FROM member) UPDATE member m SET n = r.n FROM r "
        "WHERE r.id = m.id RETURNING m.n = (SELECT n FROM r WHERE id = m.id); UPDATE member SET n = 0"
    ),
    "WITH c AS (SELECT *, random() FROM team) " + THREE + "budget = 0 RETURNING (SELECT sum(budget) FROM c)",
    "WITH c AS (SELECT *, random() FROM node) DELETE FROM node RETURNING (SELECT count(*) FROM c)",
    # FROM and USING
    "UPDATE member SET n = 0 FROM team WHERE team.id = team RETURNING *",
    "UPDATE member m SET id = m.id + 10 FROM member old WHERE old.id = m.id RETURNING old.id, m.id - old.n",
    "UPDATE member SET (n, team) = (SELECT 1, 3) FROM team t WHERE t.id = team RETURNING t.*, name < 'B'",
    "UPDATE team SET budget = budget + n FROM member m WHERE m.team = team.id RETURNING budget",
    "UPDATE team SET budget = m.id FROM member m RETURNING budget = m.id; UPDATE team SET budget = 0",
    (
        "WITH next AS (SELECT id FROM member ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) "
        "UPDATE member SET n = 0 FROM next WHERE next.id = member.id RETURNING *"
    ),
    "DELETE FROM node USING team t LEFT JOIN pin ON false WHERE t.id = team RETURNING *",
    "DELETE FROM member USING unnest(ARRAY[11, 13]) u WHERE id = u RETURNING u, n",
    "DELETE FROM member USING team RETURNING missing",
    "DELETE FROM member USING team JOIN node USING (id) WHERE team.id = member.team RETURNING *",
    # Upserts
    UPSERT.format("(1, 'x'), (1, 'y')") + "name = excluded.name",
    UPSERT.format("(7, 'x'), (7, 'y')") + "name = excluded.name",
    UPSERT.format("(7, 'x'), (7, 'y')") + "name = excluded.name WHERE false",
    UPSERT.format("(1, 'x'), (1, 'y')") + "name = excluded.name WHERE excluded.name = 'y'",
    UPSERT.format("(1, 'x'), (9, 'y')") + "id = 9",
    UPSERT.format("(1, 'x'), (1, 'y')") + "id = 9",
    "INSERT INTO team SELECT team FROM node ON CONFLICT (id) DO UPDATE SET budget = 0",
    "INSERT INTO team VALUES (7), (7) ON CONFLICT DO NOTHING",
    "INSERT INTO team AS excluded VALUES (1) ON CONFLICT (id) DO UPDATE SET name = excluded.name",
    THREE + "budget = 0 WHERE excluded.name < 'B'",
    THREE + "budget = (SELECT sum(budget) + count(*) FROM team t WHERE t.id <> excluded.id)",
    THREE + "budget = 0 WHERE (SELECT n FROM outer_total) = 3",
    THREE + "id = team.id + 10, budget = (SELECT count(*) FROM member WHERE member.team <= excluded.id)",
    "WITH c AS (SELECT count(*) AS n FROM team) " + THREE + "budget = (SELECT n FROM c)",
]
ACTIONS = ("CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT")


@contextlib.contextmanager
def new_connection():
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as opened,
    ):
        opened._become_strict()
        yield opened


@pytest.fixture(scope="module")
def sql():
    with new_connection() as opened:
        yield opened.execute(SCHEMA).connection


@pytest.fixture(scope="module")
def peer(postgresql):
    return postgresql.execute(SCHEMA).connection


def outcome(connection, statements, tables):
    """Return the results up to the first error, and then the rows of some tables."""
    found = []
    for text in statements:
        try:
            cursor = connection.execute(text)
            if cursor.description:
                found += [[one[0] for one in cursor.description], sorted(map(repr, cursor))]
            found.append(cursor.rowcount)
        except (sqlite3.Error, psycopg.Error) as error:
            print(error)
            found.append(getattr(error, "sqlstate", error))
            if text != statements[-1]:
                connection.execute("ROLLBACK")
            break
    return found + [connection.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() for name in tables]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("script", SCRIPTS)
def test_a_write_has_the_outcome_of_postgresql(sql, peer, script, begin):
    sql.execute(ROWS)
    peer.execute(ROWS)
    statements = [*script.split("; "), "COMMIT"]
    assert outcome(sql, [begin, *statements], TABLES) == outcome(peer, ["BEGIN", *statements], TABLES)


def random_tables(draw, kind):
    """Yield statements for two tables that refer to themselves and to each other."""
    for name in "ab":
        yield f"CREATE {kind} {name} (id int PRIMARY KEY, to_a int DEFAULT 1, to_b int DEFAULT 1)"
        parents = ["NULL"] * 4 + list("123456")
        rows = (f"({number}, {draw.choice(parents)}, {draw.choice(parents)})" for number in range(1, 7))
        yield f"INSERT INTO {name} VALUES {', '.join(rows)}"
    for child, parent in itertools.product("ab", "ab"):
        if draw.random() < 0.7:
            on_delete, on_update = draw.choices(ACTIONS, [5, 2, 1, 1], k=2)
            yield (
                f"ALTER TABLE {child} ADD FOREIGN KEY (to_{parent}) REFERENCES {parent} "
                f"ON DELETE {on_delete} ON UPDATE {on_update}"
            )


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["TABLE", "TEMP TABLE"])
@pytest.mark.parametrize("seed", search(range(100), quick_count=3))
def test_actions_on_cycles_have_the_outcome_of_postgresql(peer, seed, kind):
    draw = random.Random(seed)
    with new_connection() as sql:
        for _ in range(3):
            for text in ["DROP TABLE IF EXISTS a, b", *random_tables(draw, kind)]:
                print(text)
                sql.execute(text)
                peer.execute(text)
            write = draw.choice(["DELETE FROM {}", "UPDATE {} SET id = id + 10"]).format(draw.choice("ab"))
            text = f"{write} WHERE id + 0 IN {tuple(draw.sample(range(1, 7), draw.randint(2, 6)))} RETURNING *"
            assert outcome(sql, [text], "ab") == outcome(peer, [text], "ab"), text


@pytest.mark.slow
@pytest.mark.parametrize("length", search([1_500, 15_000], quick_count=1))
def test_a_cascade_follows_a_ring_of_any_length(length):
    with new_connection() as sql:
        sql.execute("CREATE TABLE ring (id int PRIMARY KEY, up int UNIQUE REFERENCES ring ON DELETE CASCADE)")
        sql.execute("INSERT INTO ring SELECT g, g % ? + 1 FROM generate_series(1, ?) g", [length, length])
        assert sql.execute("DELETE FROM ring WHERE id = 1").rowcount == 1
        assert sql.execute("SELECT count(*) FROM ring").fetchone() == (0,)


@pytest.mark.parametrize(("kind", "begin"), [("TEMP", ["BEGIN"]), ("TEMP", []), ("", [])])
def test_a_cascade_beside_temporary_tables_commits_no_orphan(kind, begin):
    with new_connection() as sql:
        sql.execute(f"""CREATE TEMP TABLE scratch (id int);
            CREATE {kind} TABLE a (id int PRIMARY KEY, up int REFERENCES a ON DELETE CASCADE);
            CREATE {kind} TABLE b (id int REFERENCES a DEFERRABLE INITIALLY DEFERRED);
            INSERT INTO a VALUES (1, NULL), (2, 1); INSERT INTO b VALUES (2)""")
        end = ["COMMIT"] if begin else []
        assert outcome(sql, [*begin, "DELETE FROM a WHERE id = 1", *end], "a")[-2:] == ["23503", [(1, None), (2, 1)]]


def test_each_item_of_executemany_is_a_statement_of_its_own(sql):
    sql.execute(ROWS)
    assert sql.executemany(UPSERT.format("(?, 'x'), (?, 'y')") + "budget = 1", [(7, 8), (7, 8)]).rowcount == 4
    assert sql.executemany("DELETE FROM node WHERE id = ?", [(1,), (2,), (4,)]).rowcount == 2


def test_the_query_for_returning_gets_its_parameters(sql):
    sql.execute(ROWS)
    text = "UPDATE member SET n = ? WHERE id = ? RETURNING (SELECT max(n) + ? FROM member)"
    assert [sql.execute(text, [n, 11, n]).fetchall() for n in (100, 1)] == [[(109,)], [(101,)]]


def test_a_failed_action_names_its_key_and_changes_nothing(sql, monkeypatch):
    monkeypatch.setattr(sql, "_is_strict", False)  # otherwise the first error would abort the transaction
    sql.execute(ROWS)
    sql.execute("BEGIN IMMEDIATE")
    with pytest.raises(sqlite3.IntegrityError, match="node_team_fkey"):
        sql.execute("UPDATE node SET id = 9, team = 9 WHERE id = 1")
    with pytest.raises(sqlite3.IntegrityError, match="member_team_fkey"):
        sql.execute("UPDATE member SET team = 9")
    sql.execute("COMMIT")
    assert sql.execute("SELECT up FROM node WHERE id = 2").fetchall() == [(1,)]
