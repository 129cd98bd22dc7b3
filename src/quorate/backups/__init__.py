"""Backups of clusters, stopped nodes and embedded stores, with point-in-time restore; see docs/backups.md."""

from quorate.backups.archiver import Archiver
from quorate.backups.objects import open_objects
from quorate.backups.progress import Progress
from quorate.backups.repository import Repository
from quorate.backups.restore import embedded_config, local_configs, rehearse, restore, serving
from quorate.backups.stopped import back_up_stopped
from quorate.backups.table_search import TableSearch
from quorate.backups.timeline import Timeline
