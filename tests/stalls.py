"""Measures when the machine stalls: how late a sleeping process wakes up, and how long its disk takes to sync.

It is a process of its own, so that code under test which keeps the GIL does not count as a stall.
"""

import contextlib
import os
import select
import subprocess
import sys
import tempfile
import time
from pathlib import Path

# A stall of this length delays heartbeats enough to reach the default election timeout of 400 ms.
STALL_S_MIN = 0.3
_PAUSE_S = 0.05
_PAUSES_PER_SYNC = 10


@contextlib.contextmanager
def measuring():
    """Yield a file that gets a line for each stall, and the id of the process that writes it."""
    with tempfile.NamedTemporaryFile(prefix="stalls-") as log:
        process = subprocess.Popen([sys.executable, "-I", __file__], stdin=subprocess.PIPE, stdout=log)
        with process:
            try:
                yield log.name, process.pid
            finally:
                process.kill()


def longest_stall_s(log, began, ended):
    """Return the length of the longest stall that overlaps two monotonic times, or 0."""
    stalls = [tuple(map(float, line.split())) for line in Path(log).read_text().splitlines()]
    return max((end - start for start, end in stalls if start < ended and end > began), default=0)


def _measure():
    last = time.monotonic()
    with tempfile.TemporaryFile() as file:
        while True:
            os.pwrite(file.fileno(), b"x", 0)
            os.fsync(file.fileno())
            for _ in range(_PAUSES_PER_SYNC):
                if select.select([sys.stdin], [], [], _PAUSE_S)[0]:  # pytest has ended
                    return
                now = time.monotonic()
                if now - last >= STALL_S_MIN + _PAUSE_S:
                    print(last + _PAUSE_S, now, flush=True)
                last = now


if __name__ == "__main__":
    _measure()
