"""Finds the commit that has dropped or emptied a table in WAL, which has neither statements nor names.

A commit lists the relations and files that it removes, and the entries of the catalog caches that it invalidates. Such
an entry is known by a hash of its key. A changed row of pg_class gives the hash of its oid, and directly after that the
hash of its name and schema. A row of pg_namespace does the same. So:

    a DROP       removes a relation whose oid is followed by the hash of the wanted name
    a TRUNCATE   creates a file that the table still has. VACUUM FULL and ALTER TABLE do that too, but with a transient
                 table `pg_temp_OID`. The search then goes on with the files that they have removed

The WAL does not say which of those was the table's. So a commit that has only built an index can look like a TRUNCATE,
until `Removal.is_refuted_by` has the files that the table had before it.

Source: xact.h, sinval.h, storage_xlog.h, catcache.c and cluster.c of PostgreSQL 15 to 18.
"""

import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple

from quorate.postgresql.wal_records import WalRecord, commit_time_us, whole_records, without_page_headers

_TRANSACTION, _STORAGE = 1, 2
_COMMITS: Final = (0x00, 0x30)
_CREATE, _HAS_INFO = 0x10, 0x80
_HAS_DATABASE, _HAS_SUBTRANSACTIONS, _HAS_FILES, _HAS_INVALIDATIONS, _IS_PREPARED, _HAS_STATISTICS = 1, 2, 4, 8, 16, 256
_RELATION_STATISTICS: Final = 2
# The table, its TOAST table, and the index of that.
_TRANSIENT_COUNT_MAX: Final = 3
_WORD: Final = struct.Struct("=I")
# The tablespace, the database and the number.
_FILE: Final = struct.Struct("=III")
# The cache, the database and the hash.
_INVALIDATION: Final = struct.Struct("=b3xII4x")
_MASK: Final = 0xFFFF_FFFF


class Leaf(NamedTuple):
    """A table or a partition that has rows now."""

    oid: int
    file: int
    schema_oid: int
    # `hashname('pg_temp_' || oid)`.
    transient_hash: int


class Removal(NamedTuple):
    """A commit that seems to have removed the rows of the table."""

    # "DROP" or "TRUNCATE".
    statement: str
    time_us: int
    files: list[int]

    def is_refuted_by(self, earlier: list[Leaf]) -> bool:
        """Return whether a supposed TRUNCATE has kept the files of the leaves that the table had just before it."""
        return self.statement == "TRUNCATE" and bool(earlier) and not any(leaf.file in self.files for leaf in earlier)


class _Commit(NamedTuple):
    time_us: int
    transactions: list[int]
    # The removed ones, the last one first.
    files: list[int]
    relations: set[int]
    # The cache and the hash, in order.
    entries: list[tuple[int, int]]

    def named_oids(self) -> Iterator[tuple[int, int]]:
        """Yield the hash of the oid and that of the name for each changed row, and some pairs without a meaning."""
        return ((first[1], second[1]) for first, second in pairwise(self.entries) if first[0] == second[0] + 1)


def oid_hash(oid: int) -> int:
    """Return the finalizer of MurmurHash3, as the caches use it."""
    oid = (oid ^ oid >> 16) * 0x85EB_CA6B & _MASK
    oid = (oid ^ oid >> 13) * 0xC2B2_AE35 & _MASK
    return oid ^ oid >> 16


def _qualified_hash(name_hash: int, schema_oid_hash: int) -> int:
    return (name_hash ^ schema_oid_hash << 8 ^ schema_oid_hash >> 24) & _MASK


