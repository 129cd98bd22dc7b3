"""Closes the directory of a node to the other users of its machine."""

import os
import stat
from pathlib import Path
from typing import Final

from quorate.postgresql.programs import Account

_OF_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def owns(directory: Path) -> bool:
    """Return whether this process decides who may enter a directory that exists."""
    return directory.exists() and directory.stat().st_uid == os.geteuid()


def close_directory(directory: Path, *, runs_postgresql: bool) -> None:
    """Create or close a node's directory. Under root, the user of PostgreSQL may still pass through it.

    The directory may belong to another user, as a volume of Kubernetes does. Then its mode stays, and this closes each
    entry of this user, and through the umask all later ones.
    """
    directory.mkdir(0o700, parents=True, exist_ok=True)
    account = Account.needed() if runs_postgresql else None
    if owns(directory):
        _close(directory, account)
        return
    os.umask(_OF_OTHERS)
    for path in directory.iterdir():
        if not path.is_symlink() and owns(path):
            _close(path, account if path.is_dir() and path.name in ("postgresql", "backup-test") else None)


def _close(path: Path, visitor: Account | None) -> None:
    mode = stat.S_IMODE(path.stat().st_mode) & ~_OF_OTHERS
    if visitor is not None:
        os.chown(path, -1, visitor.group_id)
        mode |= stat.S_IXGRP
    path.chmod(mode)
