"""What a repository stores about PostgreSQL.

    backups/N                                          has a `BaseBackup`, whose blocks are below `blocks/`
    archive/wal/N/SYSTEM-VERSION-TIMELINE-START-END    bytes of WAL; the name is a `WalPiece`
    archive/moments/N/SYSTEM-TIMELINE-LSN-TIME         a `Moment`, written after its WAL and its log; see `MomentName`

The WAL is one archive. A piece or a moment is filed under the backup N that its writer was continuing or taking, which
only keeps the listings short. A backup is begun while the previous one is continued. So a backup with the base of
backup B finds its WAL under B-1 and later numbers, and backup N finds its later moments under N-1 and N.

Format 4 has `wal/N-SYSTEM-VERSION-TIMELINE-START-END` and `moments/N-TIMELINE-LSN-TIME`. There, each backup has a base
of its own, and all WAL from that base to its last moment.

Only one server ever writes a timeline, so pieces may overlap but cannot disagree. A moment is stored only if a majority
has its WAL. A piece may go further, and counts only as far as the history of a moment has its timeline.
"""

from typing import NamedTuple

import msgspec

from quorate.node.backups.folders import MOMENTS, WAL, filed_name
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
    """A data directory, and the moment of a backup, to which it can be recovered."""

    # The names and stored sizes of the parts of a tar file.
    blocks: list[tuple[str, int]]
    size_bytes: int
    # Where the archived WAL begins. The copy of a stopped node has its WAL inside, so that is the end of its moment.
    first_lsn: int
    moment: Moment
    # The backup that has taken the base, and the time of its moment. 0 if this one has taken it.
    base_number: int = 0
    base_time_us: int = 0


class WalPiece(NamedTuple):
    """Bytes of one segment, as the files of a timeline have them."""

    backup: int
    system_id: int
    version: int
    timeline: int
    start_lsn: int
    end_lsn: int
    format: int = 4

    @classmethod
    def parse(cls, backup: int, name: str, format_: int) -> "WalPiece | None":
        """Read the rest of a name; return None for another file."""
        fields = _numbers_in(name, 5)
        return cls._make([backup, *fields, format_]) if fields else None

    def __str__(self) -> str:
        name = "-".join(map(str, self[1:-1]))
        return f"wal/{self.backup}-{name}" if self.format == 4 else f"{WAL}/{filed_name(self.backup, name)}"


class MomentName(NamedTuple):
    """What a listing tells about a moment."""

    backup: int
    timeline: int
    lsn: int
    time_us: int
    # 0 in format 4, where it is that of the backup.
    system_id: int = 0

    @classmethod
    def of(cls, backup: int, moment: Moment, format_: int) -> "MomentName":
        """Return the name of a new moment."""
        system_id = 0 if format_ == 4 else moment.system.id
        return cls(backup, moment.history.timeline, moment.lsn, moment.time_us, system_id)

    @classmethod
    def parse(cls, backup: int, name: str, format_: int) -> "MomentName | None":
        """Read the rest of a name; return None for another file."""
        if format_ == 4:
            return cls._make([backup, *fields, 0]) if (fields := _numbers_in(name, 3)) else None
        fields = _numbers_in(name, 4)
        return cls._make([backup, *fields[1:], fields[0]]) if fields and fields[0] else None

    def is_after(self, moment: Moment) -> bool:
        """Return whether this is a later moment of the same PostgreSQL."""
        is_later = (self.timeline, self.lsn) > (moment.history.timeline, moment.lsn)
        return is_later and self.system_id in (0, moment.system.id)

    def __str__(self) -> str:
        name = f"{self.timeline}-{self.lsn}-{self.time_us}"
        if not self.system_id:
            return f"moments/{self.backup}-{name}"
        return f"{MOMENTS}/{filed_name(self.backup, f'{self.system_id}-{name}')}"


def _numbers_in(name: str, count: int) -> list[int]:
    parts = name.split("-")
    return [*map(int, parts)] if len(parts) == count and all(map(str.isdecimal, parts)) else []
