"""The child processes of a worker: they get neither its signal handling nor its connections, and end with it."""

import contextlib
import fcntl
import os
import resource
import secrets
import signal
import socket
import threading
from pathlib import Path
from typing import Any, Final

_SIGNALS: Final[dict[int, Any]] = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.default_int_handler}
# By descriptor, the device and inode of Quorate's sockets. A number may have been used again since.
_sockets: Final[dict[int, tuple[int, int]]] = {}
_forking: Final = threading.local()
_is_separating: Final = threading.Event()
# RLIMIT_LOCKS, which Linux has ignored since 2.4.25. All descendants inherit its value, whatever their session, parent
# or environment becomes, and other processes of the user can read it. So a random value marks those of one worker.
_MARK_LIMIT: Final = 10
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
    """From now on, reset the children of fork(). On Linux, also mark them, and kill the process group at the end."""
    with contextlib.suppress(AttributeError, ValueError, OSError):
        resource.prlimit(0, _MARK_LIMIT, (mark, resource.RLIM_INFINITY))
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
    if hasattr(fcntl, "F_SETSIG") and os.getpgrp() == process_id:
        # When the kernel closes one end, it signals the owner of the other. That also works after SIGKILL.
        for end in [one.detach() for one in socket.socketpair()]:
            keep_from_children(end)
            with contextlib.suppress(OSError):
                fcntl.fcntl(end, fcntl.F_SETOWN, -process_id)
                fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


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


def _is_child(process_id: int, mark: int) -> bool:
    with contextlib.suppress(OSError, AttributeError):
        return resource.prlimit(process_id, _MARK_LIMIT)[0] == mark or (
            _is_separating.is_set() and os.getpgid(process_id) == os.getpid()
        )
    return False


def kill_children(mark: int) -> None:
    """Kill the other processes with a mark; in a worker, also those of its process group. Only Linux lists them."""
    assert mark >= _MARK_MIN, "unrelated processes do not have it"
    seen = {os.getpid()}
    while True:  # they may have forked meanwhile
        others = {int(path.name) for path in Path("/proc").glob("[0-9]*")} - seen
        seen |= others
        if not (children := [one for one in others if _is_child(one, mark)]):
            return
        for child in children:
            with contextlib.suppress(OSError):
                os.kill(child, signal.SIGKILL)
