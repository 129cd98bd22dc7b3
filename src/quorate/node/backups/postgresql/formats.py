"""What a repository stores about PostgreSQL.

    backups/N                                  has a `BaseBackup`, whose blocks are below `blocks/`
    wal/N-SYSTEM-VERSION-TIMELINE-START-END    bytes of WAL; the name is a `WalPiece`
    moments/N-TIMELINE-LSN-TIME                a `Moment`, written after its WAL and its log; the name is a `MomentName`

Each piece and each moment belongs to one backup N, and no other backup needs it. So it has the key of that backup, and
is removed with it. Only WAL that a majority has is archived. Every later primary has that WAL too, so the archive has
no branches.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from quorate.postgresql.positions import History, Position


class System(NamedTuple):
    """One line of data directories. `initdb` and `pg_upgrade` begin a new one, with the timeline 1."""

    id: int
    version: int


class Moment(msgspec.Struct, frozen=True, kw_only=True):
    """Positions in the WAL and in the logs of the groups, such that neither side has an effect without its cause."""

    system: System
    history: History
    # The end of the restore point, and its name. A stopped node has no name, and its two sides may differ.
    lsn: int
    name: str
    # By part: the last entry that is included.
    indexes: dict[str, int]
    # By the clock that dates the log.
    time_us: int
    # By the clock of PostgreSQL: the WAL has a commit with this time or a later one.
    commit_us: int
    # The cluster to which the tickets are bound.
    cluster_id: str
    # Those that a recovery needs.
    settings: dict[str, str]

    @property
    def position(self) -> Position:
        """The end of its WAL."""
        return Position(self.history.timeline, self.lsn)

    def follows(self, earlier: "Moment") -> bool:
        """Return whether its WAL continues that of another moment."""
        return self.system == earlier.system and self.history.contains(earlier.position) and self.lsn >= earlier.lsn


class BaseBackup(msgspec.Struct, frozen=True, kw_only=True):
    """A data directory, and the first moment to which it can be recovered."""

    # The names and stored sizes of the parts of a tar file.
    blocks: list[tuple[str, int]]
    size_bytes: int
    # Where the archived WAL begins. The copy of a stopped node has its WAL inside, so that is the end of its moment.
    first_lsn: int
    moment: Moment


class WalPiece(NamedTuple):
    """Bytes of one segment, as the files of a timeline have them."""

    backup: int
    system_id: int
    version: int
    timeline: int
    start_lsn: int
    end_lsn: int

    def __str__(self) -> str:
        return "wal/" + "-".join(map(str, self))


class MomentName(NamedTuple):
    """What a listing tells about a moment."""

    backup: int
    timeline: int
    lsn: int
    time_us: int

    def __str__(self) -> str:
        return "moments/" + "-".join(map(str, self))


def numbers_in(names: Iterable[str], count: int) -> list[list[int]]:
    """Return the fields of the names that consist of this many numbers, in order. Ignore other files."""
    parted = (name.split("-") for name in names)
    return sorted([*map(int, parts)] for parts in parted if len(parts) == count and all(map(str.isdecimal, parts)))
