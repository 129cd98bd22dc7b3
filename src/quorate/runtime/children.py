"""The child processes of a worker: they get neither its signal handling nor its connections, and end with it."""

import contextlib
import fcntl
import os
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


def _identity(descriptor: int) -> tuple[int, int]:
    found = os.fstat(descriptor)
    return found.st_dev, found.st_ino


def keep_from_children(descriptor: int) -> None:
    """Note a socket of Quorate, if this process has called `separate_children`."""
    if _is_separating.is_set():
        with contextlib.suppress(OSError):
            _sockets[descriptor] = _identity(descriptor)


def separate_children() -> None:
    """From now on, reset the children of fork(). On Linux, also kill the process group when this process ends."""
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


def kill_children() -> None:
    """Kill the other members of the process group that this process leads. Only Linux lists them."""
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (other := int(path.name)) != os.getpid() == os.getpgid(other):
                os.kill(other, signal.SIGKILL)
