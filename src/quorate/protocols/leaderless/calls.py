"""Calls from the host to a leaderless node's machine."""

from quorate.kernel import Call, Duration, NodeId
from quorate.protocols.leaderless.changes import AnyChange
from quorate.protocols.leaderless.topology import Topology


class Request(Call, frozen=True, gc=False, tag=True):
    """Read or change one key. Answered by exactly one `Answered` or `Failed` with the token, also after a timeout."""

    # Chosen by the host and returned in the answer; unique until the host restarts.
    token: int
    key: bytes
    # None: a read.
    change: AnyChange | None = None
    # A word of LEVELS, or a number of replicas as digits ("2"); empty: the default of the keyspace.
    level: str = ""
    # Writes: token of the client's last read of this key. Reads: ignored.
    context: bytes = b""
    # Reads: the answer must include everything that this token covers. If it does not, more replicas are asked; if
    # none has it, the read fails with STALE.
    at_least: bytes = b""
    # 0: the timeout in the configuration.
    timeout: Duration = Duration(0)


class Batch(Call, frozen=True, gc=False, tag=True):
    """All requests of one turn of the event loop."""

    requests: tuple[Request, ...]
    # This node's wall clock.
    wall_ns: int


class Tick(Call, frozen=True, gc=False, tag=True):
    """Report the wall clock, about once a second: hints and tombstones expire by it."""

    wall_ns: int
    # Whether it was compared with the clocks of the cluster. If so, stamps that are far ahead return to it.
    is_checked: bool = False
    # Whether it may be far ahead. If so, tombstones and hints stay.
    is_doubted: bool = False


class PeerUp(Call, frozen=True, gc=False, tag=True):
    """The failure detector reports a node as reachable again."""

    node: NodeId


class PeerDown(Call, frozen=True, gc=False, tag=True):
    """The failure detector reports a node as unreachable."""

    node: NodeId


class Reconcile(Call, frozen=True, gc=False, tag=True):
    """Exchange cells of these keys with a peer in both directions: anti-entropy found differences."""

    peer: NodeId
    keys: tuple[bytes, ...]


class Absorb(Call, frozen=True, gc=False, tag=True):
    """Merge cells of a backup into this node's copies; keys that it does not own are skipped."""

    # Keys and cells.
    cells: tuple[tuple[bytes, bytes], ...]


class Synchronized(Call, frozen=True, gc=False, tag=True):
    """All owners agreed on a range: tombstones that are older than the comparison may be purged (purge by repair)."""

    # Hashes from start to end, end excluded.
    start: int
    end: int
    # This node's wall clock when the comparison began.
    wall_ns: int


class Reconfigure(Call, frozen=True, gc=False, tag=True):
    """Move to a newer topology. While ranges are streamed, requests go to the old and the new owners."""

    topology: Topology
