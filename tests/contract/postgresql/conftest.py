"""The real server with which these tests compare."""

import psycopg
import pytest

from tests.contract.postgresql.server import new_database


@pytest.fixture(scope="module")
def postgresql_url():
    with new_database() as url:
        yield url


@pytest.fixture(scope="module")
def postgresql(postgresql_url):
    with psycopg.connect(postgresql_url, autocommit=True, prepare_threshold=None) as connection:
        yield connection
