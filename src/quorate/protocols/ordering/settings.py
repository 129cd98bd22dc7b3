"""What a host tells an ordered protocol, and what the protocol promises in return."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

from quorate.kernel import MILLISECOND, Duration, NodeId
from quorate.protocols.ordering.entries import Configuration

if TYPE_CHECKING:
    from quorate.base.crypto import Keys

Options = Mapping[str, int | str]
"""A protocol's own settings, such as `write = 2`; the same on all nodes."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one node that every host provides."""

    node: NodeId
    # The initial members.
    configuration: Configuration
    # A value for each key of the machine's `OPTIONS`; filled in by `Design.make`.
    options: Options = {}
    # A node is suspected after this time without a message. Larger: fewer false suspicions, longer outages.
    election_timeout: Duration = Duration(500 * MILLISECOND)
    # Interval of heartbeats and of repeated messages.
    heartbeat_interval: Duration = Duration(100 * MILLISECOND)
    # Entries kept in memory before a checkpoint, so that a peer needs no snapshot after a short absence.
    trailing_entry_count: int = 5_000
    # … and their payload bytes.
    trailing_bytes_max: int = 64 << 20
    # Payload bytes in one message; a larger entry is sent alone.
    message_bytes_max: int = 1 << 20
    # Entries that are proposed and not committed; further proposals are refused.
    inflight_count_max: int = 256
    # For protocols that sign. None: cheap keys that are only good for simulations.
    keys: "Keys | None" = None


class Promises(msgspec.Struct, frozen=True, kw_only=True):
    """What a protocol claims for a number of nodes. Campaigns and comparisons test these claims."""

    # It makes progress with any this many nodes down, and is safe with this many Byzantine nodes.
    crash_count: int
    byzantine_count: int = 0
    # Nodes that have a write on disk when it is acknowledged.
    copy_count: int
    # One-way delays and messages for one request at the leader (without a leader: at any node).
    write_delay_count: int
    write_message_count: int
    read_delay_count: int
    read_message_count: int
    # Writes to disk, one after another, for which a write waits.
    sync_count: int = 1
    # Whether requests at other nodes take one more round trip, to the leader.
    is_forwarding: bool = True
    # Whether writes wait for all replicas of a view. `crash_count` then holds while all replicas are in sync.
    has_views: bool = False
    # This many of the nodes, the last ones, hold no data and serve no clients.
    witness_count: int = 0
    # Whether a failover may lose acknowledged writes, and whether reads may miss them without any fault.
    may_lose_writes: bool = False
    has_stale_reads: bool = False
