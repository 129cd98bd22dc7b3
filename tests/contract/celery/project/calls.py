"""A record of what has run, which no rollback undoes."""

import os
import signal
import time
from pathlib import Path

PATH = Path(os.environ["CALLS"])


def record(text):
    with PATH.open("a") as calls:
        calls.write(f"{text}\n")


def count(text):
    return PATH.read_text().splitlines().count(text)


def wait_until(is_so):
    deadline = time.monotonic() + 40
    while not (found := is_so()):
        assert time.monotonic() < deadline, f"it has not happened; the calls were {PATH.read_text().splitlines()}"
        time.sleep(0.02)
    return found


def wait_for(text, times=1):
    wait_until(lambda: count(text) >= times)


def die_once(text):
    if not count(f"died {text}"):
        record(f"died {text}")
        os.kill(os.getpid(), signal.SIGKILL)
