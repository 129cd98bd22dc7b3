"""The catalog shows a view as PostgreSQL does, and never with another meaning."""

import pytest

from tests.contract.postgresql.catalog_comparison import SCHEMA
from tests.contract.postgresql.generator import definitions, queries
from tests.contract.postgresql.generator.fragments import text_of
from tests.contract.postgresql.generator.scopes import Dice, Scope
from tests.contract.postgresql.outcomes import differences, empty_pair, outcome
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

TEXTS = "SELECT pg_get_viewdef('v'::regclass), pg_get_viewdef('v', true)"
QUERIES = r"""
SELECT DISTINCT "Full Name", E'a\n b' AS note, 1 AS one FROM customer WHERE mood = 'sad' AND email LIKE 'a%' ORDER BY 1 DESC LIMIT 5 OFFSET 1
SELECT date_trunc('day', made) AS d, count(*), count(DISTINCT state) FILTER (WHERE price > 1) AS n, max(state), string_agg(state, ',' ORDER BY id) FROM orders GROUP BY d HAVING sum(price) > 0 ORDER BY n NULLS FIRST
SELECT made::date, number + 1 AS m, coalesce(sum(price), 0) AS s FROM orders GROUP BY 1, number + 1
SELECT c.id, CASE WHEN price > 5 THEN 'a' ELSE 'b' END AS k, n FROM customer c LEFT JOIN orders o ON o.customer_id = c.id AND is_active JOIN "Order Line" USING (number), bare
SELECT DISTINCT ON (email) email, data ->> 'a' AS a, n FROM customer CROSS JOIN bare ORDER BY email, n
SELECT id, (SELECT max(price) FROM orders) AS top FROM orders WHERE NOT EXISTS (SELECT 1 FROM bare WHERE n = id) OR id IN (SELECT n FROM bare) OR id > (SELECT 1)
SELECT * FROM (SELECT id, row_number() OVER (PARTITION BY state ORDER BY made DESC) AS r, lag(price) OVER w FROM orders WINDOW w AS (ORDER BY id)) s WHERE r = 1
SELECT k, avg(k) OVER (ORDER BY k ROWS BETWEEN 2 PRECEDING AND CURRENT ROW EXCLUDE TIES) FROM generate_series(0, 3) k
SELECT id, 'c' AS kind, born FROM customer UNION ALL SELECT n, 'b', NULL FROM bare
WITH RECURSIVE up (n) AS (SELECT n FROM bare UNION SELECT n + 1 FROM up WHERE n < 5), other AS MATERIALIZED (SELECT * FROM spending) SELECT * FROM up, other
SELECT id, tag FROM customer, unnest(tags) tag WHERE seen > now() - interval '1 day'
"""


def test_common_queries_have_the_text_of_postgresql(postgresql):
    lines = [f"CREATE VIEW v AS {one}\n{TEXTS}\nDROP VIEW v" for one in QUERIES.strip().splitlines()]
    lines += ["CREATE VIEW v (first) AS SELECT b.*, id FROM bare b, orders", "ALTER TABLE bare ADD id int", TEXTS]
    with empty_pair(postgresql) as pair:
        for one in pair:
            one.execute(SCHEMA)
        found = differences(pair, "\n".join(lines))
    assert not found, "\n".join(map("\n".join, found))


@pytest.mark.parametrize("seed", search(range(20), quick_count=2))
def test_a_generated_query_keeps_its_meaning(postgresql, seed):
    dice = Dice(seed)
    types = ("int", "bool", *dice.sample(["text", "decimal", "float", "span", "json", "array", "date", "time"], 2))
    tables = tuple(definitions.new_table(dice, name, types) for name in definitions.TABLE_NAMES)
    scope = Scope(dice, types, tables, query_depth=1)
    shown_count = 0
    with empty_pair(postgresql) as pair:
        for table in tables:
            definition = text_of(definitions.create_table(dice, table))
            for one in pair:
                one.execute(definition)
            postgresql.execute(text_of(definitions.first_rows(dice, table, has_orphans=False)))
        for _ in range(25):
            source = text_of(queries.query(scope, queries.any_columns(scope)))
            if all(outcome(one, f"DROP VIEW IF EXISTS v; CREATE VIEW v AS {source}") == "[]" for one in pair):
                for text in pair[0].execute(TEXTS).fetchone():
                    rows = "SELECT to_jsonb(q)::text FROM ({}) q ORDER BY 1"
                    assert outcome(postgresql, rows.format(text[:-1])) == outcome(postgresql, rows.format(source)), (
                        f"{source}\n{text}"
                    )
                shown_count += 1
    assert shown_count >= 15
