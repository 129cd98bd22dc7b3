"""Common queries call no Python for each row, and read no table for each row. They have PostgreSQL's answers."""

import sys
from collections import Counter

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]

ROW_COUNT = 1000
SCHEMA = f"""
CREATE TABLE sale (id int PRIMARY KEY, n int NOT NULL, price numeric(10, 2), wide numeric(19, 4), free numeric,
    town text NOT NULL, name text, code char(4), at timestamptz, day date, data jsonb, tags text[], weight float8);
INSERT INTO sale SELECT n, n % 5 + 1, nullif(n % 97, 0) * 1.25, n * 0.5, n * 0.1, 'Town ' || n % 7, md5(n::text), n % 3,
    timestamptz '2030-01-01 00:00:00.5Z' + n * interval '9 hours', date '2030-01-01' + n,
    jsonb_build_object('n', n % 4, 'gift', n % 2 = 0, 'pay', jsonb_build_object('by', 'card' || n % 3), 'to', ARRAY['a']),
    ARRAY['zzzzz', 't' || n % 200, 'u' || n % 23], n FROM generate_series(1, {ROW_COUNT}) AS n;
CREATE TABLE other AS SELECT id * 2 AS id, n, upper(name) AS name, name AS same, price FROM sale WHERE n > 1;
CREATE VIEW dear AS SELECT * FROM sale WHERE n > 1;
CREATE TABLE keyed AS SELECT *, to_tsvector('simple', array_to_string(tags, ' ')) AS words FROM sale;
CREATE INDEX ON keyed ((price * n)); CREATE INDEX ON keyed (extract(doy FROM day)); CREATE INDEX ON keyed (lower(name));
CREATE INDEX ON keyed ((id + 1)); CREATE INDEX ON keyed (at); CREATE INDEX ON keyed (wide); CREATE INDEX ON keyed (name);
CREATE INDEX ON keyed ((weight * 2)); CREATE INDEX ON keyed ((data ->> 'none')); CREATE INDEX ON keyed (id) WHERE free * 2 < 1;
CREATE INDEX ON keyed USING gin (tags); CREATE INDEX ON keyed USING gin (words);
CREATE TABLE named AS SELECT name FROM sale; CREATE INDEX ON named (name);
CREATE FUNCTION revenue() RETURNS numeric LANGUAGE sql AS 'SELECT sum(price * n) FROM sale';
SET TIME ZONE 'Europe/Berlin'; ANALYZE
"""
WITHOUT_CALLS = """
SELECT sum(price * n), avg(price), sum(wide - price), sum(free), avg(n), sum(id::int8), max(price * n) FROM sale
SELECT sum(CASE WHEN town = 'Town 1' THEN price ELSE 0 END), sum(coalesce(price, 0) * 1.19) FILTER (WHERE n > 2) FROM sale
SELECT sum(round(price / n, 2)), sum(price / 100), sum(greatest(price - 5, 0)) FROM sale
SELECT count(*) FROM sale WHERE price * n > 20.5 AND wide < 400 AND n > 1.5 AND price > (SELECT avg(price) FROM sale)
SELECT id FROM sale GROUP BY id HAVING sum(price) > 3 ORDER BY sum(price * n) DESC, max(price), id LIMIT 3
SELECT sum(n * id + 1), sum(id / n % 3), max(weight * n / 2) FROM sale
SELECT count(*) FROM sale WHERE data #> '{pay,by}' = '"card1"' OR data -> 'n' > '2' OR data -> 'pay' ->> 'by' = 'card2'
SELECT count(*) FROM sale WHERE data @> '{"to": ["a"], "gift": true, "n": 2}' AND jsonb_exists(data, 'pay')
SELECT sum((data ->> 'n')::int), sum((data ->> 'n')::numeric) FROM sale GROUP BY data -> 'gift' ORDER BY 1
SELECT date_trunc('quarter', at AT TIME ZONE 'America/New_York'), count(*) FROM sale GROUP BY 1 ORDER BY 1
SELECT count(DISTINCT date_trunc('month', at)), count(DISTINCT at::date), count(to_char(at, 'YYYY-MM')) FROM sale
SELECT extract(isodow FROM at), count(*) FROM sale WHERE extract(year FROM day + 3) = 2030 GROUP BY 1 ORDER BY 1
SELECT avg(at - day::timestamptz) FROM sale WHERE day < timestamp '2031-01-01' AND at + interval '1 hour' > '2030-02-01'
SELECT town, code, count(DISTINCT name) FROM sale WHERE name <> '' AND code IN ('1', '2') GROUP BY 1, 2 ORDER BY 1, 2
SELECT DISTINCT town FROM sale ORDER BY 1
SELECT town FROM sale UNION SELECT town FROM dear ORDER BY 1
SELECT count(*) FROM sale JOIN other ON sale.name = same WHERE town = ANY ('{Town 1}'::text[])
SELECT count(other.id) FROM sale LEFT JOIN other ON other.id = sale.id AND same NOT LIKE '%a' AND other.price > 2.5
SELECT count(*) FROM sale WHERE upper(name) LIKE upper('%ab%') OR town ILIKE '%N 2' OR left(name, 1) = 'a'
SELECT count(*) FROM sale WHERE tags @> '{t1}' OR tags && '{u1,u2}'
SELECT name FROM sale ORDER BY name LIMIT 3
SELECT length(string_agg(name, ',')), cardinality(array_agg(n)) FROM sale
SELECT town, sum(price) FROM dear GROUP BY 1 ORDER BY 1
SELECT sum(price * n) FROM keyed WHERE upper(name) LIKE '%A%' AND data ->> 'n' = '1'
SELECT stddev(price), var_pop(n), variance(free) FILTER (WHERE n > 2), sum(weight / 7), avg(weight / 3) FROM sale
SELECT n, percentile_cont(0.37) WITHIN GROUP (ORDER BY price) FILTER (WHERE id > 9) FROM sale GROUP BY 1 ORDER BY 1
SELECT floor(price / 30) * 30, sum(ceil(wide / -7)), sum((price / n)::int), sum(price % 1) FROM sale GROUP BY 1 ORDER BY 1
SELECT max(at - day::timestamptz), sum(extract(day FROM at - '2030-05-05'::timestamptz)) FROM sale
SELECT sum(extract(year FROM age('2040-01-31', day::timestamp))) FROM sale
SELECT count(DISTINCT to_char(at, 'Dy, Mon YY')), sum(date_part('epoch', at)::int8 / 3600) FROM sale
SELECT count(*) FILTER (WHERE name = 'a'), sum(CASE WHEN name IN ('a', 'b') THEN 1 END) FROM named
SELECT md5(jsonb_agg(data ORDER BY id)::text) FROM sale
SELECT revenue()
UPDATE other SET price = price * 1.001, n = n + 0
"""
LINEAR = """
SELECT count(*) FROM sale WHERE NOT EXISTS (SELECT 1 FROM other WHERE same = sale.name)
SELECT count(*) FROM sale WHERE n = 2 OR EXISTS (SELECT 1 FROM other WHERE (id, n) = (sale.id, sale.n) LIMIT 1)
SELECT count(*) FROM sale WHERE NOT EXISTS (SELECT 1 FROM other WHERE n = sale.n AND lower(name) = sale.name)
SELECT count(*) FROM sale WHERE NOT EXISTS (SELECT 1 FROM other WHERE id + 1 = sale.id AND price > sale.price AND n < 5)
SELECT count(*) FROM sale WHERE NOT EXISTS (SELECT 1 FROM sale AS s WHERE s.id::text = sale.code)
SELECT count(*) FROM sale WHERE NOT EXISTS (SELECT 1 FROM other WHERE id = sale.wide)
SELECT count(*) FROM sale WHERE NOT EXISTS (SELECT 1 FROM dear WHERE dear.wide = sale.free)
SELECT count(*) FROM sale AS s WHERE EXISTS (SELECT 1 FROM other JOIN sale ON sale.id = other.id AND same = s.name)
SELECT sum((SELECT sum(price) FROM other WHERE other.id = sale.id)) FROM sale
SELECT sum((SELECT id FROM other WHERE same = sale.name ORDER BY price LIMIT 1)) FROM sale
SELECT min(id) FROM sale GROUP BY name HAVING NOT EXISTS (SELECT 1 FROM other WHERE same = sale.name) ORDER BY 1
SELECT count(*) FROM sale WHERE (id, town) NOT IN (SELECT id, town FROM sale WHERE n > 2)
SELECT count(*) FROM sale JOIN other ON lower(other.name) = lower(sale.name)
SELECT count(*), count(other.id) FROM sale LEFT JOIN other ON lower(other.name) = sale.name AND other.n > 2
SELECT count(*) FROM sale AS s, other AS o WHERE (s.name = o.same AND s.n = 2) OR (o.same = s.name AND o.price > 9)
SELECT count(id) FROM generate_series(1, 300) AS s(k) LEFT JOIN sale ON id + n = k
UPDATE other SET n = (SELECT max(n) FROM sale WHERE sale.name = same)
DELETE FROM other WHERE NOT EXISTS (SELECT 1 FROM sale WHERE sale.name = same)
DELETE FROM other USING sale WHERE sale.town = same
"""
BY_INDEX = """
price * n = 30
price * n IN (30, 45)
price * n BETWEEN 30 AND 31
600 < price * n
price * n = (SELECT 30)
extract(doy FROM day) = 3
weight * 2 = 30
lower(name) = 'a'
id + 1 = 30
id + 1 = 30::int8
wide = 30
name = 'a'
data ->> 'none' = 'a'
free * 2 < 1 AND id > 0
at::date = '2030-03-31'
(at AT TIME ZONE 'Asia/Tokyo')::date BETWEEN '2030-05-05' AND '2030-05-06'
tags @> '{zzzzz,t7}'
words @@ 'zzzzz & (t7 | none)'
"""


