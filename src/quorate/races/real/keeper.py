"""The process that has the proof's own connections to real servers, and puts their content back.

The stage and its runs are killed when a test is interrupted, and the test itself may be killed. So the keeper is in a
session of its own, and learns of each write before it is sent. The test, the stage and the runs share one channel to
it, because only one of them runs at a time.
"""

import contextlib
import gc
import operator
import os
import signal
import sys
import warnings
from collections.abc import Callable
from multiprocessing.connection import Connection, Pipe, wait
from typing import Any, Final

from quorate.base.system.operating_system import prepare_forked_child
from quorate.kernel.errors import UsageError
from quorate.races.forks import NoVerdict
from quorate.races.source import describe
from quorate.sim.running import outside

# How soon the keeper notices that the test was killed.
_WATCH_S: Final = 0.1


class Keeper:
    """Keeps one database. `make` runs in the new process, and returns an object with the method `undo_all`."""

    def __init__(self, make: Callable[[], Any]) -> None:
        self._calls, calls = Pipe()
        self._ending, ending = Pipe()
        parent = os.getpid()
        with warnings.catch_warnings(action="ignore"):  # about the threads of the test
            self._pid = os.fork()
        if not self._pid:
            try:
                os.setsid()
                prepare_forked_child()
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
                self._calls.close()
                gc.freeze()  # the test's garbage may have connections, which must stay open
                _serve(make, calls, ending, parent)
            finally:
                os._exit(0)
        calls.close()
        ending.close()

    def __getattr__(self, method: str) -> Callable[..., Any]:
        """Return a method of the kept object."""

        def call(*args: object, **options: object) -> Any:
            with outside():
                self._calls.send(operator.methodcaller(method, *args, **options))
                return _answer(self._calls)

        return call

    def close(self) -> None:
        """Put everything back, and end the process."""
        with self._calls, self._ending:
            self._ending.send(None)
            # A killed run may have left an answer that is too long for the channel.
            while self._ending not in wait([self._ending, self._calls]):
                with contextlib.suppress(ConnectionError):
                    os.read(self._calls.fileno(), 1 << 16)
            os.waitpid(self._pid, 0)
            _answer(self._ending)


def _answer(channel: Connection) -> Any:
    answer = channel.recv()
    if isinstance(answer, Exception):
        raise answer
    return answer


def _attempt(function: Callable[..., object], *args: object) -> Any:
    try:
        return function(*args)
    except (NoVerdict, UsageError) as error:
        return error
    except Exception as error:  # noqa: BLE001  (raised by the caller)
        return NoVerdict(f"the proof's own connection to a server has failed: {describe(error)}")


def _serve(make: Callable[[], Any], calls: Connection, ending: Connection, parent: int) -> None:
    kept = _attempt(make)
    has_failed = isinstance(kept, Exception)
    with contextlib.suppress(EOFError, OSError):  # the test was killed
        while os.getppid() == parent and ending not in (ready := wait([calls, ending], _WATCH_S)):
            if ready:
                method = calls.recv()
                calls.send(kept if has_failed else _attempt(method, kept))
    failure = None if has_failed else _attempt(kept.undo_all)
    if ending.poll():
        ending.recv()
        ending.send(failure)
    elif failure:
        with contextlib.suppress(OSError):
            sys.stderr.write(f"{failure}\n")
