"""The real server with which these tests compare."""

import contextlib

import pytest

from quorate.postgresql.programs import Programs
from tests.contract.interleavings.postgres import Postgres


@pytest.fixture(scope="module")
def postgres():
    Programs()
    with contextlib.closing(Postgres()) as server:
        yield server
