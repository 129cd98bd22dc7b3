"""Synchronous versions of `quorate.open`, `quorate.join` and `quorate.connect`, for scripts."""

from quorate.api import SyncDatabase, SyncEvent, SyncJob, SyncRun, SyncTransaction, current_step
from quorate.api import connect_sync as connect
from quorate.api import join_sync as join
from quorate.api import open_sync as open  # noqa: A004  (quorate.sync.open reads like the builtin that it resembles)
from quorate.api import restore_backup_sync as restore_backup
from quorate.api import save_backup_sync as save_backup

__all__ = [
    "SyncDatabase",
    "SyncEvent",
    "SyncJob",
    "SyncRun",
    "SyncTransaction",
    "connect",
    "current_step",
    "join",
    "open",
    "restore_backup",
    "save_backup",
]
