"""What a restore stores in a cluster that does not replace production; see `node/server/restored_copy.py`."""

from typing import Final

import msgspec

COPY_KEY: Final = b"restored-copy"
"""The system key with the `Origin`."""
HELD_JOBS_KEY: Final = b"restored-copy:held"
"""While this system key exists, the queues deliver no job."""
CRON_SETTING: Final = "cron.launch_active_jobs"
HELD_TEXT: Final = (
    "this cluster is a restored copy, so it gives no job to a worker, and runs no pg_cron. "
    "`quorate backup release-jobs` changes that, and `quorate backup promote` makes it production"
)
RELEASED_TEXT: Final = (
    "this cluster is a restored copy that runs its jobs; `quorate backup promote` makes it production"
)


class Origin(msgspec.Struct, frozen=True, kw_only=True):
    """What a copy was restored from."""

    repository: str
    backup: int
    # Of the moment of PostgreSQL; 0 without one.
    system_id: int = 0
    version: int = 0
    lsn: int = 0
    time_us: int = 0
    # Whether the restore has added `CRON_SETTING` to the shared settings.
    has_stopped_cron: bool = False
    # Whether the last `Succession` is that of this restore.
    has_succession: bool = False
