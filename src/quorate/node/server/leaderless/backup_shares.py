"""Backup and restore of leaderless keyspaces: one share per node, merged on restore.

No node holds a whole leaderless keyspace, and replicas differ. A backup therefore has one share per node. A restore
merges the shares cell by cell, by the conflict rule of the keyspace, as anti-entropy would. Cells keep their stamps and
tombstones; hints count as cells of the owner that was down. Actor names are not restored: the new nodes draw new ones,
so that no dot is used twice.

    share = a stream of chunks in the checkpoint format of `layout`, including what is still in the node's log
"""

from collections.abc import Iterable, Iterator, Mapping, MutableMapping, Sequence
from typing import Final, NamedTuple

from quorate.kernel import HASH_COUNT, GroupId, Malformed, NodeId, Record
from quorate.kernel.errors import Corrupt, Refused, UsageError
from quorate.node.server.config import Keyspace, Replication
from quorate.node.server.leaderless.layout import Unwritten, decoded, meta_at_rest, records_at_rest
from quorate.node.storage import Base, MemoryBase, chunks_of
from quorate.protocols.leaderless import (
    Adopted,
    Hinted,
    MergeFunction,
    Preferences,
    Stored,
    Topology,
    canonical,
    rule_named,
)
from quorate.protocols.multi_leader import own_topology

_CHECKPOINT_BYTES: Final = 4 << 20
_PIECE_BYTES: Final = 1 << 20


class Share(NamedTuple):
    """What one node held of a keyspace."""

    node: NodeId
    name: str
    # Empty if an older version wrote the share, without its rule.
    rule: str
    records: list[Record]

    def topology(self) -> Topology | None:
        """Return the topology that the node had settled on; None if it had none."""
        settled = [one.topology for one in self.records if isinstance(one, Adopted) and one.is_settled]
        return settled[-1] if settled else None


class CellCheck(NamedTuple):
    """Counts of the cells of one node, and the keys of damaged ones."""

    living_count: int
    tombstone_count: int
    # Keys of cells and hints that are not valid for their conflict rule.
    damaged: list[bytes]


class Joined(NamedTuple):
    """The merged shares of a keyspace."""

    cells: Mapping[bytes, bytes]
    tombstone_count: int
    share_count: int
    # Minimum number of copies of any key in the shares; 0 if some keys may be missing.
    copy_count: int
    # Number of replicas of every key in the cluster that was backed up.
    replica_count: int


def share_chunks(
    base: Base, group: GroupId, recovered: Iterable[tuple[int, bytes]], chunk_bytes: int
) -> tuple[str, int, Iterator[bytes]]:
    """Return the share of a keyspace: its name, its cell count, and chunks with up to `chunk_bytes` of payload.

    The records in the log (`recovered`) may overlap with the checkpoint in the base.

    Raises:
        Corrupt: the base or the log cannot be decoded.
        UsageError: the keyspace has no checkpoint, so its name is not known.
    """
    meta = meta_at_rest(base)
    if not meta.name:
        raise UsageError(f"keyspace {group} has no checkpoint yet: start its node, even alone, and stop it cleanly")
    records = [*records_at_rest(base), *(record for _ordinal, record in decoded(group, recovered))]
    share = Unwritten(records)
    held = [record for record in canonical(records) if isinstance(record, Stored | Hinted)]
    for record in held:
        share.note(record)
    pairs = sorted((place, data) for place, data in share.changes.items() if data is not None)
    cell_count = sum(isinstance(record, Stored) for record in held)
    return meta.name, cell_count, chunks_of(share.meta(meta.name, meta.rule), pairs, chunk_bytes)


def load_share(node: NodeId, base: Base) -> Share:
    """Return the share whose chunks were restored to a base; raise Corrupt if it cannot be decoded."""
    return Share(node, meta_at_rest(base).name, meta_at_rest(base).rule, list(records_at_rest(base)))


