"""Keeps a process of the port from taking the memory or the disk that its node needs."""

import resource
import shutil
import sys
import tempfile
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.common.port_channel import PortSettings

_STACK_BYTES: Final = 16 << 20
_SPARE_THREAD_COUNT: Final = 4


def prepare_process() -> None:
    """Give threads room for deep statements. If the machine has no memory left, Linux ends this process first."""
    threading.stack_size(_STACK_BYTES)
    sys.dont_write_bytecode = True  # Python would keep a file that the limit has cut short
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000", encoding="ascii")


def adjust_limits(settings: PortSettings) -> None:
    """Follow the number of threads and the free space. A statement that meets either limit fails.

    Stacks count as data, although they are hardly used. A temporary file may have half of the spare space, so the
    limit falls as files grow, and any number of them leaves the node's reserve.
    """
    stacks_bytes = (threading.active_count() + _SPARE_THREAD_COUNT) * _STACK_BYTES
    _limit(resource.RLIMIT_DATA, settings.memory_bytes_max + stacks_bytes)
    with suppress(OSError):  # without such a directory, there are no files
        spare_bytes = shutil.disk_usage(tempfile.gettempdir()).free - settings.free_bytes_min
        _limit(resource.RLIMIT_FSIZE, max(spare_bytes // 2, 0))


def _limit(kind: int, size_bytes: int) -> None:
    with suppress(ValueError):  # the system has a lower limit
        resource.setrlimit(kind, (size_bytes, resource.getrlimit(kind)[1]))
