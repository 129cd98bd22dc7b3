"""Keeps a process of the port from taking the memory or the disk that its node needs."""

import resource
import shutil
import sys
import tempfile
import threading
import time
from contextlib import suppress
from typing import Final

from quorate.base.common.port_channel import PortSettings
from quorate.base.system.operating_system import die_first_without_memory, limit_memory

_STACK_BYTES: Final = 16 << 20
_SPARE_THREAD_COUNT: Final = 4
# The stack of a thread outlasts it for a moment, so the limit follows the highest count of the last seconds.
_LINGER_S: Final = 5
_counts_by_second: Final[dict[int, int]] = {}
_counts_lock: Final = threading.Lock()


def prepare_process() -> None:
    """Give threads room for deep statements. If the machine has no memory left, Linux ends this process first."""
    threading.stack_size(_STACK_BYTES)
    sys.dont_write_bytecode = True  # Python would keep a file that the limit has cut short
    die_first_without_memory()


def _recent_thread_count() -> int:
    second = int(time.monotonic())
    with _counts_lock:
        _counts_by_second[second] = max(threading.active_count(), _counts_by_second.get(second, 0))
        for earlier in [one for one in _counts_by_second if one < second - _LINGER_S]:
            del _counts_by_second[earlier]
        return max(_counts_by_second.values())


def adjust_limits(settings: PortSettings) -> None:
    """Follow the number of threads and the free space. A statement that meets either limit fails.

    Stacks count as data, although they are hardly used. A temporary file may have half of the spare space, so the
    limit falls as files grow, and any number of them leaves the node's reserve.
    """
    stacks_bytes = (_recent_thread_count() + _SPARE_THREAD_COUNT) * _STACK_BYTES
    limit_memory(settings.memory_bytes_max + stacks_bytes)
    with suppress(OSError):  # without such a directory, there are no files
        spare_bytes = shutil.disk_usage(tempfile.gettempdir()).free - settings.free_bytes_min
        _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        with suppress(ValueError):  # the system has a lower limit
            resource.setrlimit(resource.RLIMIT_FSIZE, (max(spare_bytes // 2, 0), hard))
