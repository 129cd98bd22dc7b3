"""Runs a server that starts daemons, keeps them as its own descendants, and kills them all at the end.

It is run as a script: `python supervisor.py USER COMMAND...`.
"""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Sequence

from quorate.base.system.operating_system import adopt_orphans, parents_by_process, signal_at_parent_death


def supervised(command: Sequence[str], *, user: str = "") -> list[str]:
    """Return a command that runs another one under a supervisor; as `user` if this process belongs to root."""
    return [sys.executable, "-P", __file__, user if os.geteuid() == 0 else "", *command]


def descendants(pid: int) -> list[int]:
    """Return all descendants of a process. Complexity: O(processes of the machine)."""
    children: dict[int, list[int]] = {}
    for child, parent in parents_by_process().items():
        children.setdefault(parent, []).append(child)
    found, left = [], [pid]
    while left:
        born = children.get(left.pop(), [])
        found += born
        left += born
    return found


def pause_descendants(pid: int) -> list[int]:
    """Pause all descendants of a process, also those that start meanwhile, and return them."""
    paused: list[int] = []
    while running := [member for member in descendants(pid) if member not in paused]:
        for member in running:
            with contextlib.suppress(ProcessLookupError):
                os.kill(member, signal.SIGSTOP)
        paused += running
    return paused


def _supervise(user: str | None, command: Sequence[str]) -> None:
    parent = os.getppid()
    # SIGCONT reports the death of the parent, because it also wakes a paused supervisor.
    signal.signal(signal.SIGCONT, lambda *_: os.getppid() == parent or sys.exit(1))
    signal_at_parent_death(signal.SIGCONT)
    adopt_orphans()
    try:
        server = subprocess.Popen(command, user=user, group=user, extra_groups=[] if user else None)
        signal.signal(signal.SIGTERM, lambda *_: os.kill(server.pid, signal.SIGTERM))
        while (ended := os.wait())[0] != server.pid:
            pass
        sys.exit(os.waitstatus_to_exitcode(ended[1]))
    finally:
        for pid in pause_descendants(os.getpid()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


if __name__ == "__main__":
    _supervise(sys.argv[1] or None, sys.argv[2:])
