"""Makes the disk of a node slow while the file `$DRILL_DISK.slow` exists, and its log full with `$DRILL_DISK.full`."""

import errno
import os
import time
from pathlib import Path

SLOW, FULL = (Path(f"{os.environ['DRILL_DISK']}.{name}") for name in ("slow", "full"))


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


os.fsync, os.fdatasync, os.pwrite, os.statvfs = slowly(os.fsync), slowly(os.fdatasync), pwrite, statvfs
