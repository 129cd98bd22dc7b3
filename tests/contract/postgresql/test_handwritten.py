"""Forms that people write and ORMs do not."""

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture(scope="module")
def pair(postgresql):
    with empty_pair(postgresql) as opened:
        yield opened


def test_a_number_in_quotes_is_not_taken_for_seconds(pair):
    script = """
        !SELECT '7' + '4'
        !SELECT - '1'
        !SELECT sum('2')
        !SELECT DATE '2024-03-01' + '30'
        SELECT '7' + 4, DATE '2024-03-01' - '2024-02-01', TIMESTAMP '2024-03-01' + '30'"""
    assert differences(pair, script) == []
    assert outcome(pair[0], "SELECT (DATE '2024-03-01' + '1 day')::text") == "[('2024-03-02 00:00:00',)]"


def test_a_time_with_contradictory_or_unsigned_parts_is_refused(pair):
    script = """
        !SELECT to_date('2024 03 Apr', 'YYYY MM Mon')
        SELECT to_date('2024 04 Apr', 'YYYY MM Mon')
        !SELECT make_timestamptz(2024, 3, 1, 0, 0, 0, '5')
        !SELECT make_timestamptz(2024, 3, 1, 0, 0, 0, '+20')
        SELECT make_timestamptz(2024, 3, 1, 0, 0, 0, '+5') AT TIME ZONE 'UTC'"""
    assert differences(pair, script) == []


def test_an_empty_match_that_postgresql_may_overlook_is_refused(pair):
    assert [outcome(one, r"SELECT 'z' ~ '(y?)$|^\1'") for one in pair] == ["error 0A000", "[(False,)]"]
    assert differences(pair, r"SELECT 'zy' ~ '(y)$|^\1', 'ab' ~ '(a)\1|$', 'b' ~ '(a)?b\1'") == []


def test_operators_bind_as_in_postgresql(pair):
    script = """
        SELECT NULL IS TRUE = false, NULL IS FALSE IN (false), NULL IS NOT TRUE::int, false IS TRUE || '!'
        SELECT NOT NULL IS TRUE, 1 = 1 IS TRUE IS NOT FALSE, 1 IS NULL = false, true IS DISTINCT FROM true = false
        SELECT +'1.50', + 2.0, -3::int ^ 2, 2 ^ 3 ^ 2, @ -5 + 3, ~1 + 2, 1 # 3 & 2, 1 << 2 + 1
        SELECT 'a' || 'b' ILIKE 'AB', 'ab' ~ 'a' || 'b', 'a' NOT ILIKE ALL(ARRAY['c', NULL])
        SELECT '[1, 2]'::jsonb -> 0 + 1, '[1, 2]'::jsonb ->> -1 || '!', -(ARRAY[4])[1], (ARRAY[4, 5, 6])[2:]"""
    assert differences(pair, script) == []
    assert repr(pair[0].execute("SELECT +?, +?, +?", ["1.50", 2, None]).fetchone()) == "(1.5, 2, None)"


def test_a_literal_can_follow_any_spelling_of_its_type(pair):
    script = """
        SELECT double precision '1.5', numeric(4, 1) '1.25', character varying(2) 'abc', char(2) 'abc', char 'abc'
        SELECT timestamp(0) without time zone '2024-03-01 10:00:00.6', date('2024-03-01'), text(1)"""
    assert differences(pair, script) == []


def test_the_internal_char_is_one_byte(pair):
    script = r"""
        SELECT 'word'::"char", 66::"char", (-3)::"char", 'é'::"char", CAST('\102' AS pg_catalog."char")::text
        SELECT length(word::"char") FROM (VALUES (''), (' '), (NULL)) AS words (word)
        !SELECT 300::"char"
        CREATE TABLE grade (mark "char" DEFAULT '1'::"char" CHECK (mark <> 'f'::"char"))
        INSERT INTO grade DEFAULT VALUES RETURNING mark"""
    assert differences(pair, script) == []
    assert outcome(pair[0], """SELECT '7'::"char"::int""") == "error 0A000"


def test_a_table_without_columns_shows_none(pair):
    script = """
        CREATE TABLE bare ()
        INSERT INTO bare DEFAULT VALUES
        SELECT 1.5, *, true FROM bare"""
    assert differences(pair, script) == []
    assert [one.execute("SELECT * FROM bare").fetchall() for one in pair] == [[()], [()]]


def test_a_plus_sign_takes_the_name_from_a_column(pair):
    cursors = [one.execute("SELECT +n, +n AS m, n FROM generate_series(1, 2) n") for one in pair]
    assert [[column[0] for column in one.description] for one in cursors] == [["?column?", "m", "n"]] * 2
