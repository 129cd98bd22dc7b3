"""Moves the sequences of a restored PostgreSQL beyond the numbers that the old cluster may have given out.

The archived WAL has a record for each stretch of values that a sequence has reserved, so it shows the highest value up
to the end of the archive. The old cluster may have run on until now. For that time, the margin assumes twice the rate
of the last minutes. Source: xlogrecord.h and sequence.c of PostgreSQL 15 to 18.
"""

import math
import re
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from quorate.base.common.restored_copies import Origin
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.postgresql.archive import MOMENT_AGE_US_MAX, Archive
from quorate.node.backups.postgresql.formats import WalPiece
from quorate.node.backups.postgresql.threads import in_threads
from quorate.node.backups.postgresql.tickets import NO_WAIT
from quorate.postgresql.session import Session, SqlFailed
from quorate.postgresql.wal_records import without_page_headers

# The oid of a database, and the number of a file in it.
_File: TypeAlias = tuple[int, int]

# The end of a record's header with the manager 15, one new block 0, and the data: the file again, and the row. A search
# is as fast as the download, whereas a loop over all records would take hours for a day of WAL.
_RECORD: Final = re.compile(
    rb"\x0f\0\0.{4}\0\x40\0\0(.{12})\0{4}(?:\xfd.{2})?(?:\xfc.{4})?\xff\x35\1.{24}(.{8})", re.DOTALL
)
_RECORD_BYTES_MAX: Final = 128
_FILE: Final = struct.Struct("=4xII")
_VALUE: Final = struct.Struct("=q")
_MARGIN_COUNT_MIN: Final = 1_000
_SAMPLE_US_MIN: Final = 60_000_000
# A column has the sequence as its identity or its serial, or in its default.
_SEQUENCES: Final = """SELECT seqrelid::regclass, (SELECT oid FROM pg_database WHERE datname = current_database()),
  pg_relation_filenode(seqrelid), seqincrement, CASE WHEN seqincrement > 0 THEN seqmax ELSE seqmin END,
  coalesce(width, 8)
FROM pg_sequence JOIN pg_class ON pg_class.oid = seqrelid LEFT JOIN (
  SELECT sequence, min(attlen) AS width FROM (
    SELECT objid, refobjid, refobjsubid FROM pg_depend
    WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_class'::regclass
    UNION ALL SELECT refobjid, adrelid, adnum FROM pg_depend JOIN pg_attrdef ON pg_attrdef.oid = objid
    WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass
  ) AS uses (sequence, relation, number)
  JOIN pg_attribute ON (attrelid, attnum) = (relation, number) JOIN pg_type ON pg_type.oid = atttypid
  WHERE coalesce(nullif(typbasetype, 0), atttypid) IN ('int2'::regtype, 'int4'::regtype) GROUP BY sequence
) AS columns ON sequence = seqrelid
WHERE NOT seqcycle AND relpersistence <> 't' AND relnamespace::regnamespace::text <> 'quorate_move' ORDER BY 1"""


@dataclass
class UsedValues:
    """What the archive shows about the sequences."""

    # The lowest and the highest value in the WAL that was read.
    spans: dict[_File, tuple[int, int]] = field(default_factory=dict)
    # The time since the end of the archive, divided by the time of that WAL.
    unarchived_ratio: float = 0
    # False if that WAL is too short for an estimate, as after a base backup without an archive.
    shows_rates: bool = True

    def add(self, content: bytes) -> None:
        """Note the values in some WAL without the headers of its pages."""
        for match in _RECORD.finditer(content):
            file, (value,) = _FILE.unpack(match[1]), _VALUE.unpack(match[2])
            low, high = self.spans.get(file, (value, value))
            self.spans[file] = min(low, value), max(high, value)


