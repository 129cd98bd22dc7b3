"""A complete member of a cluster: configuration, node, Redis and HTTP ports. Runs on a real or simulated `Env`."""

from quorate.server.config import (
    AUDIT_GROUP,
    RELOADABLE,
    Config,
    Index,
    Keyspace,
    Limits,
    Listen,
    Placement,
    Replication,
    Signing,
    Site,
    Storage,
    Timing,
    changed_keys,
    check,
    check_keyspaces,
    group_of,
    is_in_ranges,
    is_leaderless,
    keyspace_problems,
    load,
    parse,
    parse_address,
    to_keyspaces,
    with_reloadable,
)
from quorate.server.event_log import EventLog
from quorate.server.journals import Logged, replayable, written_by
from quorate.server.leaderless.backup_shares import (
    Joined,
    Share,
    check_cells,
    copies_of_all,
    found_keyspace,
    join_known,
    join_shares,
    load_share,
    share_chunks,
)
from quorate.server.leaderless.layout import decoded, meta_at_rest, records_at_rest
from quorate.server.leaderless.machine_config import load_merges, machine_config
from quorate.server.leaderless.topologies import first_topology
from quorate.server.node import Node
from quorate.server.raft_part import Replica
from quorate.server.raft_recovery import SYSTEM_DB, founding_mark, initial_records, mark_of, open_state
from quorate.server.ranges.exchange import Move
from quorate.server.ranges.part import RangesPart
from quorate.server.routing import RoutingRecord, routes_of, write_record
from quorate.server.salvage import apply_tail, read_tail
from quorate.server.server import Server
from quorate.server.status import design_of

__all__ = [
    "AUDIT_GROUP",
    "RELOADABLE",
    "SYSTEM_DB",
    "Config",
    "EventLog",
    "Index",
    "Joined",
    "Keyspace",
    "Limits",
    "Listen",
    "Logged",
    "Move",
    "Node",
    "Placement",
    "RangesPart",
    "Replica",
    "Replication",
    "RoutingRecord",
    "Server",
    "Share",
    "Signing",
    "Site",
    "Storage",
    "Timing",
    "apply_tail",
    "changed_keys",
    "check",
    "check_cells",
    "check_keyspaces",
    "copies_of_all",
    "decoded",
    "design_of",
    "first_topology",
    "found_keyspace",
    "founding_mark",
    "group_of",
    "initial_records",
    "is_in_ranges",
    "is_leaderless",
    "join_known",
    "join_shares",
    "keyspace_problems",
    "load",
    "load_merges",
    "load_share",
    "machine_config",
    "mark_of",
    "meta_at_rest",
    "open_state",
    "parse",
    "parse_address",
    "read_tail",
    "records_at_rest",
    "replayable",
    "routes_of",
    "share_chunks",
    "to_keyspaces",
    "with_reloadable",
    "write_record",
    "written_by",
]
