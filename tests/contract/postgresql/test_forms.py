"""hstore, citext, whole rows and materialized views have PostgreSQL's answers. Each file is one script."""

from pathlib import Path

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.parametrize("path", sorted(Path(__file__).with_name("forms").glob("*.sql")), ids=lambda path: path.stem)
def test_a_script_has_the_answers_of_postgresql(postgresql, path):
    with empty_pair(postgresql) as pair:
        found = differences(pair, path.read_text())
    assert not found, "\n".join(map("\n  ".join, found))