@dataclass(kw_only=True)
class RemovalSearch:
    """Takes the WAL from its end backwards. The hashes of names are those of PostgreSQL's `hashname`."""

    version: int
    database_oid: int
    name_hash: int
    schema_hash: int
    # The `oid_hash` of each schema that has had the name.
    schema_oid_hashes: set[int]
    leaves: list[Leaf]
    _files: set[int] = field(init=False)
    # By transaction: the later commits that have changed a leaf, and have removed files.
    _changes: dict[int, _Commit] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        self._files = {leaf.file for leaf in self.leaves}

    def look(self, wal: bytes, start_lsn: int, end_lsn: int) -> Removal | None:
        """Return the last removal that begins between two pages. The WAL may go on to the end of the last record."""
        if not self._may_matter(without_page_headers(wal, start_lsn)):
            return None
        for record in reversed(list(whole_records(wal, start_lsn, end_lsn, (_TRANSACTION, _STORAGE)))):
            if record.manager == _STORAGE:
                found = self._after_creation(record) if record.kind == _CREATE else None
            else:
                found = self._after_commit(commit) if (commit := self._commit_in(record)) else None
            if found is not None:
                return found
        return None

    def _may_matter(self, content: bytes) -> bool:
        """These searches are as fast as the download, whereas a loop over all records would take hours."""
        database = _WORD.pack(self.database_oid)
        if any(database + _WORD.pack(one) in content for one in (self.schema_hash & _MASK, *self._names())):
            return True
        # The data of a new file, and the invalidation of a relation.
        created = re.findall(rb"(?s)\xff\x10.{4}%s(.{4})\0{4}" % re.escape(database), content)
        changed = re.findall(rb"(?s)\xfe.{3}%s(.{4})" % re.escape(database), content)
        has_file = not self._files.isdisjoint(_WORD.unpack(one)[0] for one in created)
        return has_file or not {leaf.oid for leaf in self.leaves}.isdisjoint(_WORD.unpack(one)[0] for one in changed)

    def _names(self) -> set[int]:
        return {_qualified_hash(self.name_hash, schema) for schema in self.schema_oid_hashes}

    def _after_commit(self, commit: _Commit) -> Removal | None:
        pairs = list(commit.named_oids())
        self.schema_oid_hashes |= {oid for oid, name in pairs if name == self.schema_hash & _MASK}
        removed, names = set(map(oid_hash, commit.relations)), self._names()
        if any(oid in removed and name in names for oid, name in pairs):
            return Removal("DROP", commit.time_us, commit.files)
        if commit.files and not {oid_hash(leaf.oid) for leaf in self.leaves}.isdisjoint(oid for oid, _name in pairs):
            self._changes |= dict.fromkeys(commit.transactions, commit)
        return None

    def _after_creation(self, record: WalRecord) -> Removal | None:
        _tablespace, database_oid, file = _FILE.unpack_from(record.data)
        commit = self._changes.get(record.transaction)
        if commit is None or database_oid != self.database_oid or file not in self._files:
            return None
        # A leaf that is created has a row in pg_type, whose entry has the same hash as that in pg_class.
        names, caches = dict(commit.named_oids()), dict[int, set[int]]()
        for cache, entry_hash in commit.entries:
            caches.setdefault(entry_hash, set()).add(cache)
        changed = [leaf for leaf in self.leaves if oid_hash(leaf.oid) in names]
        owners = [leaf for leaf in changed if leaf.file == file] or changed
        if any(_qualified_hash(leaf.transient_hash, oid_hash(leaf.schema_oid)) in caches for leaf in owners):
            # If only one table was rewritten, its own file is older than those of its indexes, and is removed last.
            is_alone = len(commit.relations) <= _TRANSIENT_COUNT_MAX
            self._files.update((commit.files[0], min(commit.files)) if is_alone else commit.files)
            return None
        if all(len(caches[names[oid_hash(leaf.oid)]]) > 1 for leaf in owners):
            return None
        return Removal("TRUNCATE", commit.time_us, commit.files)

    def _commit_in(self, record: WalRecord) -> _Commit | None:
        """Return None unless it is a commit that has changed the catalogs of the database."""
        if record.kind & ~_HAS_INFO not in _COMMITS or not record.kind & _HAS_INFO:
            return None
        data, (parts,) = record.data, _WORD.unpack_from(record.data, 8)
        if not parts & _HAS_DATABASE or _WORD.unpack_from(data, 12)[0] != self.database_oid:
            return None
        offset = 20

        def items(flag: int, item: struct.Struct) -> list[tuple[int, ...]]:
            nonlocal offset
            if not parts & flag:
                return []
            start = offset + _WORD.size
            offset = start + _WORD.unpack_from(data, offset)[0] * item.size
            return list(item.iter_unpack(data[start:offset]))

        transactions = [number for (number,) in items(_HAS_SUBTRANSACTIONS, _WORD)]
        files = [file for _tablespace, _database, file in items(_HAS_FILES, _FILE)]
        statistics = items(_HAS_STATISTICS, struct.Struct("=III4x" if self.version >= 18 else "=III"))
        entries = [(cache, key) for cache, _database, key in items(_HAS_INVALIDATIONS, _INVALIDATION) if cache >= 0]
        transactions.append(_WORD.unpack_from(data, offset)[0] if parts & _IS_PREPARED else record.transaction)
        relations = {oid for kind, _database, oid in statistics if kind == _RELATION_STATISTICS}
        return _Commit(commit_time_us(data), transactions, files, relations, entries)
