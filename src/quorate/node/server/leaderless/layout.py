"""Checkpoint format of a leaderless keyspace.

c + key              the cell of a key
h + owner + key      a hint, as its log record
n + key, f + feed    multi-leader: the sequence number of a key, and the cursor in a feed, as their log records
meta                 name and rule of the keyspace; records of the actor name, the topologies and the move in progress
"""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from quorate.kernel import Codec, GroupId, Malformed, NodeId, Record
from quorate.kernel.errors import Corrupt
from quorate.node.storage import Base, WriteAheadLog
from quorate.protocols.leaderless import RECORDS, Cursor, Hinted, HintGone, Numbered, Stored, canonical

_CELL: Final = b"c"
_HINT: Final = b"h"
_NUMBER: Final = b"n"
_CURSOR: Final = b"f"
_OWNER_BYTES: Final = 8


class Meta(msgspec.Struct, frozen=True, array_like=True):
    """Metadata of a checkpoint."""

    name: str
    records: list[bytes]
    # Conflict rule of the cells; empty if an older version wrote the checkpoint.
    rule: str = ""


_METAS: Codec[Meta] = Codec(Meta)
_RECORDS = msgspec.msgpack.Encoder()
_OF_KEYS: Final = (Stored, Hinted, HintGone, Numbered, Cursor)


class Unwritten:
    """Changes since the last checkpoint, and the metadata records of the next one."""

    def __init__(self, heads: Iterable[Record] = ()) -> None:
        """Begin without changes.

        Args:
            heads: current metadata records; records of cells and hints are ignored.
        """
        self.changes: dict[bytes, bytes | None] = {}
        # Approximate size of these changes in the log.
        self.log_bytes = 0
        # Actor name, topologies and the move in progress: few records that rarely change.
        self.heads: list[Record] = canonical(one for one in heads if not isinstance(one, _OF_KEYS))

    def note(self, record: Record) -> None:
        """Add a record that is being written to the log. Complexity: O(1)."""
        match record:
            case Stored(key, cell):
                self.changes[_CELL + key] = cell or None
                self.log_bytes += len(key) + len(cell)
            case Hinted(owner, key, cell):
                self.changes[_hint_key(owner, key)] = RECORDS.encode(record)
                self.log_bytes += len(key) + len(cell)
            case HintGone(owner, key):
                self.changes[_hint_key(owner, key)] = None
                self.log_bytes += len(key)
            case Numbered(key):
                self.changes[_NUMBER + key] = RECORDS.encode(record)
                self.log_bytes += len(key)
            case Cursor(feed):
                self.changes[_CURSOR + b"%d" % feed] = RECORDS.encode(record)
            case _:
                self.heads = canonical([*self.heads, record])

    def meta(self, name: str, rule: str = "") -> bytes:
        """Return the encoded metadata of the checkpoint."""
        return _METAS.encode(Meta(name, [_RECORDS.encode(record) for record in self.heads], rule))


def _hint_key(owner: NodeId, key: bytes) -> bytes:
    return _HINT + owner.to_bytes(_OWNER_BYTES, "big") + key


def records_at_rest(base: Base) -> Iterator[Record]:
    """Yield the records of a checkpoint.

    Raises:
        Corrupt: the base cannot be decoded.
    """
    try:
        for data in meta_at_rest(base).records:
            yield RECORDS.decode(data)
        for place, data in base.scan(b"", None):
            if place[:1] == _CELL:
                yield Stored(place[1:], data)
            elif place[:1] in {_HINT, _NUMBER, _CURSOR}:
                yield RECORDS.decode(data)
    except Malformed as cause:
        raise Corrupt(f"cannot decode the checkpoint of a leaderless keyspace: {cause}") from cause


def meta_at_rest(base: Base) -> Meta:
    """Return the metadata in a base; its name is empty before the first checkpoint."""
    return _METAS.decode(base.meta) if base.meta else Meta("", [])


def decoded(group: GroupId, recovered: Iterable[tuple[int, bytes]]) -> Iterator[tuple[int, Record]]:
    """Yield the log records of a keyspace with their ordinals.

    Raises:
        Corrupt: a record cannot be decoded.
    """
    for ordinal, data in recovered:
        try:
            yield ordinal, RECORDS.decode(data)
        except Malformed as cause:
            raise Corrupt(f"log record {ordinal} of group {group} is not a record of a leaderless keyspace") from cause


async def settle(base: Base, wal: WriteAheadLog, group: GroupId) -> None:
    """Checkpoint the log records of a keyspace that is no longer declared, in case it is declared again.

    Raises:
        Corrupt, DiskFull, StorageError: from the log or the base.
    """
    meta, unwritten, last_ordinal = meta_at_rest(base), Unwritten(records_at_rest(base)), 0
    for ordinal, record in decoded(group, wal.recovered(group)):
        unwritten.note(record)
        last_ordinal = ordinal
    await base.checkpoint(unwritten.changes, unwritten.meta(meta.name, meta.rule))
    wal.release(group, last_ordinal + 1)
