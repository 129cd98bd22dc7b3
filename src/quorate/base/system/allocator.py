"""Tells glibc's allocator what to do with freed memory. With another library, these calls do nothing."""

import ctypes
import resource
from contextlib import suppress
from pathlib import Path
from typing import Final

_M_TRIM_THRESHOLD: Final = -1  # from malloc.h
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_TRIMMED_BYTES_MAX: Final = 512 << 20


def reuse_freed_memory() -> None:
    """Have glibc keep freed buffers of several MiB. Linux would otherwise map and clear the pages of each new one."""
    _set_option(_M_ARENA_MAX, 1)  # so that the limit below holds for all threads together
    _set_option(_M_MMAP_THRESHOLD, 32 << 20)
    _set_option(_M_TRIM_THRESHOLD, 128 << 20)


def return_large_buffers() -> None:
    """Have glibc give freed buffers of 2 MiB or more back to the system, as a process that runs for months needs.

    By default glibc raises that threshold to the largest buffer that was freed. After one hash of a password or one
    segment of WAL, each thread that needs 16 MiB for a moment would keep them.
    """
    _set_option(_M_MMAP_THRESHOLD, 2 << 20)
    _set_option(_M_TRIM_THRESHOLD, 4 << 20)


def return_free_pages() -> None:
    """Have glibc give back the free pages between its live blocks too. By itself it only shortens the end of a heap.

    Each read with TLS takes 256 KiB and frees most of them again, which leaves tens of MB in such holes. The call stops
    the process for about 10 ms for each 100 MB of its heap, so a heap in which the holes do not matter is left alone.
    """
    with suppress(OSError, AttributeError):  # other systems and libraries
        _size, resident_count, shared_count, *_rest = map(int, Path("/proc/self/statm").read_bytes().split())
        if (resident_count - shared_count) * resource.getpagesize() <= _TRIMMED_BYTES_MAX:
            ctypes.CDLL(None).malloc_trim(0)


def _set_option(option: int, value: int) -> None:
    with suppress(AttributeError):  # other libraries than glibc lack the function, or ignore it
        ctypes.CDLL(None).mallopt(option, value)
