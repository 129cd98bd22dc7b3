"""Small files of a node that are replaced as a whole."""

import contextlib

from quorate.env import Disk


def replace_all(disk: Disk, name: str, data: bytes) -> None:
    """Replace a file, atomically and durably; raise StorageError or DiskFull."""
    with contextlib.closing(disk.open(f"{name}.new", create=True)) as file:
        file.truncate(0)
        file.write(0, data)
        file.sync_now()
    disk.rename(f"{name}.new", name)
    disk.sync_names()
