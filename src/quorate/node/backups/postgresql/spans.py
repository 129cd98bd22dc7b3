"""Collects the times to which PostgreSQL can be restored, for `backup list` and the status."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.base.common.backup_spans import RestorableSpans
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.postgresql.archive import Archive, Gap
from quorate.node.backups.repository import Backup

_NEVER_US: Final = 1 << 62


class _Stretch(NamedTuple):
    """The time from the moment of a backup to that of the next one."""

    start_us: int
    gaps: list[Gap]
    # Where the stored WAL breaks off; before the start if the backup itself lacks some.
    wal_end_us: int


class Spans:
    """Takes the backups in their order."""

    def __init__(self) -> None:
        self._last_moment_us = 0
        self._previous: Backup | None = None
        # Both by the number of the backup.
        self._stretches: dict[int, _Stretch] = {}
        self._log_ends: dict[int, int] = {}

    def add(self, archive: Archive, backup: Backup) -> None:
        """Add a backup with PostgreSQL, or look at the later moments of the last one again."""
        assert backup.postgresql is not None, "it has moments"
        if (previous := self._previous) is not None and previous.number != backup.number:
            stretch = self._stretches[previous.number]
            self._stretches[previous.number] = stretch._replace(gaps=archive.gaps(previous, backup))
        start_us, names = backup.postgresql.moment.time_us, archive.names(backup)
        self._last_moment_us = whole_us = names[-1].time_us if names else start_us
        with suppress(Corrupt):  # `backup verify` and the restore test report a damaged moment
            whole_us = whole.time_us if (whole := archive.last_whole(backup)) else start_us - 1
        wal_end_us = _NEVER_US if whole_us == self._last_moment_us else whole_us
        self._stretches[backup.number] = _Stretch(start_us, archive.gaps(backup, None), wal_end_us)
        self._previous = backup

    def end_at(self, number: int, log_end_us: int) -> None:
        """Note that the log after a backup breaks off before the next one. No moment is restored without its log."""
        self._log_ends[number] = log_end_us

    def keep_only(self, numbers: list[int]) -> list[int]:
        """Forget the pruned backups. Return the numbers to add: that of the last known backup, and the newer ones."""
        if self._previous is not None and self._previous.number not in numbers:
            self._previous, self._stretches = None, {}
        self._stretches = {number: stretch for number, stretch in self._stretches.items() if number in numbers}
        self._log_ends = {number: end_us for number, end_us in self._log_ends.items() if number in numbers}
        return numbers[numbers.index(self._previous.number) if self._previous else 0 :]

    def read(self, archive: Archive, number: int) -> None:
        """Add a backup by its number, if it has PostgreSQL."""
        with suppress(Corrupt, UsageError):  # `backup verify` and the restore test report it
            if (backup := archive.repository.backup(number)).postgresql is not None:
                self.add(archive, backup)

    def result(self) -> RestorableSpans | None:
        """Return None if no backup can restore PostgreSQL."""
        gaps = self._gaps()
        first_us = gaps.pop(0).end_us
        closed = [(start_us, end_us) for start_us, end_us in gaps if end_us < _NEVER_US]
        return RestorableSpans(first_us, closed) if first_us < _NEVER_US else None

    def describe(self) -> Iterator[str]:
        """Yield a line for each span and each gap."""
        last_gap = self._gaps()[-1]
        is_open = last_gap.end_us == _NEVER_US
        if spans := self.result():
            yield from spans.describe(last_gap.start_us if is_open else self._last_moment_us)
        if is_open and self._stretches:
            yield "PostgreSQL: gap up to now, because WAL is missing; create a backup"

    def _gaps(self) -> list[Gap]:
        """Return all gaps. The first one is the time before any restorable moment."""
        starts = [*(stretch.start_us for stretch in self._stretches.values()), _NEVER_US]
        gaps = [Gap(0, starts[0])]
        for (number, stretch), next_us in zip(self._stretches.items(), starts[1:], strict=True):
            gaps += stretch.gaps
            log_end_us = self._log_ends.get(number, next_us) if next_us < _NEVER_US else next_us
            if (end_us := min(stretch.wal_end_us, log_end_us)) < next_us:
                gaps = _with_gap(gaps, Gap(end_us, next_us))
        return gaps


def _with_gap(gaps: list[Gap], last: Gap) -> list[Gap]:
    """Add a gap that ends after all others, and join those that it touches."""
    start_us = min([last.start_us, *(gap.start_us for gap in gaps if gap.end_us > last.start_us)])
    return [*(gap for gap in gaps if gap.end_us <= last.start_us), Gap(start_us, last.end_us)]
