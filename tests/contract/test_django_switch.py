"""Every kind of field reads the same through the old engine, through the new one, and after the upgrade."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.parametrize("times", ["utc", *(pytest.param(one, marks=pytest.mark.long) for one in ("zoned", "naive"))])
def test_the_switch_keeps_each_value_or_names_its_row(tmp_path, times):
    for step in ("fill", "switch"):
        command = [sys.executable, "-P", Path(__file__).with_name("django_switch.py"), step, tmp_path, times]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, done.stderr
