"""Starts the units that have never ended, in their order, and judges how each ends."""

import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from tests.commits import current_commit
from tests.gate import keeper
from tests.gate.results import Event, Journal, Unit

PARALLEL_COUNT = 2
# The time from the decision to stop until no process is left.
STOP_S = keeper.GRACE_S + 2
_POLL_S = 0.05


class Attempt:
    """A unit that is running."""

    def __init__(self, unit: Unit, journal: Journal) -> None:
        self.unit, self._journal = unit, journal
        self._commit, self._began = current_commit(), time.monotonic()
        self._journal_bytes, self._heard_at = 0, self._began
        self._is_hanging = self._is_stopped = False
        journal.record(Event("begun"))
        command = [sys.executable, "-P", keeper.__file__, *unit.command]
        with journal.log.open("a") as log:
            # In a session of its own it gets no Ctrl-C from the terminal, which would look like a failure of its tests.
            self._keeper = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def is_running(self) -> bool:
        return self._keeper.poll() is None

    def end_if_hanging(self) -> None:
        if (size := self._journal.path.stat().st_size) != self._journal_bytes:
            self._journal_bytes, self._heard_at = size, time.monotonic()
        elif time.monotonic() - self._heard_at > self.unit.silence_s_max and not self._is_hanging:
            self._is_hanging = True
            self._keeper.terminate()

    def stop(self) -> None:
        if self.is_running() and not self._is_hanging:
            self._is_stopped = True
            self._journal.record(Event("stopped"))
            self._keeper.terminate()

    def finish(self) -> None:
        """Wait for the end, and record it. A unit that was stopped has not ended."""
        status, seconds = self._keeper.wait(), f"{time.monotonic() - self._began:.0f} s"
        if current_commit() != self._commit:
            self._journal.record(Event("failed", detail="the checkout changed while it ran"))
        if not self._is_stopped:
            faults = [Event("failed", detail=fault)] if (fault := self._fault(status)) else []
            self._journal.record(*faults, Event("ended", detail=seconds))
        print(f"{self._journal.state():11}{self.unit.name} ({seconds})", flush=True)

    def _fault(self, status: int) -> str:
        """Return what is wrong beside the failures of single tests."""
        tests = self._journal.tests().values()
        unfinished = [test.test for test in tests if test.outcome in ("waiting", "begun")]
        where = f" before the end of {unfinished[0]}" if unfinished else ""
        if self._is_hanging:
            return f"hung for {self.unit.silence_s_max:.0f} s{where}"
        if unfinished:
            return f"ended with status {status}{where}"
        if status not in (0, self.unit.other_status):
            is_explained = status in (1, 2) and any(test.outcome == "failed" for test in tests)
            return "" if is_explained else f"ended with status {status}"
        return "recorded no test" if self.unit.has_tests and not tests else ""


def _has_room(running: list[Attempt], unit: Unit) -> bool:
    if not running:
        return True
    return len(running) < PARALLEL_COUNT and not unit.is_alone and not running[0].unit.is_alone


def run(units: list[Unit], directory: Path, must_stop: Callable[[], bool]) -> None:
    """Run until all units have ended, or for at most `STOP_S` after `must_stop` has become true."""
    waiting = deque(unit for unit in units if not Journal.of(directory, unit.name).has_ended())
    running: list[Attempt] = []
    try:
        while (waiting or running) and not must_stop():
            while waiting and _has_room(running, waiting[0]):
                unit = waiting.popleft()
                running.append(Attempt(unit, Journal.of(directory, unit.name)))
            time.sleep(_POLL_S)
            for attempt in list(running):
                if attempt.is_running():
                    attempt.end_if_hanging()
                else:
                    running.remove(attempt)
                    attempt.finish()
    finally:
        for attempt in running:
            attempt.stop()
        for attempt in running:
            attempt.finish()
