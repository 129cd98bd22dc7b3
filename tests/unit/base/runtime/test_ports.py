"""A node that is down finds its ports free again, also beside other processes that start nodes."""

import random
import subprocess
import sys

import pytest

from quorate.base.runtime import ports

SAME_CHOICES = """from quorate.base.runtime import ports
ports._rng.seed(1)
print(*(ports.free_address().port for _ in range(5)))"""


@pytest.mark.real
@pytest.mark.slow
def test_another_process_does_not_get_a_port_that_is_not_bound_yet(monkeypatch):
    monkeypatch.setattr(ports, "_rng", random.Random(1))
    ours = [ports.free_address().port for _ in range(5)]
    theirs = subprocess.check_output([sys.executable, "-c", SAME_CHOICES], timeout=120).split()
    assert len({*ours, *map(int, theirs)}) == 10


@pytest.mark.real
def test_ports_are_found_without_the_file_of_claims(monkeypatch):
    monkeypatch.setattr(ports, "_file_of_claims", lambda: None)
    assert ports.free_address() != ports.free_address()
