"""Searches the archived WAL backwards for the last DROP or TRUNCATE of a table."""

from collections.abc import Iterator
from contextlib import closing
from typing import Final

from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.threads import in_threads
from quorate.node.backups.repository import to_date
from quorate.postgresql.session import Session, quoted_text
from quorate.postgresql.wal_catalogs import Leaf, Removal, RemovalSearch, oid_hash
from quorate.postgresql.wal_records import PAGE_BYTES, first_record_page_end

_NAMES: Final = """SELECT current_setting('server_version_num')::integer / 10000, oid, hashname({name}),
  hashname({schema}), coalesce((SELECT oid FROM pg_namespace WHERE nspname = {schema}), 0)
FROM pg_database WHERE datname = current_database()"""
TREE: Final = """WITH RECURSIVE tree (oid) AS (
  SELECT pg_class.oid FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
  WHERE (nspname, relname) = ({schema}, {name}) AND relkind IN ('r', 'p')
  UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = oid)"""
"""The oids of a table and of its partitions."""
_LEAVES: Final = """SELECT oid, relfilenode, relnamespace, hashname(('pg_temp_' || oid)::name)
FROM tree JOIN pg_class USING (oid) WHERE relkind = 'r'"""


def search_for(live: Session, schema: str, name: str) -> RemovalSearch:
    """Return the search for a table, given a session of its database today."""
    names = {"schema": quoted_text(schema), "name": quoted_text(name)}
    version, database_oid, name_hash, schema_hash, schema_oid = map(int, live.rows(_NAMES.format(**names))[0])
    return RemovalSearch(
        version=version,
        database_oid=database_oid,
        name_hash=name_hash,
        schema_hash=schema_hash,
        schema_oid_hashes={oid_hash(schema_oid)} if schema_oid else set(),
        leaves=[Leaf(*map(int, row)) for row in live.rows(f"{TREE.format(**names)} {_LEAVES}")],
    )


def find_removal(archive: Archive, search: RemovalSearch) -> Removal:
    """Return the last one. Raise UsageError if the WAL since the last gap has none, or Corrupt."""
    later, since_us = b"", 0
    for start_lsn, content, since_us in _backwards(archive):  # noqa: B007
        # A piece may begin within a page, and a record may go on in later pieces.
        skipped_bytes, wal = -start_lsn % PAGE_BYTES, content + later
        if skipped_bytes < len(wal):
            page_lsn = start_lsn + skipped_bytes
            end_bytes = skipped_bytes + first_record_page_end(wal[skipped_bytes:], page_lsn)
            if found := search.look(wal[skipped_bytes:], page_lsn, start_lsn + len(content)):
                return found
            wal = wal[:end_bytes]
        later = wal
    raise UsageError(
        f"the WAL since {to_date(since_us)} has no DROP or TRUNCATE of that table. Check its name, or give --before"
    )


def _backwards(archive: Archive) -> Iterator[tuple[int, bytes, int]]:
    """Yield the position and the bytes of adjacent pieces, and the time of the backup that they follow."""
    moment, end_lsn = None, 0
    for backup in archive.repository.newest_first():
        if backup.postgresql is None:
            continue
        first = backup.postgresql.moment
        if is_newest := moment is None:
            moment = archive.last_moment(backup)
            end_lsn = moment.lsn
        assert moment is not None, "the newest backup has given it"
        if not moment.follows(first):
            return
        try:
            chain = archive.pieces(backup, moment)
        except Corrupt:
            if is_newest:
                raise
            return  # the removal may be in the gap, so an earlier one need not be the last
        start_lsn = first.lsn - first.lsn % PAGE_BYTES
        needed = [(piece, max(low, start_lsn), min(high, end_lsn)) for piece, low, high in reversed(chain)]
        needed = [one for one in needed if one[1] < one[2]]
        with closing(in_threads(archive.read_piece, needed)) as pieces:
            title = f"searching the WAL of backup {backup.number}"
            for lsn, content in archive.repository.progress.each(title, pieces, len(needed), "pieces"):
                yield lsn, content, first.time_us
        moment, end_lsn = first, start_lsn