def share_pieces(node: NodeId, meta: bytes | None, pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[Share]:
    """Yield a share in pieces of limited size."""
    piece, size_bytes = [], 0
    for pair in pairs:
        piece.append(pair)
        if (size_bytes := size_bytes + sum(map(len, pair))) > _PIECE_BYTES:
            yield load_share(node, MemoryBase(meta, piece))
            piece, size_bytes = [], 0
    yield load_share(node, MemoryBase(meta, piece))


def check_cells(rule_name: str, records: Iterable[Record]) -> CellCheck:
    """Decode every cell and hint in the canonical records of a node. Complexity: O(bytes of all cells)."""
    # The merge function does not affect the cell format.
    rule = rule_named("siblings" if rule_name.startswith("merge:") else rule_name)
    living_count, tombstone_count = 0, 0
    damaged: list[bytes] = []
    for record in records:
        if not isinstance(record, Stored | Hinted):
            continue
        try:
            cell = rule.merge(b"", record.cell)
        except Malformed:
            damaged.append(record.key)
            continue
        if isinstance(record, Stored):
            is_tombstone = rule.deleted_at_ms(cell) is not None
            tombstone_count += is_tombstone
            living_count += not is_tombstone
    return CellCheck(living_count, tombstone_count, damaged)


def join_shares(
    name: str,
    keyspace: Keyspace | None,
    shares: Iterable[Share],
    merges: Mapping[str, MergeFunction],
    cells: MutableMapping[bytes, bytes] | None = None,
) -> Joined:
    """Merge all shares of a keyspace, by its declaration in the new cluster. Complexity: O(cells of all shares).

    A share may come in several pieces. `cells` is an empty mapping for the result.

    Raises:
        Refused: the keyspace is not declared, is on Raft or has another rule, or a cell is not valid for the rule.
    """
    if keyspace is None:
        raise Refused(f"keyspace {name} is in the snapshot but not declared in the configuration")
    if not keyspace.is_leaderless:
        raise Refused(f"keyspace {name} is leaderless in the snapshot, but on Raft in the configuration")
    rule = rule_named(keyspace.rule, merges=merges)
    cells, last = {} if cells is None else cells, dict[NodeId, Share]()
    for share in shares:
        last[share.node] = share
        if share.rule not in {"", keyspace.rule}:
            raise Refused(f"keyspace {name} has conflicts = {share.rule!r} in the snapshot, not {keyspace.rule!r}")
        for record in share.records:
            if isinstance(record, Stored | Hinted):
                try:
                    # The inner merge validates the cell: merging two equal cells does not decode them.
                    cells[record.key] = rule.merge(cells.get(record.key, b""), rule.merge(b"", record.cell))
                except Malformed as cause:
                    raise Refused(f"keyspace {name}: a cell is not a valid {keyspace.rule!r} cell: {cause}") from cause
    topologies = [found for share in last.values() if (found := share.topology()) is not None]
    return Joined(
        cells=cells,
        tombstone_count=sum(rule.deleted_at_ms(cell) is not None for cell in cells.values()),
        share_count=len(last),
        copy_count=copies_of_all(last.values()),
        replica_count=max((sum(found.replica_counts.values()) for found in topologies), default=0),
    )


def join_known(
    shares: Sequence[Share], pieces: Iterable[Share] | None = None, cells: MutableMapping[bytes, bytes] | None = None
) -> Mapping[bytes, bytes]:
    """Merge all shares of a keyspace by the conflict rule that they name. Their cells may come in `pieces`.

    Raises:
        Refused: the shares name no rule or different rules, or a cell is not valid for the rule.
    """
    rules = sorted({share.rule for share in shares})
    name = shares[0].name
    if rules == [""] or len(rules) > 1:
        raise Refused(f"keyspace {name}: the snapshots do not agree on one conflict rule; restore them and save again")
    # The result of a merge function is not stored in cells.
    plain = "siblings" if rules[0].startswith("merge:") else rules[0]
    declared = Keyspace(replication=Replication(by="leaderless"), conflicts=plain)
    return join_shares(name, declared, (share._replace(rule=plain) for share in pieces or shares), {}, cells).cells


def copies_of_all(shares: Iterable[Share]) -> int:
    """Return the minimum number of copies of any key in the shares, by the topology each node had settled on.

    Complexity: O(tokens · copies · shares).
    """
    changes: dict[int, int] = {0: 0, HASH_COUNT: 0}
    for share in shares:
        topology = share.topology()
        if topology is None:
            continue
        for start, end, owners in Preferences(topology).runs():
            if share.node in owners:
                changes[start] = changes.get(start, 0) + 1
                changes[end] = changes.get(end, 0) - 1
    count, least = 0, None
    for place in sorted(changes):
        if place < HASH_COUNT:
            count += changes[place]
            least = count if least is None else min(least, count)
    return least or 0


async def found_keyspace(
    base: Base, name: str, keyspace: Keyspace, topology: Topology, node: NodeId, cells: Iterable[tuple[bytes, bytes]]
) -> None:
    """Write the cells that a node owns to the base of a restored keyspace, which has none yet, and read them back."""
    if keyspace.is_multi_leader:
        topology = own_topology(node)
    preferences, share, total = Preferences(topology), Unwritten(), 0
    meta = base.meta or Unwritten([Adopted(topology, is_settled=True)]).meta(name, keyspace.rule)
    for key, cell in cells:
        if cell and node in preferences.owners(key):
            share.note(Stored(key, cell))
            total += hash((key, cell))
            if share.log_bytes > _CHECKPOINT_BYTES:
                await base.checkpoint(share.changes, meta)
                share = Unwritten()
    await base.checkpoint(share.changes, meta)
    if total != sum(hash((one.key, one.cell)) for one in records_at_rest(base) if isinstance(one, Stored)):
        raise Corrupt(f"keyspace.{name} differs from the backup after the restore")


def cells_of(args: Sequence[bytes]) -> list[tuple[bytes, bytes]]:
    """Return keys and cells from arguments (key, piece count, pieces)*; a cell may be longer than one argument.

    Raises:
        ValueError, IndexError: the arguments do not have this form.
    """
    found: list[tuple[bytes, bytes]] = []
    place = 0
    while place < len(args):
        key, count = args[place], int(args[place + 1])
        pieces = args[place + 2 : place + 2 + count]
        if count < 1 or len(pieces) != count:
            raise ValueError(f"expected {count} pieces of a cell, got {len(pieces)}")
        found.append((key, b"".join(pieces)))
        place += 2 + count
    return found