def read_used_values(archive: Archive, origin: Origin, now_us: int, report: Callable[[str], None]) -> UsedValues:
    """Read all WAL after the moment of a restore, and at least that of the last minutes."""
    newest = next((backup for backup in archive.repository.newest_first() if backup.postgresql), None)
    if newest is None or newest.postgresql is None:
        raise UsageError(f"{origin.repository} has no backup with PostgreSQL; give the repository of the old cluster")
    first = newest.postgresql.moment
    moments = [(first.time_us, first.lsn), *((name.time_us, name.lsn) for name in archive.names(newest))]
    end_us = moments[-1][0]
    recent = next(moment for moment in moments if moment[0] >= end_us - MOMENT_AGE_US_MAX)
    start_us, start_lsn = origin.time_us, origin.lsn
    if first.system.id == origin.system_id:
        start_us, start_lsn = min(recent, (start_us, start_lsn))
    archived_us, unarchived_us = end_us - start_us, max(0, now_us - end_us)
    used = UsedValues(
        unarchived_ratio=unarchived_us / max(archived_us, 1_000_000),
        shows_rates=archived_us >= min(unarchived_us, _SAMPLE_US_MIN),
    )
    # A major upgrade keeps the numbers of the files.
    pieces = [
        piece
        for piece in archive.pieces_from(origin.backup)
        if piece.version > origin.version or (piece.system_id == origin.system_id and piece.end_lsn > start_lsn)
    ]
    for content in _contents(archive, sorted(pieces, key=lambda piece: piece[1:]), report):
        used.add(content)
    return used


def _contents(archive: Archive, pieces: list[WalPiece], report: Callable[[str], None]) -> Iterator[bytes]:
    """Yield each piece after the end of the previous one, because a record may span both."""

    def read(piece: WalPiece) -> bytes:
        try:
            return without_page_headers(archive.repository.read(str(piece), bytes), piece.start_lsn)
        except (Corrupt, Unreadable) as cause:  # damage after a point does not prevent its restore
            report(f"warning: a sequence may repeat the numbers of some later WAL: {cause}")
            return b""

    tail, contents = b"", in_threads(read, pieces)
    for content in archive.repository.progress.each("reading later sequences", contents, len(pieces), "pieces of WAL"):
        yield (content := tail + content)
        tail = content[-_RECORD_BYTES_MAX:]


class Move(NamedTuple):
    """Of one sequence."""

    value: int
    is_far_enough: bool


def plan_move(*, value: int, increment: int, limit: int, span: tuple[int, int] | None, ratio: float) -> Move:
    """Return the new last value of a sequence. It uses at most a tenth of what is left up to a limit."""
    counts = [(other - value) / increment for other in span or (value,)]
    margin_count = max(_MARGIN_COUNT_MIN, 2 * ratio * (max(counts) - min(counts)))
    wanted_count = math.ceil(max(0, *counts) + margin_count)
    allowed_count = max(0, (limit - value) // increment // 10)
    return Move(value + increment * min(wanted_count, allowed_count), wanted_count <= allowed_count)


def move_sequences(connect: Callable[[str], Session], databases: Iterable[str], used: UsedValues) -> Iterator[str]:
    """Move all sequences that do not cycle, and yield a report. `connect` returns a session of a superuser."""
    moved_count = 0
    for database in databases:
        with connect(database) as session:
            for name, *numbers in session.rows(f"{NO_WAIT}; SET search_path = pg_catalog; {_SEQUENCES}"):
                warning = f"warning: the sequence {name} of the database {database} may give a number again"
                try:
                    move = _move(session, name, list(map(int, numbers)), used)
                except SqlFailed as cause:  # a prepared transaction may lock it
                    if cause.is_passing and cause.state != "55P03":
                        raise
                    yield f"{warning}, because it could not be moved: {cause}"
                    continue
                moved_count += 1
                if not move.is_far_enough:
                    yield f"{warning}: it has too little room, so it was moved only to {move.value}"
    yield f"sequences of PostgreSQL that were moved beyond the numbers in the archive: {moved_count:,}"
    if moved_count and not used.shows_rates:
        yield (
            "warning: the archive has too little WAL to show how fast the sequences were used. If the old cluster has "
            f"given out over {_MARGIN_COUNT_MIN:,} numbers of one since its end, they may repeat; --skip-ids adds more"
        )


def _move(session: Session, name: str, numbers: list[int], used: UsedValues) -> Move:
    database_oid, file_number, increment, limit, width_bytes = numbers
    column_max = (1 << 8 * width_bytes - 1) - 1
    [(value,)] = session.rows(f"SELECT last_value FROM {name}")
    move = plan_move(
        value=int(value),
        increment=increment,
        limit=min(limit, column_max) if increment > 0 else max(limit, -column_max - 1),
        span=used.spans.get((database_oid, file_number)),
        ratio=used.unarchived_ratio,
    )
    if move.value != int(value):
        further = "greatest" if increment > 0 else "least"  # a copy that is being promoted may have writers
        session.rows(f"SELECT setval(tableoid, {further}(last_value, '{move.value}')) FROM {name}")
    return move
