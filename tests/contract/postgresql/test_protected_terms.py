"""A condition protects a term that would fail for other rows, whichever index is read."""

import re

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """
    CREATE TABLE t (id int PRIMARY KEY, kind text, val text, n int)
    INSERT INTO t VALUES (1, 'n', '1', 5), (2, 's', 'x', 0), (3, 'n', '3', 1), (4, 's', '', -1)
    CREATE VIEW numbers AS SELECT * FROM t WHERE kind = 'n'
    CREATE VIEW parsed AS SELECT val, val::int AS number FROM t WHERE kind = 'n'"""
STATEMENTS = """
    SELECT id FROM t WHERE kind = 'n' AND val::int = 1 ORDER BY val
    SELECT id FROM t WHERE val::int = 1 AND kind = 'n' AND val > ''
    SELECT id FROM t WHERE kind = 'n' AND (val = 'y' OR val > '2' AND val::int = 3)
    SELECT id FROM t WHERE kind || '' = 'n' AND val::int BETWEEN 1 AND 2 ORDER BY val
    SELECT id FROM t WHERE kind = 'n' AND 10 / n > 1 AND sqrt(n) > 0 ORDER BY n
    SELECT id FROM numbers WHERE val::int = 1 ORDER BY val
    SELECT number FROM parsed WHERE number = 1 ORDER BY val
    WITH c AS (SELECT val, val::int AS x FROM t WHERE kind = 'n') SELECT x FROM c WHERE x = 1 ORDER BY val
    SELECT u.id FROM t JOIN t AS u ON u.id = t.val::int AND t.val::int > 1 WHERE t.kind = 'n' ORDER BY t.val
    SELECT id FROM t WHERE kind = 'n' AND val::int = 1 ORDER BY val FOR UPDATE
    UPDATE t SET n = 6 WHERE kind = 'n' AND val > '' AND val::int = 1 RETURNING id
    DELETE FROM t WHERE kind = 'n' AND val > '' AND val::int = 3 RETURNING id
    !SELECT id FROM t WHERE kind = 's' AND val::int = 1"""


@pytest.mark.parametrize("keys", [[], ["val", "n", "lower(val)"], ["kind"], ["val, kind"]])
def test_an_index_does_not_make_a_protected_term_fail(postgresql, keys):
    indexes = "".join(f"\nCREATE INDEX ON t ({one})" for one in keys)
    with empty_pair(postgresql) as pair:
        assert differences(pair, SCHEMA + indexes + STATEMENTS) == []


def test_a_term_that_may_fail_still_finds_its_index(postgresql):
    with empty_pair(postgresql) as pair:
        assert differences(pair, SCHEMA + "\nCREATE INDEX ON t ((val::int)) WHERE kind = 'n'") == []
        for rest in (
            "t WHERE kind = 'n' AND val::int = 1",
            "numbers WHERE val::int = 1",
            "parsed WHERE number = 1",
            "t WHERE id::bigint = 1",
            "t, t AS u WHERE t.id = 1 AND u.id = t.n + 1",
        ):
            assert not re.search(r"SCAN [tu]", outcome(pair[0], f"EXPLAIN SELECT * FROM {rest}")), rest


def test_a_view_with_such_a_term_keeps_its_tables_and_columns(postgresql):
    script = """
        CREATE TABLE other (m int)
        INSERT INTO other VALUES (1)
        CREATE VIEW near AS SELECT id FROM t WHERE EXISTS (SELECT 1 FROM other WHERE m = n * 1)
        ALTER TABLE other ADD n int
        SELECT * FROM near
        SELECT * FROM parsed ORDER BY 1 FOR UPDATE
        WITH t AS (SELECT 1) SELECT * FROM parsed ORDER BY 1"""
    with empty_pair(postgresql) as pair:
        assert differences(pair, SCHEMA + script) == []
