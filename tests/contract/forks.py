"""Start `quorate` commands by forking a process that has already imported the server.

The imports take most of the processor time of a short-lived node, and tests start hundreds of nodes. A forked command
is a process of its own that runs `quorate.cli.main` and exits as usual. Trials and `quorate up` start fresh interpreters.
"""

import atexit
import gc
import importlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from functools import cache
from pathlib import Path
from typing import Any

_PRELOADED = ("quorate.cli.deployment", "quorate.api.process", "quorate.services", "rich.console", "rich.table")


class _Parent:
    """The process that forks. It answers each line of JSON with one, and ends with its input."""

    def __init__(self) -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen([sys.executable, "-P", __file__], stdin=pipe, stdout=pipe, text=True)
        self._lock = threading.Lock()
        atexit.register(self._process.communicate)

    def ask(self, request: object) -> Any:
        with self._lock:
            print(json.dumps(request), file=self._process.stdin, flush=True)
            return json.loads(self._process.stdout.readline())


@cache
def _parent(family: int, startup_variables: tuple[tuple[str, str], ...]) -> _Parent:
    return _Parent()


class Forked:
    """A running command, with the methods of `subprocess.Popen` for signals and exit statuses.

    Commands of one `family` share a hash seed. Replicas need different ones, or a result that depends on the order of
    a set would be the same on all of them.
    """

    def __init__(self, args: list[str], *, stdout: Path, stderr: Path, family: int = 0, **variables: str) -> None:
        read_at_start = tuple(sorted(item for item in os.environ.items() if item[0].startswith(("PYTHON", "LD_"))))
        self._parent = _parent(family, read_at_start)
        self.args = args
        self.returncode: int | None = None
        self.pid = self._parent.ask([args, [str(stdout), str(stderr)], os.getcwd(), {**os.environ, **variables}])

    def poll(self) -> int | None:
        if self.returncode is None:
            self.returncode = self._parent.ask(self.pid)
        return self.returncode

    def wait(self, timeout: float = float("inf")) -> int:
        deadline = time.monotonic() + timeout
        while self.poll() is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(0.01)
        return self.returncode

    def send_signal(self, number: int) -> None:
        # The parent reaps a process only in `poll`, so its id cannot belong to another one yet.
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _serve() -> list[Any]:
    """Fork for each list, and report the exit status for each process id. Return only in a child, with its request."""
    statuses: dict[int, int | None] = {}
    for line in sys.stdin:
        request = json.loads(line)
        if isinstance(request, list):
            answer = os.fork()
            if answer == 0:
                return request
            statuses[answer] = None
        else:
            if statuses[request] is None and (ended := os.waitpid(request, os.WNOHANG))[0]:
                statuses[request] = os.waitstatus_to_exitcode(ended[1])
            answer = statuses[request]
        print(json.dumps(answer), flush=True)
    for pid in [pid for pid, status in statuses.items() if status is None]:
        os.kill(pid, signal.SIGKILL)
    sys.exit()


def _become(args: list[str], outputs: list[str], directory: str, environment: dict[str, str]) -> None:
    for descriptor, path in enumerate([os.devnull, *outputs]):
        with open(path, "ab" if descriptor else "rb") as file:
            os.dup2(file.fileno(), descriptor)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = ["quorate", *args]


if __name__ == "__main__":
    from quorate.cli import main

    for name in _PRELOADED:
        importlib.import_module(name)
    gc.freeze()
    _become(*_serve())
    main()
