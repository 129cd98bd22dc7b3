"""Under root, PostgreSQL runs as another user, who must reach its folder."""

import os
import stat
from pathlib import Path

from quorate.postgresql.programs import Account


def admit_server(*directories: Path) -> None:
    """Open some private directories to that user, and to no other."""
    if (account := Account.needed()) is None:
        return
    for directory in directories:
        if not (mode := directory.stat().st_mode) & stat.S_IXOTH:
            os.chown(directory, -1, account.group_id)
            directory.chmod(mode & stat.S_IRWXU | stat.S_IXGRP)
