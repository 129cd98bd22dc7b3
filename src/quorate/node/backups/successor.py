"""What a restore does so that the old cluster no longer serves; see `node/process/successor_watch.py`."""

import time

from msgspec.structs import replace

from quorate.base.runtime.encryption import KeyRing
from quorate.node.backups.objects import open_objects
from quorate.node.backups.repository import Backup, Repository
from quorate.node.process.succession_notices import notice_of
from quorate.node.process.successions import directories_in, successions_with
from quorate.node.replication import Succession
from quorate.node.store import KeyValueStore


class Successor:
    """A cluster that is being restored from a backup, for configurations that an operator has given."""

    def __init__(self, backup: Backup, *, is_declared: bool) -> None:
        # The id of a cluster is the number of its first directory. Only PostgreSQL's part of a backup has it.
        cluster_id = backup.postgresql.moment.cluster_id.removeprefix("restored-") if backup.postgresql else ""
        directories = (int(cluster_id, 16),) if cluster_id not in ("", "0") else ()
        self.succession = Succession(time.time_ns() // 1_000, directories, is_declared)

    def take_over(self, state: KeyValueStore) -> bytes:
        """Read the old directories from the state of the first group; return the argument of `founding_mark`."""
        directories = tuple(sorted({*self.succession.directories, *directories_in(state)}))
        self.succession = replace(self.succession, directories=directories)
        return successions_with(state, self.succession)


def leave_notice(succession: Succession, location: str, keys: KeyRing) -> bool:
    """Write a notice if nodes have used a repository; return whether they have. Raise OSError or UsageError."""
    repository = Repository(open_objects(location), keys)
    if not repository.objects.names("nodes"):
        return False
    if key_id := repository.newest_key():
        keys.require(key_id, "the repository")
    repository.objects.create(*notice_of(succession, keys if key_id else KeyRing()))
    return True
