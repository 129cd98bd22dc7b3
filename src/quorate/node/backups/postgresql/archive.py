"""Reads the moments and the WAL of a repository."""

import math
from collections.abc import Iterator
from typing import Final

from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.pacing import CLOCK_ERROR_US_MAX
from quorate.node.backups.postgresql.formats import Moment, MomentName, WalPiece, numbers_in
from quorate.node.backups.postgresql.threads import in_threads
from quorate.node.backups.repository import Backup, Repository, to_date
from quorate.postgresql.positions import History, lsn_text
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES

_THREAD_COUNT: Final = 3


def timeline_of_file(history: History, lsn: int) -> int:
    """Return the timeline in the name of the segment with a byte: the last one that begins in it, or before."""
    next_start = lsn - lsn % SEGMENT_BYTES + SEGMENT_BYTES
    return next((fork.timeline for fork in history.forks if fork.lsn >= next_start), history.timeline)


def moment_names(repository: Repository) -> list[MomentName]:
    """Return all, ordered by their backup and their position."""
    return [*map(MomentName._make, numbers_in(repository.objects.names("moments"), len(MomentName._fields)))]


class Archive:
    """The moments that a repository had when this object was created."""

    def __init__(self, repository: Repository) -> None:
        self.repository = repository
        # In this order, because a moment is written after its WAL.
        self._names = moment_names(repository)
        self._pieces = [*map(WalPiece._make, numbers_in(repository.objects.names("wal"), len(WalPiece._fields)))]

    def names(self, backup: Backup) -> list[MomentName]:
        """Return the later moments of a backup, in order."""
        return [name for name in self._names if name.backup == backup.number]

    def read(self, name: MomentName) -> Moment:
        """Return a moment."""
        return self.repository.read(str(name), Moment)

    def describe(self, backup: Backup) -> str:
        """Return the moments of a backup in words."""
        assert backup.postgresql is not None, "it has moments"
        first = backup.postgresql.moment
        if not (names := self.names(backup)):
            return f"the moment {to_date(first.time_us)}, on timeline {first.history.timeline}"
        span = f"from {to_date(first.time_us)} to {to_date(names[-1].time_us)}"
        return f"{1 + len(names):,} moments {span}, the last on timeline {names[-1].timeline}"

    def highest_timeline(self) -> int:
        """Return the highest number that any WAL in the repository has."""
        return max((piece.timeline for piece in self._pieces), default=0)

    def pieces(self, backup: Backup, moment: Moment) -> list[tuple[WalPiece, int, int]]:
        """Return the pieces up to a moment, each with the span of it that is needed. Raise Corrupt for a gap."""
        assert backup.postgresql is not None, "it has moments"
        # A piece of an ancestor counts only up to its fork.
        ends = {fork.timeline: fork.lsn for fork in (*moment.history.forks, moment.position)}
        own = [piece for piece in self._pieces if piece[:3] == (backup.number, *moment.system)]
        chain, lsn = [], backup.postgresql.first_lsn
        for piece in sorted(own, key=lambda piece: (piece.start_lsn, -piece.end_lsn)):
            end_lsn = min(piece.end_lsn, ends.get(piece.timeline, 0))
            if piece.start_lsn <= lsn < end_lsn:
                chain.append((piece, lsn, end_lsn))
                lsn = end_lsn
        if lsn < moment.lsn:
            raise Corrupt(
                f"the WAL of backup {backup.number} is missing from the repository at {lsn_text(lsn)}. Create a "
                "backup, or restore with --before or --backup"
            )
        return chain

    def wal(self, backup: Backup, moment: Moment) -> Iterator[tuple[int, bytes]]:
        """Yield the WAL up to a moment in order, as positions with the bytes there. Each is within one segment."""

        def read(needed: tuple[WalPiece, int, int]) -> tuple[int, bytes]:
            piece, start_lsn, end_lsn = needed
            content = self.repository.read(str(piece), bytes)
            return start_lsn, content[start_lsn - piece.start_lsn : end_lsn - piece.start_lsn]

        chain = self.pieces(backup, moment)
        found = in_threads(read, chain, _THREAD_COUNT)
        return self.repository.progress.each("reading the WAL of PostgreSQL", found, len(chain), "pieces")

    def require_complete(self, backup: Backup) -> None:
        """Raise Corrupt if a piece is missing that the last moment of a backup needs."""
        if backup.postgresql is not None:
            names = self.names(backup)
            self.pieces(backup, self.read(names[-1]) if names else backup.postgresql.moment)

    def verify(self, backup: Backup) -> None:
        """Like `require_complete`, and read all moments and WAL of the backup."""
        self.require_complete(backup)
        for name in (*self.names(backup), *(piece for piece in self._pieces if piece.backup == backup.number)):
            self.repository.read(str(name), object)

    def around(self, before_us: int | None) -> tuple[Backup, Moment]:
        """Return the first moment whose WAL has all commits before a time, or else the last one before that time."""
        time_us = math.inf if before_us is None else before_us
        for backup in self.repository.newest_first():
            # A recovery can stop only after the end of its base backup, which is before its first moment.
            if backup.postgresql is not None and backup.postgresql.moment.commit_us <= time_us:
                names, moment = self.names(backup), backup.postgresql.moment
                near = [name for name in names if name.time_us >= time_us - CLOCK_ERROR_US_MAX] or names[-1:]
                for moment in map(self.read, near):
                    if moment.commit_us >= time_us:
                        break
                return backup, moment
        when = "" if before_us is None else f" as of {to_date(before_us)}"
        raise UsageError(f"no backup has PostgreSQL{when}; see `quorate backup list`")
