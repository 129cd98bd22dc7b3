"""Generated queries and writes of Django's ORM have the results that they have on PostgreSQL."""

import subprocess
import sys

import pytest

from tests.contract.postgresql.server import new_database
from tests.searches import search, sized


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(8), quick_count=1))
def test_the_orm_gets_the_answers_of_postgresql(seed, tmp_path):
    count = sized(quick=500, soak=3_000)
    with new_database() as peer_url:
        command = [
            sys.executable,
            "-m",
            "tests.contract.postgresql.orm_comparison",
            f"quorate:///app?directory={tmp_path}",
            peer_url,
        ]
        done = subprocess.run(
            [*command, str(seed), str(count)], stdout=subprocess.PIPE, text=True, timeout=600, check=True
        )
    *differences, answer_count = done.stdout.splitlines()
    assert not differences, "\n".join(differences)
    assert int(answer_count) > 0.8 * count
