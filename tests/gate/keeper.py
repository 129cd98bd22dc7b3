"""Runs a command, and then kills all that it has left: `python keeper.py COMMAND…`. The exit status is the command's.

Servers leave their process group and clear their environment. So on Linux this process adopts each orphan below it, and
gets SIGTERM if the runner dies. At SIGTERM the command gets Ctrl-C, and `GRACE_S` to remove its mounts and servers.
"""

import contextlib
import ctypes
import os
import signal
import sys

import psutil

GRACE_S = 10
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36


def _kill_descendants() -> None:
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()


def keep(command: list[str]) -> int:
    def interrupt(*_: object) -> None:
        signal.alarm(GRACE_S)
        with contextlib.suppress(ProcessLookupError):
            os.kill(child, signal.SIGINT)

    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # until the command exists
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    defaults = [signal.SIGINT, signal.SIGPIPE, signal.SIGHUP]
    child = os.posix_spawnp(command[0], command, os.environ, setsigmask=[], setsigdef=defaults)
    signal.signal(signal.SIGALRM, lambda *_: _kill_descendants())
    signal.signal(signal.SIGTERM, interrupt)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])

    ended, status = os.wait()
    while ended != child:  # tests wait until an orphan is gone
        ended, status = os.wait()

    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    with contextlib.suppress(ChildProcessError):
        while True:
            _kill_descendants()
            os.wait()
    return 128 + os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)


if __name__ == "__main__":
    sys.exit(keep(sys.argv[1:]))