@pytest.fixture(scope="module")
def pair(postgresql):
    with empty_pair(postgresql) as both:
        for one in both:
            one.execute(SCHEMA)
        yield both


def cost_of(pair, text):
    """Compare the answer, and then count SQLite's steps and its calls of the library."""
    counts = Counter()

    def note_call(frame, event, _):
        code = frame.f_code
        if (
            event == "call"
            and "sqlbase/values" in code.co_filename
            and code.co_name in ("call", "compare", "compare_texts")
        ):
            counts["calls"] += 1

    assert differences(pair, text) == []
    pair[0].set_progress_handler(lambda: counts.update(steps=100), 100)
    sys.setprofile(note_call)
    try:
        outcome(pair[0], text)
    finally:
        sys.setprofile(None)
        pair[0].set_progress_handler(None, 0)
    outcome(pair[1], text)
    return counts


def test_calls_and_steps_are_counted(pair):
    cost = cost_of(pair, "SELECT count(reverse(name)) FROM sale")
    assert ROW_COUNT <= cost["calls"] < 2 * ROW_COUNT
    assert cost["steps"] > 3 * ROW_COUNT


@pytest.mark.parametrize("text", WITHOUT_CALLS.strip().splitlines())
def test_sqlite_computes_the_rows_by_itself(pair, text):
    assert cost_of(pair, text)["calls"] < ROW_COUNT / 10


