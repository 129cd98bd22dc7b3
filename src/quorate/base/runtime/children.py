"""The child processes of a worker: they get neither its signal handling nor its connections, and end with it."""

import contextlib
import os
import secrets
import signal
import threading
from typing import Any, Final

from quorate.base.system.operating_system import kill_group_at_end, mark_descendants, marks_by_process

_SIGNALS: Final[dict[int, Any]] = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.default_int_handler}
# By descriptor, the device and inode of Quorate's sockets. A number may have been used again since.
_sockets: Final[dict[int, tuple[int, int]]] = {}
_forking: Final = threading.local()
_is_separating: Final = threading.Event()
_MARK_MIN: Final = 1 << 62


def _identity(descriptor: int) -> tuple[int, int]:
    found = os.fstat(descriptor)
    return found.st_dev, found.st_ino


def keep_from_children(descriptor: int) -> None:
    """Note a socket of Quorate, if this process has called `separate_children`."""
    if _is_separating.is_set():
        with contextlib.suppress(OSError):
            _sockets[descriptor] = _identity(descriptor)


def new_process_mark() -> int:
    """Return a number that stands for a worker process and its descendants."""
    return _MARK_MIN + secrets.randbelow(_MARK_MIN - 1)


def separate_children(mark: int) -> None:
    """From now on, mark all children, reset those of fork(), and kill the process group at the end."""
    mark_descendants(mark)
    process_id = os.getpid()
    _is_separating.set()

    def before() -> None:  # a signal that arrives before the reset would be passed to the event loop of the parent
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        _forking.is_worker = os.getpid() == process_id

    def after() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)

    def in_child() -> None:
        try:
            if _forking.is_worker:
                _reset()
        finally:
            after()

    os.register_at_fork(before=before, after_in_parent=after, after_in_child=in_child)
    if os.getpgrp() == process_id:
        for descriptor in kill_group_at_end():
            keep_from_children(descriptor)


def _reset() -> None:
    signal.set_wakeup_fd(-1)
    for number, handler in _SIGNALS.items():
        signal.signal(number, handler)
    # Replaced and not closed, because objects of the parent still have these numbers.
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor, identity in list(_sockets.items()):
        with contextlib.suppress(OSError):
            if _identity(descriptor) == identity:
                os.dup2(nothing, descriptor, inheritable=False)
    os.close(nothing)


def _is_in_own_group(process_id: int) -> bool:
    with contextlib.suppress(OSError):
        return _is_separating.is_set() and os.getpgid(process_id) == os.getpid()
    return False


def kill_children(mark: int) -> None:
    """Kill the other processes with a mark; in a worker, also those of its process group."""
    assert mark >= _MARK_MIN, "unrelated processes do not have it"
    seen = {os.getpid()}
    while True:  # they may have forked meanwhile
        is_marked = marks_by_process(mark)
        others = is_marked.keys() - seen
        seen |= others
        if not (children := [one for one in others if is_marked[one] or _is_in_own_group(one)]):
            return
        for child in children:
            with contextlib.suppress(OSError):
                os.kill(child, signal.SIGKILL)
