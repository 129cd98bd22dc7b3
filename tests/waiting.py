"""Waits for a condition in tests on real time."""

import time

WAIT_S = 60


def wait_until(is_so, what="", timeout_s=WAIT_S, interval_s=0.1):
    deadline = time.monotonic() + timeout_s
    while not (found := is_so()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {timeout_s} s: {what or is_so}")
        time.sleep(interval_s)
    return found
