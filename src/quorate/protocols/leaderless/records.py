"""Records that a leaderless node persists for recovery; replayed in order, the last one of a key wins."""

from collections.abc import Iterable
from typing import Final

import msgspec

from quorate.kernel import Codec, NodeId, Record
from quorate.protocols.leaderless.topology import Topology


class Born(Record, frozen=True, array_like=True, gc=False, tag=True):
    """The actor of this node: chosen again if there are no records, so that no dot is reused after a lost disk.

    Source: Riak's key epochs.
    """

    actor: int
    # All stamps so far are below this; a higher ceiling is persisted before it is used.
    ceiling_ns: int


class Stored(Record, frozen=True, array_like=True, gc=False, tag=True):
    """The cell of a key; empty: removed (purged or moved away)."""

    key: bytes
    cell: bytes


class Hinted(Record, frozen=True, array_like=True, gc=False, tag=True):
    """A hint for an unreachable owner; a later one for the same owner and key includes it."""

    owner: NodeId
    key: bytes
    cell: bytes
    # Wall clock of the oldest write in it.
    wall_ns: int


class HintGone(Record, frozen=True, array_like=True, gc=False, tag=True):
    """A hint was delivered or expired."""

    owner: NodeId
    key: bytes


class Adopted(Record, frozen=True, array_like=True, gc=False, tag=True):
    """This node uses a topology; until it is settled, together with the previous one."""

    topology: Topology
    is_settled: bool


class Streamed(Record, frozen=True, array_like=True, gc=False, tag=True):
    """Progress of streaming a range from one source; after a crash it resumes there."""

    # `topology.name_of`.
    plan: int
    # First and last hash of the range.
    start: int
    last: int
    source: NodeId
    # All cells up to this hash have arrived.
    through: int


class Gathered(Record, frozen=True, array_like=True, gc=False, tag=True):
    """This node has all ranges that it gains in a topology."""

    # `topology.name_of`.
    plan: int


class Numbered(Record, frozen=True, array_like=True, gc=False, tag=True):
    """Multi-leader: the place of a key in this node's feed."""

    key: bytes
    sequence: int


class Cursor(Record, frozen=True, array_like=True, gc=False, tag=True):
    """Multi-leader: this node has merged the feed of another actor up to a sequence number."""

    feed: int
    sequence: int


LeaderlessRecord = Born | Stored | Hinted | HintGone | Adopted | Streamed | Gathered | Numbered | Cursor
RECORDS: Final[Codec[LeaderlessRecord]] = Codec(LeaderlessRecord)


class Recovered(msgspec.Struct):
    """The state that a node's records describe."""

    born: Born | None = None
    # The settled topology, and the next one during a move.
    topology: Topology | None = None
    next_topology: Topology | None = None
    # Of the move in progress: (start of a range, source) → progress.
    streams: dict[tuple[int, NodeId], Streamed] = {}
    gathered: Gathered | None = None
    cells: dict[bytes, bytes] = {}
    hints: dict[tuple[NodeId, bytes], Hinted] = {}
    # Owners in the order of their first hints: deliveries follow it.
    hinted: dict[NodeId, None] = {}
    # By key or by feed.
    sequences: dict[bytes | int, Numbered | Cursor] = {}


def recover(records: Iterable[Record]) -> Recovered:
    """Replay records in order. Complexity: O(records)."""
    found = Recovered()
    for record in records:
        match record:
            case Stored(key, cell) if cell:
                found.cells[key] = cell
            case Stored(key):
                found.cells.pop(key, None)
            case Hinted(owner, key):
                found.hints[owner, key] = record
                found.hinted[owner] = None
            case HintGone(owner, key):
                found.hints.pop((owner, key), None)
            case Numbered(name) | Cursor(name):
                found.sequences[name] = record
            case Born():
                found.born = record
            case Adopted(topology, is_settled):
                if is_settled:
                    found.topology, found.next_topology = topology, None
                else:
                    found.next_topology = topology
                found.streams, found.gathered = {}, None
            case Streamed(_, start, _, source):
                found.streams[start, source] = record
            case Gathered():
                found.gathered = record
            case _:
                assert False, f"unexpected record {type(record).__name__}"  # noqa: B011
    return found


def canonical(records: Iterable[Record]) -> list[Record]:
    """Return the shortest equivalent list, for a checkpoint.

    Complexity: O(records).
    """
    found = recover(records)
    settled = [] if found.topology is None else [Adopted(found.topology, is_settled=True)]
    joint = [] if found.next_topology is None else [Adopted(found.next_topology, is_settled=False)]
    born = [] if found.born is None else [found.born]
    gathered = [] if found.gathered is None else [found.gathered]
    cells = [Stored(key, cell) for key, cell in found.cells.items()]
    heads = [*born, *settled, *joint, *found.streams.values(), *gathered]
    return [*heads, *cells, *found.hints.values(), *found.sequences.values()]
