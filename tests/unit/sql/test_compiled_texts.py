"""A compiled statement fits the stored indexes, and other values of its parameters."""

from unittest.mock import patch

import pytest

from quorate.sql.typed import prepared
from tests.unit.sql.test_typed_schemas import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
# As the release f88801c7 has stored them.
OLD_INDEXES = {
    "(abs(a))": """/*pg {"name":"i","table":"t","parts":[{"expression":"abs(a)"}],"is_unique":true}*/
        ON "t" (ltrim(pg_numeric_of_real("a", 2), '-') COLLATE pg_numeric)""",
    "(j) WHERE n > 0": """/*pg {"name":"i","table":"t","parts":[{"column":"j"}],"is_unique":true}*/
        ON "t" (pg_cast(CAST("j" AS TEXT), 'explicit dynamic jsonb') COLLATE pg_jsonb)""",
    "(n) WHERE j->>'k' IS NULL": '/*pg {"name":"i","table":"t","parts":[{"column":"n","is_descending":true}],'
    """"is_unique":true,"condition":"j->>'k' IS NULL"}*/ ON "t" ("n" DESC)
        WHERE (pg_jsonb_part_text(pg_cast(CAST("j" AS TEXT), 'explicit dynamic jsonb'), 'k') IS NULL)""",
}


@pytest.mark.parametrize("target", OLD_INDEXES)
def test_an_upsert_finds_the_index_of_an_earlier_release_on_an_untyped_column(site, target):
    site.rows("CREATE TABLE typed (a numeric)")
    site.plain.execute("CREATE TABLE t (a NUMERIC(10, 2), j JSON, n integer)")
    site.plain.execute(f'CREATE UNIQUE INDEX "i" {OLD_INDEXES[target]}')
    upsert = f"INSERT INTO t AS own VALUES (1.5, '[]', 1) ON CONFLICT {target} DO UPDATE SET n = 2 RETURNING n"
    assert site.rows(upsert) == [(1,)]
    assert site.rows(upsert) == [(2,)]


def test_a_repeated_key_with_a_parameter_is_compiled_once(site):
    site.rows("CREATE TABLE t AS SELECT 1 AS n")
    with patch.object(prepared, "compile_tree", wraps=prepared.compile_tree) as compile_tree:
        site.rows("SELECT * FROM t")
        compile_tree.reset_mock()
        for step in range(5):
            assert site.rows("SELECT n + ? FROM t GROUP BY n + ?", step, step) == [(1 + step,)]
    assert compile_tree.call_count == 1


def test_the_batches_of_a_bulk_insert_are_parsed_once(site):
    site.rows("CREATE TABLE batches (n int)")
    text = "INSERT INTO batches VALUES " + ", ".join(["(?)"] * 2100)
    site.rows(text, *range(2100))
    with patch.object(prepared, "Parser", wraps=prepared.Parser) as parser:
        site.rows(text, *range(2100, 4200))
    assert parser.call_count == 0
    assert site.rows("SELECT count(DISTINCT n) FROM batches") == [(4200,)]


def test_a_view_of_an_earlier_release_compares_its_own_aggregate(site):
    site.rows("CREATE TABLE t (n int); INSERT INTO t VALUES (1), (1), (2)")
    site.plain.execute(
        'CREATE VIEW "v" /*pg {"name":"v","kind":"view","columns":[{"name":"n","type":["int4",[]]}],'
        '"query":"SELECT n FROM t GROUP BY n HAVING count(*) >= ALL (SELECT 2)"}*/ ("n") AS SELECT n FROM t GROUP BY n'
        " HAVING (SELECT CASE max(coalesce(2 * (_0 = 0), 1)) WHEN 2 THEN 0 WHEN 1 THEN NULL ELSE 1 END"
        " FROM (SELECT (count(*) >= _0) AS _0 FROM (SELECT 2 AS _0)))"
    )
    site.rows("CREATE VIEW around AS SELECT * FROM v")
    assert site.rows("SELECT * FROM v") == site.rows("SELECT * FROM around") == [(1,)]


def test_a_view_that_is_compiled_again_does_not_read_a_temporary_namesake(site):
    site.rows("CREATE TEMP TABLE t (n int)")
    other = site.open(dialect="postgresql", isolation_level=None)
    other.execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1); CREATE VIEW v AS SELECT n FROM t WHERE 2 / n = 2")
    assert site.rows("SELECT * FROM v") == [(1,)]
