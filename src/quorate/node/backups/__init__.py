"""Backups of clusters, stopped nodes and embedded stores, with point-in-time restore; see docs/operations/backups.md.

A node takes the backups, because a separate program needs a login and supervision, and is lost with its machine. It
uses a child process, so that compression or a hanging repository cannot delay requests.

Each object is one message of Cobblestone-256, with its name as the context. The key file keeps all keys. Wrapped data
keys would let one suffice, but a thief of the old key could already have unwrapped them, and exports would still need
it.
"""

from quorate.node.backups.archiver import Archiver
from quorate.node.backups.histories import Histories, split_location, warnings_of
from quorate.node.backups.objects import open_objects
from quorate.node.backups.ownership import Ownership
from quorate.node.backups.postgresql.founding import find_programs, private_copy
from quorate.node.backups.postgresql.primary import LocalFiles
from quorate.node.backups.progress import Progress
from quorate.node.backups.purpose import Purpose
from quorate.node.backups.rehearsal import rehearse
from quorate.node.backups.repository import Repository
from quorate.node.backups.restore import embedded_config, local_configs, restore, serving
from quorate.node.backups.source import Source
from quorate.node.backups.stopped import back_up_stopped
from quorate.node.backups.successor import Successor
from quorate.node.backups.table_search import TableSearch
from quorate.node.backups.timeline import Point, Timeline
