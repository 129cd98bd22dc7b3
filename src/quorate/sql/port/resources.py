"""Keeps a process of the port from taking the memory or the disk that its node needs."""

import resource
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from quorate.base.common.port_channel import PortSettings
from quorate.base.system.operating_system import die_first_without_memory, limit_memory

_STACK_BYTES: Final = 16 << 20
_SPARE_THREAD_COUNT: Final = 4
# A thread that has ended keeps its stack until it is joined, or until the garbage collector finds it.
_unjoined: Final[set[threading.Thread]] = set()
_lock: Final = threading.Lock()


def prepare_process() -> None:
    """Give threads room for deep statements. If the machine has no memory left, Linux ends this process first."""
    threading.stack_size(_STACK_BYTES)
    sys.dont_write_bytecode = True  # Python would keep a file that the limit has cut short
    die_first_without_memory()


def start_thread(work: Callable[[], None]) -> None:
    """Start a thread whose stack the limit allows for, until `adjust_limits` has freed it.

    The start never returns if the new thread gets no memory. `adjust_limits` then waits too, so the process falls
    silent, and the node replaces it.
    """
    thread = threading.Thread(target=work, daemon=True)
    with _lock:
        thread.start()
        _unjoined.add(thread)


def _free_stacks() -> int:
    """Return the number of those that remain."""
    for thread in [one for one in _unjoined if not one.is_alive()]:
        thread.join()
        _unjoined.remove(thread)
    return len(_unjoined.union(threading.enumerate()))


def adjust_limits(settings: PortSettings) -> None:
    """Follow the number of threads and the free space. A statement that meets either limit fails.

    Stacks count as data, although they are hardly used. A temporary file may have half of the spare space, so the
    limit falls as files grow, and any number of them leaves the node's reserve.
    """
    with _lock:
        limit_memory(settings.memory_bytes_max + (_free_stacks() + _SPARE_THREAD_COUNT) * _STACK_BYTES)
    with suppress(OSError):  # without such a directory, there are no files
        spare_bytes = shutil.disk_usage(tempfile.gettempdir()).free - settings.free_bytes_min
        _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        with suppress(ValueError):  # the system has a lower limit
            resource.setrlimit(resource.RLIMIT_FSIZE, (max(spare_bytes // 2, 0), hard))
