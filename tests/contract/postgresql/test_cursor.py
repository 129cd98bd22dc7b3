"""The parameters of Django's cursor mean what they mean with psycopg, on every path."""

import subprocess
import sys

import pytest

from tests.contract.postgresql.server import new_database


@pytest.fixture
def postgresql_url():
    with new_database() as url:
        yield url


@pytest.mark.slow
def test_raw_statements_have_the_rows_counts_and_errors_of_psycopg(postgresql_url, tmp_path):
    urls = [f"quorate:///app?directory={tmp_path}", postgresql_url]
    command = [sys.executable, "-m", "tests.contract.postgresql.cursor_comparison", *urls]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=600, check=True)
    *differences, call_count = done.stdout.splitlines()
    assert not differences, "\n".join(differences)
    assert int(call_count) > 150
