"""A view in a mirror or an exported file has the rows that it has in the database, or is left out."""

from contextlib import closing
from datetime import datetime
from decimal import Decimal

import apsw
import pytest

import quorate.sql
import quorate.sync
from quorate.sql.mirrors import Mirror

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLE = """CREATE TABLE t (k text, a numeric(9, 2), w numeric(19, 4), n int, made timestamptz, due date);
INSERT INTO t VALUES ('x', 0.1, 1000.1, 3, '2024-01-31 23:59:59.999999', '2024-01-05'), ('x', 0.2, -1000, 7, NULL, NULL),
  ('y', 10, 2.675, -2, '2024-02-01', '2024-02-29'), ('y', 9.99, 10, 4, NULL, NULL), ('z', NULL, NULL, 1, NULL, NULL)"""
KEPT = [
    "SELECT k, sum(a) AS total, sum(w) b, sum(a * n) c, coalesce(sum(a * w), 0) d, avg(n) FROM t GROUP BY k ORDER BY 2",
    "SELECT k FROM t GROUP BY k HAVING sum(a) = 0.3 OR sum(w) > 100",
    "SELECT total * 2 FROM v0 WHERE total > 2",
    "SELECT round(w, 2), CAST(w AS numeric(8, 2)), w / 4 b, n / 2 c, greatest(a, 2), abs(w), CAST(n AS text) FROM t",
    "SELECT sum(a) FILTER (WHERE n > 0) OVER (ORDER BY n), -a * 1.19 b FROM t WHERE a IN ('0.1', 0.2, 10) ORDER BY n",
    "SELECT date_trunc('month', made), date_trunc('year', due) b, sum(a) FROM t WHERE due > '2020-1-1' GROUP BY 1, 2",
    "SELECT sum(CASE WHEN n > 3 THEN w ELSE 0 END) - (SELECT max(a) FROM t) FROM t UNION SELECT 5 UNION SELECT 10.5 ORDER BY 1",
]
LEFT_OUT = [f"SELECT {one} FROM t" for one in ("CAST(a AS text)", "k || a", "round(a, -1)", "trunc(a)", "upper(k)")]


def plain(value):
    if isinstance(value, datetime):
        return str(value.replace(tzinfo=None))
    return float(value) if isinstance(value, Decimal) else value


def test_views_with_decimals_have_the_same_rows_in_stock_sqlite(tmp_path):
    names = [f"v{number}" for number in range(len(KEPT + LEFT_OUT))]
    with quorate.sync.open(":memory:") as db, closing(quorate.sql.open(db, "app", dialect="postgresql")) as sql:
        sql.executescript(";".join([TABLE, *map("CREATE VIEW {} AS {}".format, names, KEPT + LEFT_OUT)]))
        with closing(quorate.sql.open(db, "app")) as other, closing(Mirror(other, tmp_path / "report.db")) as mirror:
            mirror.update()
        assert {*mirror.left_out} == {*names[len(KEPT) :]}
        with closing(apsw.Connection(str(tmp_path / "report.db"))) as stock:
            for query in (f"SELECT * FROM {name}" for name in names[: len(KEPT)]):
                assert stock.execute(query).fetchall() == [tuple(map(plain, row)) for row in sql.execute(query)], query
