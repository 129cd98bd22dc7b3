"""Removes the backups before one, and all that only they need. `expiry` chooses that backup.

Nothing is removed unless all backups that stay can be read, and a listing has all blocks and all WAL of the oldest of
them. So a prune always leaves a backup that can be restored. With K for the number of that backup, and B for the backup
that has taken its base, this is the evidence for each deletion:

    backups/N   N < K. The date of K decides that, also if an earlier prune has already hidden N
    a block     its number is below K, and no backup that stays names it. Or an interrupted run has left it: it has
                the number before the newest backup, and neither of those two backups names it. Before format 5, it
                has the number of the newest backup, which does not name it
    a segment   it is filed below K or under no number, and its position and its date are both before those of K
    a piece     it is filed below B-1. Or it is filed under B-1, and ends before the base of B begins or is from
                another PostgreSQL. In format 4, it belongs to a backup below B
    a moment    it is filed below K-1. Or it is filed under K-1, and does not follow the moment of K. In format 4, it
                belongs to a backup below K

Each rule needs something that was read. No rule follows from a name that a listing lacks, so an incomplete listing
removes too little. A run in progress uses only the newest backup and higher numbers, which no rule reaches.

`pruned/K` is written first, so that no reader begins with a backup that is being removed. The backups themselves go
last, so the next prune completes one that was interrupted.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups import folders
from quorate.node.backups.objects import Objects, Unreadable
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.formats import Moment, MomentName, System, WalPiece
from quorate.node.backups.repository import CONTINUOUS, Backup, Repository, Segment
from quorate.node.process.backup_process import FORMAT_4_MARK

_DAY_US: Final = 86_400_000_000


@dataclass(slots=True)
class Needs:
    """What the backups that stay need of the objects below their own numbers."""

    # Of the oldest backup.
    number: int
    time_us: int
    moment: Moment | None
    # The lowest backup whose base is used.
    base_number: int
    # Where the WAL of the bases begins.
    first_lsns: dict[System, int] = field(default_factory=dict)
    # By part: where the log must begin.
    positions: dict[str, int] = field(default_factory=dict)
    blocks: set[str] = field(default_factory=set)
    has_postgresql: bool = False

    @classmethod
    def of(cls, oldest: Backup) -> "Needs":
        """Return the needs of the oldest backup."""
        moment = oldest.postgresql.moment if oldest.postgresql else None
        needs = cls(oldest.number, oldest.cluster.time_us, moment, oldest.number)
        needs.add(oldest)
        return needs

    def add(self, backup: Backup) -> None:
        """Add those of a later backup."""
        self.blocks.update(name for name in backup.blocks if folders.split_name(name)[0] < self.number)
        for image in backup.logged:
            self.positions[image.part] = min(image.position, self.positions.get(image.part, image.position))
        self.has_postgresql |= bool(backup.cluster.postgresql_id)
        if (base := backup.postgresql) is not None:
            system = base.moment.system
            self.base_number = min(self.base_number, backup.base_number)
            self.first_lsns[system] = min(base.first_lsn, self.first_lsns.get(system, base.first_lsn))

    def has_expired_segment(self, segment: Segment) -> bool:
        """Return whether no restore needs it. Its date decides only for a part that no backup has."""
        start = self.positions.get(segment.part, segment.position)
        return segment.folder < self.number and (segment.position, segment.time_us) < (start, self.time_us)

    def has_expired_piece(self, piece: WalPiece) -> bool:
        """Return whether no restore needs it."""
        if piece.format < CONTINUOUS or piece.backup != self.base_number - 1:
            return piece.backup < self.base_number
        first_lsn = self.first_lsns.get(System(piece.system_id, piece.version))
        return first_lsn is None or piece.end_lsn <= first_lsn

    def has_expired_moment(self, name: MomentName) -> bool:
        """Return whether no restore can end there."""
        if not name.system_id or name.backup != self.number - 1:
            return name.backup < self.number
        return self.moment is None or not name.is_after(self.moment)


def remove_before(repository: Repository, number: int) -> int:
    """Return the number of removed backups. Raise Corrupt, and remove nothing, if the evidence is incomplete."""
    numbers = repository.numbers()
    newest = repository.backup(numbers[-1])
    oldest = min(_with_last_base(repository, number, numbers), newest.number)
    kept = [one for one in numbers if one >= oldest]
    # A mark that hides backups is no evidence that they have expired.
    expired = repository.below("backups", oldest) if oldest in numbers else []
    if expired:
        needs = _read_needs(repository, kept)
        if repository.highest("pruned") < needs.number:
            repository.advance("pruned", needs.number)
        try:
            repository.objects.delete_all(_unneeded(repository, needs))
        finally:
            repository.objects.delete_all(expired)
    # Only the remains of interrupted runs, which a login without the right to delete may leave.
    repository.discard([f"blocks/{name}" for name in _left_over(repository, newest, kept)])
    if not repository.is_metered:  # a directory has files of uploads, which are named after the time of their start
        time_us = min(repository.backup(kept[0]).cluster.time_us, newest.cluster.time_us)
        repository.discard(repository.below("unfinished", time_us - _DAY_US))
    return len(numbers) - len(kept) if expired else 0


def _left_over(repository: Repository, newest: Backup, kept: list[int]) -> list[str]:
    """Return blocks that no backup names, and no later one can use."""
    if repository.format < CONTINUOUS:
        return sorted(repository.blocks_of(newest.number).keys() - newest.blocks.keys())
    if (number := newest.number - 1) not in kept:
        return []
    unnamed = repository.blocks_of(number).keys() - newest.blocks.keys()
    try:
        return sorted(unnamed - repository.backup(number).blocks.keys())
    except Corrupt, Unreadable, UsageError:  # they go when that backup expires
        return []


def _with_last_base(repository: Repository, number: int, numbers: list[int]) -> int:
    """Lower the number of the oldest backup to keep, if PostgreSQL could not be saved in it or any later one."""
    if FORMAT_4_MARK not in repository.objects.names("keys"):
        return number
    for backup in map(repository.backup, reversed(numbers)):
        if backup.postgresql is not None:
            return min(number, backup.number)
    return number


def _read_needs(repository: Repository, kept: list[int]) -> Needs:
    oldest = repository.backup(kept[0])
    _require_complete(repository, oldest)
    needs, has_whole_base = Needs.of(oldest), oldest.postgresql is not None
    for backup in map(repository.backup, kept[1:]):
        needs.add(backup)
        if backup.postgresql is not None and not has_whole_base:
            _require_complete(repository, backup)
            has_whole_base = True
    return needs


def _require_complete(repository: Repository, backup: Backup) -> None:
    try:
        if missing := folders.missing_blocks(repository.objects, backup.blocks):
            raise Corrupt(f"blocks/{missing[0]} is missing from the repository, or has another size")
        if backup.postgresql is not None:
            Archive(repository).pieces(backup, backup.postgresql.moment)
    except Corrupt as cause:
        raise Corrupt(f"backup {backup.number} cannot be restored, so the earlier ones stay: {cause}") from cause


def _unneeded(repository: Repository, needs: Needs) -> Iterator[str]:
    """Yield the names while they are listed, so that the memory does not grow with their number."""
    objects, last = repository.objects, needs.number - 1
    blocks = chain(
        (folders.filed_name(*entry) for entry in folders.filed(objects, "blocks", last=last)),
        (f"{number}-{digest}" for number, digest in folders.flat(objects, "blocks") if number <= last),
    )
    yield from (f"blocks/{name}" for name in blocks if name not in needs.blocks and "." not in name)
    segments = chain(
        (Segment.parse(name, number) for number, name in folders.filed(objects, folders.LOG, last=last)),
        map(Segment.parse, objects.scan("log")),
    )
    yield from (str(segment) for segment in segments if segment and needs.has_expired_segment(segment))
    if needs.has_postgresql:
        moments = (MomentName.parse(*entry) for entry in _both_formats(objects, folders.MOMENTS, "moments", last))
        yield from (str(name) for name in moments if name and needs.has_expired_moment(name))
        pieces = (WalPiece.parse(*entry) for entry in _both_formats(objects, folders.WAL, "wal", needs.base_number - 1))
        yield from (str(piece) for piece in pieces if piece and needs.has_expired_piece(piece))


def _both_formats(objects: Objects, folder: str, flat_folder: str, last: int) -> Iterator[tuple[int, str, int]]:
    yield from ((number, name, CONTINUOUS) for number, name in folders.filed(objects, folder, last=last))
    yield from ((number, name, 4) for number, name in folders.flat(objects, flat_folder))
