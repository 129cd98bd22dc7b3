"""The real server with which these tests compare."""

import contextlib

import pytest

from quorate.lab.processes import program
from quorate.lab.systems.postgres import debian_places
from tests.contract.interleavings.postgres import Postgres


@pytest.fixture(scope="module")
def postgres():
    program("initdb", package="postgresql", more=debian_places())
    with contextlib.closing(Postgres()) as server:
        yield server