@pytest.mark.parametrize("text", LINEAR.strip().splitlines())
def test_an_equality_without_an_index_is_not_quadratic(pair, text):
    assert cost_of(pair, text)["steps"] < 200 * ROW_COUNT


@pytest.mark.parametrize("condition", BY_INDEX.strip().splitlines())
def test_an_index_spares_most_rows(pair, condition):
    assert cost_of(pair, f"SELECT sum(n) FROM keyed WHERE {condition}")["steps"] < 2.5 * ROW_COUNT


def test_an_index_on_an_expression_serves_a_query_around_its_table(pair):
    inner = "SELECT price * n AS total, name FROM keyed"
    for condition in ("total = 30", "total = 30.0", "lower(name) = 'a'", "name = 'a'"):
        assert cost_of(pair, f"SELECT count(*) FROM ({inner}) AS own WHERE {condition}")["steps"] < ROW_COUNT, condition


@pytest.mark.parametrize("query", ["u1 & t1:*", "u1:* & t7:*", "(u1 & t1) | (u2 & t2)", "zzzzz & u3 & t3 & !t4"])
def test_only_rows_with_all_terms_are_checked(pair, query):
    text = f"SELECT id FROM keyed WHERE words @@ '{query}' ORDER BY id"
    assert cost_of(pair, text)["calls"] <= len(pair[1].execute(text).fetchall()) + 15


def test_a_whole_sort_of_text_costs_one_call_for_each_row(pair):
    assert cost_of(pair, "SELECT id FROM sale ORDER BY name DESC")["calls"] < 1.1 * ROW_COUNT


def test_the_list_for_an_expression_leaves_out_the_rows_that_a_condition_protects(pair):
    script = """
        SELECT count(*) FROM sale WHERE EXISTS (SELECT 1 FROM other WHERE n <> 2 AND id / (n - 2) = sale.id)
        SELECT count(*) FROM sale WHERE n > 2 AND EXISTS (SELECT 1 FROM other WHERE n > 2 AND 1 / (n - 2) = sale.n - 3)
        SELECT count(*) FROM sale WHERE n > 2 AND NOT EXISTS (SELECT 1 FROM other WHERE n = sale.n AND n > 2 AND 4 / (n - 2) > 1)
    """
    assert differences(pair, script) == []
