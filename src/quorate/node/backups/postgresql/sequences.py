"""Moves the sequences of a restored PostgreSQL beyond the numbers that the old cluster may have given out.

The archived WAL has a record for each stretch of values that a sequence has reserved, so it shows the highest value up
to the end of the archive. The old cluster may have run on until now. For that time, the margin assumes twice the rate
of the last minutes. A cluster that an earlier restore has made production has given out numbers too, so its WAL counts.

A record names only the file of its sequence, and ALTER SEQUENCE writes a new file. That begins with the value at which
the former file has ended, by which it is known. Two sequences with nearly the same value may both move for it.

Source: xlogrecord.h and sequence.c of PostgreSQL 15 to 18.
"""

import math
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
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
    rb"\x0f\0\0.{4}\0\x40\0\0(.{12})\0{4}(?:\xfd.{2})?(?:\xfc.{4})?\xff\x35\1.{24}(.{17})", re.DOTALL
)
_RECORD_BYTES_MAX: Final = 128
_FILE: Final = struct.Struct("=4xII")
# The last value, and whether it has been given out.
_ROW: Final = struct.Struct("=q8x?")
# A record reserves this many values beyond the cached ones.
_AHEAD_COUNT: Final = 32
_MARGIN_COUNT_MIN: Final = 1_000
_SAMPLE_US_MIN: Final = 60_000_000
# A column has the sequence as its identity or its serial, or in its default.
_SEQUENCES: Final = """SELECT seqrelid::regclass, (SELECT oid FROM pg_database WHERE datname = current_database()),
  pg_relation_filenode(seqrelid), seqincrement, CASE WHEN seqincrement > 0 THEN seqmax ELSE seqmin END,
  coalesce(width, 8), seqcache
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
    # In the order of the WAL: the first value of each file, unless it begins as a new or a restarted sequence.
    first_values: dict[_File, int] = field(default_factory=dict)
    # The time since the end of the archive, divided by the time of that WAL.
    unarchived_ratio: float = 0
    # False if that WAL is too short for an estimate, as after a base backup without an archive.
    shows_rates: bool = True

    def add(self, content: bytes) -> None:
        """Note the values in some WAL without the headers of its pages."""
        for match in _RECORD.finditer(content):
            file, (value, is_called) = _FILE.unpack(match[1]), _ROW.unpack(match[2])
            if is_called and file not in self.spans:
                self.first_values[file] = value
            low, high = self.spans.get(file, (value, value))
            self.spans[file] = min(low, value), max(high, value)


class _LastMoments(NamedTuple):
    system_id: int
    # The time and the LSN of each, in order.
    places: list[tuple[int, int]]


def _last_moments(archive: Archive) -> _LastMoments | None:
    """Return those since the newest backup with PostgreSQL; None if there is none."""
    newest = next((backup for backup in archive.repository.newest_first() if backup.postgresql), None)
    if newest is None or newest.postgresql is None:
        return None
    first = newest.postgresql.moment
    later = [(name.time_us, name.lsn) for name in archive.names(newest)]
    return _LastMoments(first.system.id, [(first.time_us, first.lsn), *later])


def read_used_values(
    archive: Archive, origin: Origin, now_us: int, report: Callable[[str], None], replacements: Sequence[Archive] = ()
) -> UsedValues:
    """Read all WAL after the moment of a restore, at least that of the last minutes, and all of the replacements."""
    if (last := _last_moments(archive)) is None:
        raise UsageError(f"{origin.repository} has no backup with PostgreSQL; give the repository of the old cluster")
    end_us = last.places[-1][0]
    recent = next(place for place in last.places if place[0] >= end_us - MOMENT_AGE_US_MAX)
    start_us, start_lsn = origin.time_us, origin.lsn
    if last.system_id == origin.system_id:
        start_us, start_lsn = min(recent, (start_us, start_lsn))
    end_us = max([end_us, *(later.places[-1][0] for later in map(_last_moments, replacements) if later)])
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
    for source, wanted in [(archive, pieces), *((later, later.pieces_from(0)) for later in replacements)]:
        for content in _contents(source, sorted(wanted, key=lambda piece: piece[1:]), report):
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


class _Sequence(NamedTuple):
    name: str
    database_oid: int
    file_number: int
    increment: int
    limit: int
    # Of its narrowest column.
    width_bytes: int
    cache_count: int

    @property
    def file(self) -> _File:
        return self.database_oid, self.file_number


def move_sequences(connect: Callable[[str], Session], databases: Iterable[str], used: UsedValues) -> Iterator[str]:
    """Move all sequences that do not cycle, and yield a report. `connect` returns a session of a superuser."""
    moved_count = 0
    for database in databases:
        with connect(database) as session:
            rows = session.rows(f"{NO_WAIT}; SET search_path = pg_catalog; {_SEQUENCES}")
            sequences = [_Sequence(name, *map(int, numbers)) for name, *numbers in rows]
            files, oids = {sequence.file for sequence in sequences}, {sequence.database_oid for sequence in sequences}
            unknown_files = [file for file in used.spans if file[0] in oids and file not in files]
            later_files = [file for file in unknown_files if file in used.first_values]
            for sequence in sequences:
                warning = f"warning: the sequence {sequence.name} of the database {database} may give a number again"
                try:
                    move = _move(session, sequence, used, later_files)
                except SqlFailed as cause:  # a prepared transaction may lock it
                    if cause.is_passing and cause.state != "55P03":
                        raise
                    yield f"{warning}, because it could not be moved: {cause}"
                    continue
                moved_count += 1
                if not move.is_far_enough:
                    yield f"{warning}: it has too little room, so it was moved only to {move.value}"
            yield from _warn_of_new(database, [used.spans[file] for file in {*unknown_files} - {*later_files}])
    yield f"sequences of PostgreSQL that were moved beyond the numbers in the archive: {moved_count:,}"
    if moved_count and not used.shows_rates:
        yield (
            "warning: the archive has too little WAL to show how fast the sequences were used. If the old cluster has "
            f"given out over {_MARGIN_COUNT_MIN:,} numbers of one since its end, they may repeat; --skip-ids adds more"
        )


def _warn_of_new(database: str, spans: Iterable[tuple[int, int]]) -> Iterator[str]:
    """The WAL does not say which sequence has got a file that begins with a value of its own."""
    if (highest := max((high for _low, high in spans), default=0)) > _MARGIN_COUNT_MIN:
        yield (
            f"warning: the old cluster has created or restarted sequences of the database {database}, which reached "
            f"{highest:,}. If one has taken the place of a restored sequence, move that beyond this value with `setval`"
        )


def _span_of(sequence: _Sequence, value: int, used: UsedValues, later_files: Iterable[_File]) -> tuple[int, int] | None:
    """Return the values in the file of a sequence, and in the later files that continue it."""
    span = used.spans.get(sequence.file)
    for file in later_files:
        values = (value, *(span or ()))
        end = max(values) if sequence.increment > 0 else min(values)
        unused_count = (end - used.first_values[file]) / sequence.increment
        if 0 <= unused_count <= _AHEAD_COUNT + sequence.cache_count:
            values += used.spans[file]
            span = min(values), max(values)
    return span


def _move(session: Session, sequence: _Sequence, used: UsedValues, later_files: Iterable[_File]) -> Move:
    name, increment, limit = sequence.name, sequence.increment, sequence.limit
    column_max = (1 << 8 * sequence.width_bytes - 1) - 1
    value = int(session.value(f"SELECT last_value FROM {name}"))
    move = plan_move(
        value=value,
        increment=increment,
        limit=min(limit, column_max) if increment > 0 else max(limit, -column_max - 1),
        span=_span_of(sequence, value, used, later_files),
        ratio=used.unarchived_ratio,
    )
    if move.value != value:
        further = "greatest" if increment > 0 else "least"  # a copy that is being promoted may have writers
        session.rows(f"SELECT setval(tableoid, {further}(last_value, '{move.value}')) FROM {name}")
    return move
