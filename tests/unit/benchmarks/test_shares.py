"""The scaling benchmark compares nodes only if none can exceed its share."""

import sys
import time

import pytest

from benchmarks.dns import running
from benchmarks.shares import cpu_s, held_to


@pytest.mark.real
@pytest.mark.slow
def test_signals_hold_a_busy_process_to_its_share_and_release_it():
    with running(sys.executable, "-S", "-c", "while True: pass") as child:
        with held_to(0.1, [child.pid], may_use_cgroups=False):
            before_s, began = cpu_s(child.pid), time.monotonic()
            # A late signal is paid back by a longer pause, so wait for the share and do not sample it once.
            while not 0.05 < cpu_s(child.pid) - before_s < 0.12 * (time.monotonic() - began):
                assert cpu_s(child.pid) - before_s < 3
                time.sleep(0.05)
        child.terminate()
        assert child.wait(60) == -15, "a paused process would not end"
