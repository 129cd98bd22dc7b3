"""Backups of clusters, stopped nodes and embedded stores, with point-in-time restore; see docs/backups.md."""

from quorate.api.backups.archiver import Archiver
from quorate.api.backups.objects import open_objects
from quorate.api.backups.progress import Progress
from quorate.api.backups.repository import Repository
from quorate.api.backups.restore import embedded_config, local_configs, rehearse, restore, serving
from quorate.api.backups.stopped import back_up_stopped
from quorate.api.backups.table_search import TableSearch
from quorate.api.backups.timeline import Timeline

__all__ = [
    "Archiver",
    "Progress",
    "Repository",
    "TableSearch",
    "Timeline",
    "back_up_stopped",
    "embedded_config",
    "local_configs",
    "open_objects",
    "rehearse",
    "restore",
    "serving",
]
