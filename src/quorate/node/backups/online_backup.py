"""`quorate.create_backup`: what `quorate backup create` does, for a program that has a store open."""

import logging
from pathlib import Path

from quorate.api import SyncDatabase
from quorate.api.blocking.bridge import blocking_function
from quorate.base.runtime.encryption import KeyRing
from quorate.client import Database, LocalExecutor, RemoteExecutor
from quorate.kernel.errors import UsageError
from quorate.node.backups.archiver import Archiver
from quorate.node.backups.objects import open_objects
from quorate.node.backups.repository import Repository
from quorate.services import to_seconds

log = logging.getLogger("quorate.backups")


async def create_backup(
    db: Database, repository: str | Path, *, keep: str | None = None, full: bool = False, key: str | Path | None = None
) -> int:
    """Add a backup of all data to a repository while the store serves; return the number of the backup.

    Args:
        db: An embedded store, a member, or the connection of an administrator.
        repository: A directory, or s3://bucket/prefix.
        keep: Remove what is not needed to restore this much of the past, such as "7d".
        full: Share no data with earlier backups.
        key: The key file that encrypts it, from `quorate backup key`.
    """
    executor = getattr(db, "executor", None)
    if not isinstance(executor, (LocalExecutor, RemoteExecutor)):
        raise UsageError(f"db must be the result of quorate.open, join or connect, got {type(db).__name__}")
    keep_s = None if keep is None else to_seconds(keep, "keep")
    opened = Repository(open_objects(str(repository)), KeyRing(key))
    backup = await Archiver(executor, opened, log.info, keep_s).create(is_full=full)
    for warning in backup.warnings:
        log.warning("backup %d: %s", backup.number, warning)
    return backup.number


create_backup_sync = blocking_function(create_backup, SyncDatabase)
