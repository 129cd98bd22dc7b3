"""Backups of clusters, stopped nodes and embedded stores, with point-in-time restore; see docs/operations/backups.md.

A node takes the backups, because a separate program needs a login and supervision, and is lost with its machine. It
uses a child process, so that compression or a hanging repository cannot delay requests.

Each object is one message of Cobblestone-256, with its name as the context. The key file keeps all keys. Wrapped data
keys would let one suffice, but a thief of the old key could already have unwrapped them, and exports would still need
it.
"""

from quorate.backups.archiver import Archiver
from quorate.backups.histories import Histories, split_location, warnings_of
from quorate.backups.objects import open_objects
from quorate.backups.ownership import Ownership
from quorate.backups.progress import Progress
from quorate.backups.repository import Repository
from quorate.backups.restore import embedded_config, local_configs, rehearse, restore, serving
from quorate.backups.source import Source
from quorate.backups.stopped import back_up_stopped
from quorate.backups.table_search import TableSearch
from quorate.backups.timeline import Point, Timeline
