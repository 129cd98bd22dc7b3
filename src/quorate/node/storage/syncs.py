"""Work on files that needs several syncs, written once and run either inline or without blocking the loop."""

from collections.abc import Iterator
from typing import TypeAlias

from quorate.base.env import Disk, File

Syncs: TypeAlias = Iterator[File | None]
"""Does the work, and yields each file that must be durable before it continues; None stands for the names of files."""


def sync_if_quick(file: File) -> bool:
    """Sync a file, blocking the loop. Return False if the file has given up waiting; `sync` then completes it."""
    if limited := getattr(file, "sync_if_quick", None):  # only a real one has it
        return bool(limited())
    file.sync_now()
    return True


def run_inline(disk: Disk, work: Syncs) -> None:
    """Do the work, blocking the loop."""
    for file in work:
        disk.sync_names() if file is None else file.sync_now()


async def run_in_background(disk: Disk, work: Syncs) -> None:
    """Do the work, and let the loop run during its syncs."""
    for file in work:
        if file is not None:
            await file.sync()
        elif sync := getattr(disk, "sync_names_in_background", None):  # an application's own `Disk` may lack it
            await sync()
        else:
            disk.sync_names()
