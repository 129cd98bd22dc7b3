"""Keys and joins that SQLite's planner overlooks have the outcome of PostgreSQL."""

import pytest

from tests.contract.postgresql.test_own_effects import new_connection, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """DROP TABLE IF EXISTS t; DROP SEQUENCE IF EXISTS s; CREATE SEQUENCE s;
    CREATE TABLE t (id serial PRIMARY KEY, tenant int, n int, CONSTRAINT pair UNIQUE (tenant, id));
    CREATE UNIQUE INDEX ON t (id, n); INSERT INTO t VALUES (1, 1, 0), (2, NULL, 0)"""
UPSERT = "INSERT INTO t VALUES {} ON CONFLICT {} DO UPDATE SET n = t.n + 1 RETURNING *"
NUMBERED = "(SELECT id, nextval('s') FROM t)"
JOIN = "INSERT INTO t SELECT DISTINCT t.id + 5 FROM t LEFT JOIN {} x ON x.id = t.id"


@pytest.mark.parametrize(
    "text",
    [
        UPSERT.format("(1, 1, 5), (3, 1, 5)", "(id, tenant)"),
        UPSERT.format("(1, 1, 5)", "ON CONSTRAINT pair"),
        UPSERT.format("(1, 9, 0)", "(n, id)"),
        UPSERT.format("(1, 2, 5)", "(tenant, id)"),
        UPSERT.format("(2, NULL, 5)", "(tenant, id)"),
        UPSERT.format("(3, 1, 5), (3, 1, 5)", "(tenant, id)"),
        JOIN.format(NUMBERED),
        JOIN.format(NUMBERED) + " WHERE t.id = 2 OR t.n = 0",
        f"WITH w AS {NUMBERED} {JOIN.format('w')}",
    ],
)
def test_a_write_has_the_same_rows_and_effects(postgresql, text):
    with new_connection() as sql:
        found = []
        for one in (sql, postgresql):
            one.execute(SCHEMA)
            found.append((outcome(one, [text], "t"), one.execute("SELECT nextval('s')").fetchall()))
        assert found[0] == found[1]
