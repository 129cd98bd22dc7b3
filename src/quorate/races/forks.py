"""Runs a function in a copy of this process, so that each run begins with the same objects, caches and globals."""

import faulthandler
import os
import pickle
import signal
import traceback
import warnings
from collections.abc import Callable
from typing import Final, TypeVar

from quorate.base.system.operating_system import prepare_forked_child
from quorate.kernel.errors import UsageError

T = TypeVar("T")

_STANDARD_ERROR: Final = 2


class NoVerdict(Exception):
    """The proof cannot go on. The message says why."""


class Missing(Exception):
    """The code uses a store that the proof has not opened: the `id` of a client, a `Login`, or `NODE`."""


def in_child(function: Callable[[], T], *, timeout_s: int) -> T:
    """Return the result of a function that runs after fork(). Raise NoVerdict if it dies or takes too long.

    The child has only the calling thread. If another thread held a lock at that moment, the child would wait for it
    forever. So each child has a time limit, at which it prints where it waits.
    """
    reading, writing = os.pipe()
    with warnings.catch_warnings(action="ignore"):  # about the threads of the test's clients, which survive a fork
        child = os.fork()
    if not child:
        try:
            os.close(reading)
            prepare_forked_child()
            faulthandler.unregister(signal.SIGALRM)  # the parent may be such a child too
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            faulthandler.register(signal.SIGALRM, _STANDARD_ERROR, chain=True)
            signal.alarm(timeout_s)
            with os.fdopen(writing, "wb") as pipe:
                pipe.write(_outcome_of(function))
        finally:
            os._exit(0)
    os.close(writing)
    try:
        with os.fdopen(reading, "rb") as answer:
            data = answer.read()
    except BaseException:
        os.kill(child, signal.SIGKILL)
        raise
    finally:
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if status == -signal.SIGALRM:
        raise NoVerdict(f"a run took more than {timeout_s} s of real time")
    if status or not data:
        raise NoVerdict(f"the process of a run ended with status {status}")
    result: T | Exception = pickle.loads(data)
    if isinstance(result, Exception):
        raise result
    return result


def in_grandchild(function: Callable[[], T], *, timeout_s: int) -> T:
    """Like `in_child`, for a function that `in_child` runs. Its own time limit begins again afterwards."""
    signal.alarm(0)
    try:
        return in_child(function, timeout_s=timeout_s)
    finally:
        signal.alarm(timeout_s)


def _outcome_of(function: Callable[[], object]) -> bytes:
    try:
        return pickle.dumps(function())
    except (NoVerdict, Missing, UsageError) as error:
        return pickle.dumps(error)
    except Exception:  # noqa: BLE001  (raised in the parent)
        return pickle.dumps(RuntimeError(traceback.format_exc()))
