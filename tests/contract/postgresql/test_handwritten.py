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
