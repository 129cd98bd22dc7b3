"""Harms a node while a file `$DRILL_DISK.HARM` exists: its disk is `slow`, `full` or `unmounted`, or its clock `ahead`."""

import errno
import os
import time
from pathlib import Path

SLOW, FULL, UNMOUNTED, AHEAD = (
    Path(f"{os.environ['DRILL_DISK']}.{name}") for name in ("slow", "full", "unmounted", "ahead")
)
MONTH_NS = 30 * 86_400 * 10**9


def slowly(sync):
    def call(descriptor):
        if SLOW.exists():
            time.sleep(0.3)
        sync(descriptor)

    return call


def pwrite(descriptor, data, offset, write=os.pwrite):
    if FULL.exists() and offset + len(data) > os.fstat(descriptor).st_size:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    return write(descriptor, data, offset)


def statvfs(path, measure=os.statvfs):
    found = measure(path)
    return os.statvfs_result((*found[:3], 0, 0, *found[5:])) if FULL.exists() else found


def time_ns(read=time.time_ns):
    return read() + MONTH_NS if os.access(AHEAD, os.F_OK) else read()


time.time_ns = time_ns
time.time = lambda: time_ns() / 1e9
os.path.ismount = lambda _path: not UNMOUNTED.exists()
os.fsync, os.fdatasync, os.pwrite, os.statvfs = slowly(os.fsync), slowly(os.fdatasync), pwrite, statvfs
