"""Decides whether a backup takes a new base backup of PostgreSQL, or shares that of the previous one.

The WAL is the incremental backup. Replaying it is about as fast as reading a base of the same size. So a new base is
due when the WAL has grown as large as the base. A restore then takes at most about twice its least time, and the bases
cost no more than the WAL does.
"""

from typing import Final

from quorate.node.backups.pacing import CLOCK_ERROR_US_MAX
from quorate.node.backups.postgresql.formats import System
from quorate.node.backups.repository import Backup

# This much WAL is replayed in seconds.
_SHORT_REPLAY_BYTES: Final = 1 << 30
# Fetching a piece takes a restore as long as replaying this much. It counts where the WAL has many small pieces.
_BYTES_PER_PIECE: Final = 64 << 10


def why_not_shared(previous: Backup, *, system: System, key: str, time_us: int, keep_s: float) -> str:
    """Return why the base of a backup is of no use to the next one, whatever the WAL; empty if it may be."""
    base = previous.postgresql
    if base is None:
        return f"backup {previous.number} has none"
    if base.moment.system != system:
        return "PostgreSQL has been upgraded or replaced"
    if previous.key != key:
        return "the key is new"
    age_us = time_us - (base.base_time_us or base.moment.time_us)
    if age_us < -CLOCK_ERROR_US_MAX:
        return "the last one is dated in the future"
    # The oldest backup needs its base and the WAL since, so this limits how much more than `keep` is stored.
    if age_us >= keep_s * 1e6 / 2:
        return "the last one is older than half of the time that backups are kept"
    return ""


def why_too_long(*, base_bytes: int, wal_bytes: int, piece_count: int) -> str:
    """Return why the WAL since a base would make a restore too long; empty if it would not."""
    if wal_bytes + piece_count * _BYTES_PER_PIECE < max(base_bytes, _SHORT_REPLAY_BYTES):
        return ""
    return f"a restore would replay {wal_bytes:,} bytes of WAL in {piece_count:,} pieces since the last one"
