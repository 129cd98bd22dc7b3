"""Online backups of a whole cluster, with point-in-time restore; see docs/backups.md."""

from quorate.api.backups.archiver import Archiver
from quorate.api.backups.objects import open_objects
from quorate.api.backups.repository import Repository
from quorate.api.backups.restore import local_configs, rehearse, restore
from quorate.api.backups.timeline import Timeline

__all__ = ["Archiver", "Repository", "Timeline", "local_configs", "open_objects", "rehearse", "restore"]
