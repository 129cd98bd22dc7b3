"""Small files of a node that are replaced as a whole."""

import contextlib

from quorate.base.env import Disk
from quorate.node.storage.syncs import Syncs, run_in_background, run_inline


def replace_all(disk: Disk, name: str, data: bytes) -> None:
    """Replace a file, atomically and durably; raise StorageError or DiskFull."""
    run_inline(disk, _replacement(disk, name, data))


async def replace_in_background(disk: Disk, name: str, data: bytes) -> None:
    """Like `replace_all`, without blocking the loop."""
    await run_in_background(disk, _replacement(disk, name, data))


def _replacement(disk: Disk, name: str, data: bytes) -> Syncs:
    with contextlib.closing(disk.open(f"{name}.new", create=True)) as file:
        file.truncate(0)
        file.write(0, data)
        yield file
    disk.rename(f"{name}.new", name)
    yield None
