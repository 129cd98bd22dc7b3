"""Runs each test with the installed PostgreSQL, and with the one whose `bin` folder `NEWER_POSTGRESQL` names."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from quorate.postgresql.programs import Programs, installed_directories
from tests.contract.postgresql_port.rig import Pair, Port

DIRECTORIES = {"installed": next(iter(installed_directories()), None)}
if newer := os.environ.get("NEWER_POSTGRESQL"):
    DIRECTORIES["newer"] = Path(newer)


@pytest.fixture(scope="module", params=DIRECTORIES)
def pair(request):
    if DIRECTORIES[request.param] is None:
        pytest.skip("PostgreSQL is not installed")
    with contextlib.ExitStack() as stack:
        yield Pair(Programs(DIRECTORIES[request.param]), stack)


@pytest.fixture
def threads():
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def make_port(pair, threads):
    """Ports end before the threads, which may wait for them. None may have printed an error."""
    ports = []

    def make(**options):
        ports.append(Port(pair, **options))
        return ports[-1]

    yield make
    assert [port.stop() for port in ports] == [(0, "")] * len(ports)
    assert [line for port in ports for line in port.lines if "Traceback" in line.text] == []
