"""What an operation costs the web process that runs it."""

import hashlib
import re
import signal
import time
from pathlib import Path
from typing import NamedTuple

import django.db

from benchmarks.second_year.operations import OPERATIONS


class Outcome(NamedTuple):
    """The times are those of one call."""

    wall_s: float
    processor_s: float
    peak_mb: float
    digest: str
    error: str


class TooSlow(BaseException):
    """The operation has used up its time."""


def _give_up(*_: object) -> None:
    raise TooSlow


def run_operation(name: str, first: int, patience_s: float) -> Outcome:
    """Run the calls of an operation, which are numbered from `first`."""
    function, _, count, _ = OPERATIONS[name]
    answers = None
    error = ""
    Path("/proc/self/clear_refs").write_text("5")  # resets the peak of memory
    signal.signal(signal.SIGALRM, _give_up)
    wall_start = time.perf_counter()
    processor_start = time.process_time()
    signal.setitimer(signal.ITIMER_REAL, patience_s)
    try:
        answers = [function(first + n) for n in range(count)]
    except (TooSlow, django.db.Error) as cause:
        error = f"{type(cause).__name__} {cause}"[:160]
    signal.setitimer(signal.ITIMER_REAL, 0)
    wall_s = time.perf_counter() - wall_start
    processor_s = time.process_time() - processor_start
    peak_kb = int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0])
    digest = hashlib.sha256(repr(answers).encode()).hexdigest()
    return Outcome(wall_s / count, processor_s / count, peak_kb / 1024, digest, error)
