"""`crash` also kills the worker of a Django task between its last write and its acknowledgement."""

import os
import subprocess
import sys

import pytest

from tests.sim.races.test_requests import RACES

pytestmark = [pytest.mark.real, pytest.mark.slow]

PROOFS = """
from django.test import TestCase
from market.views import Order, task
from quorate.django import exactly_once
from quorate.races import crash

@task
def undeclared():
    Order.objects.create()

@task
@exactly_once
def declared():
    Order.objects.create()

class Proofs(TestCase):
    def test_both(self):
        card = str(crash(lambda: undeclared.enqueue().status))
        self.assertIn("market_order: 1 too many", card)
        self.assertRegex(card, "task 1 .* INSERT")
        crash(lambda: declared.enqueue().status).check()
"""


def test_a_task_with_one_write_holds_only_with_exactly_once(tmp_path):
    (tmp_path / "proofs.py").write_text(PROOFS)
    command = [sys.executable, "-m", "django", "test", "--pythonpath", str(RACES), "--settings", "settings", "proofs"]
    environment = os.environ | {"MARKET_DATABASE": f"quorate:///market?directory={tmp_path}/data"}

    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=500)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 1 test" in done.stderr
