"""Runs raw statements on Django's cursors for both databases: QUORATE_URL POSTGRESQL_URL. It prints differences."""

import datetime as dt
import sys
from decimal import Decimal
from uuid import UUID

from django.db import Error, connections

from tests.contract.postgresql.orm_comparison import set_up

TABLE = "CREATE TABLE t (id int UNIQUE, whole bigint, exact numeric(30, 6), rough float8, body text, data jsonb)"
RESET = """DELETE FROM t; INSERT INTO t (id, body, data) VALUES (1, 'b', '{"a": 1}'), (2, 'a', '[]')"""
NUMBERS = [
    2.5,
    -0.0,
    3.0,
    1700000000.123456,
    0.1 + 0.2,
    1e16,
    1e-7,
    -7,
    Decimal(7),
    Decimal("7.0"),
    Decimal("1E+2"),
    None,
]
FOR_NUMBERS = [
    "INSERT INTO t (whole, exact, rough, body) VALUES (%(n)s, %(n)s, %(n)s, %(n)s)",
    "INSERT INTO t (whole, exact) VALUES (%(n)s, %(n)s / 3), (1, (%(n)s) / 3)",
    "INSERT INTO t (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET whole = %(n)s, exact = %(n)s / 3",
    "UPDATE t SET whole = 1-%(n)s, exact = %(n)s / 3, rough = %(n)s, body = %(n)s",
    "UPDATE t SET whole = 1-%(n)s, exact = %(n)s / 3; UPDATE t SET rough = %(n)s, body = %(n)s",
]
VALUES = ["it's ?; %s \\", b"\0'", True, [1.5], ["a"], UUID(int=1), dt.date(2024, 2, 1), dt.timedelta(1), float("inf")]
CASES = [
    *[(text, {"n": number}) for text in FOR_NUMBERS for number in NUMBERS],
    *[(text, [value]) for text in ("SELECT %s", "SELECT %s, 1 ORDER BY 2 -- ?") for value in VALUES],
    *[("SELECT %s, 1 ORDER BY %s", [value, 2]) for value in VALUES],
    (r"""SELECT $$?$$, E'\'?', '%%s', 7 %% %s AS "?" /* /* ? */ ' */""", [4]),
    *[("SELECT '%%', data ? 'a', data ?| ARRAY['a'] FROM t ORDER BY id", none) for none in (None, [], {})],
    ("SELECT data ? %s, data ?& %s, data @? %s FROM t ORDER BY id", ["a", ["a"], "$.a"]),
    ("SELECT data?%(key)s FROM t ORDER BY id", {"key": "a", "unused": object()}),
    ("SELECT id, body FROM t ORDER /* */ BY length(lower(trim(body))), (%s)", [2]),
    ("SELECT DISTINCT ON (%s) body FROM t ORDER BY 1", [1]),
    ("SELECT body, count(*) FROM t GROUP BY %s ORDER BY %s DESC LIMIT %s", [1, 1, 1]),
    ("SELECT id / %s FROM t GROUP BY id / %s", [3, 3]),
    ("SELECT 1.255::numeric(%s, %s), uuid %s, INTERVAL %s DAY", [5, 2, str(UUID(int=1)), "3"]),
    ("SELECT INTERVAL '%s days %s hours', '%s min'::interval, $$%s$$", [1, -2, 1.5, "a"]),
    ("SELECT %s AS a_%s -- AND %s", [1, 2, "x"]),
    ("SELECT (ARRAY[1, 2, 3])[%s:%s]", [2, 3]),
    ("SELECT '%s'", ["a"]),
    ("SELECT %s", [1, 2]),
    ("SELECT 1", [1]),
    ("SELECT %(a)s", {}),
    ("SET lock_timeout = %s", ["2s"]),
    ("ALTER TABLE t ALTER exact SET DEFAULT %s", [1700000000.123456]),
    ("INSERT INTO t (id) VALUES (%s) RETURNING exact", [3]),
    ("WITH one AS (SELECT %s AS id) DELETE FROM t WHERE id IN (SELECT id FROM one)", [1]),
    ("WITH one AS (SELECT %s) SELECT * FROM one", [1]),
    (b"SELECT id FROM t WHERE id > %s", [2]),
]


def outcome(alias, method, text, params):
    with connections[alias].cursor() as cursor:
        cursor.execute(RESET)
        try:
            getattr(cursor, method)(text, params)
            found = [cursor.rowcount]
            if method == "execute" and cursor.description:
                found.append(cursor.fetchall())
        except Error as error:
            found = [type(error)]
        cursor.execute("SELECT id, whole, exact, rough, body FROM t")
        return repr([found, sorted(map(repr, cursor.fetchall()))])


def main():
    set_up(*sys.argv[1:])
    for connection in connections.all():
        connection.cursor().execute(TABLE)
    calls = [("execute", *case) for case in CASES]
    # psycopg's pipeline takes only single statements.
    calls += [("executemany", text, [params] * 2) for text, params in CASES if params and ";" not in str(text)]
    calls.append(("executemany", "INSERT INTO t (id) VALUES (%s)", [[3], [4.0], ["1"]]))
    for call in calls:
        ours, theirs = (outcome(alias, *call) for alias in ("default", "peer"))
        if ours != theirs:
            print(f"{call}: {ours}, expected {theirs}")
    connections.close_all()
    print(len(calls))


if __name__ == "__main__":
    main()
