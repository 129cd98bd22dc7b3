"""A complete member of a cluster: configuration, node, Redis and HTTP ports. Runs on a real or simulated `Env`."""

from quorate.node.server import command_relay
from quorate.node.server.backup_duty import BackupDuty
from quorate.node.server.config import (
    AUDIT_GROUP,
    RELOADABLE,
    Backups,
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
    naming_lines,
    parse,
    parse_address,
    parse_toml,
    require_protection,
    to_keyspaces,
    users_in,
    with_reloadable,
)
from quorate.node.server.event_log import EventLog
from quorate.node.server.founding import FOUNDING_FILE, write_founding
from quorate.node.server.healing import petition
from quorate.node.server.journals import Logged, parse_label, replayable, written_by
from quorate.node.server.leaderless.backup_shares import (
    Joined,
    Share,
    check_cells,
    copies_of_all,
    found_keyspace,
    join_known,
    join_shares,
    load_share,
    share_chunks,
    share_pieces,
)
from quorate.node.server.leaderless.layout import decoded, meta_at_rest, records_at_rest
from quorate.node.server.leaderless.machine_config import load_merges, machine_config
from quorate.node.server.leaderless.topologies import first_topology
from quorate.node.server.node import Node
from quorate.node.server.raft_part import Replica
from quorate.node.server.raft_recovery import SYSTEM_DB, founding_mark, mark_of, open_state
from quorate.node.server.ranges.exchange import Move
from quorate.node.server.ranges.part import RangesPart
from quorate.node.server.ranges.salvage import SavedRange, choose_ranges, saved_ranges, unresolved_writes
from quorate.node.server.routing import (
    EMBEDDED,
    Route,
    RoutingRecord,
    StoredKeys,
    parts_of,
    read_record,
    routes_of,
    write_record,
)
from quorate.node.server.salvage import apply_tail, read_tail
from quorate.node.server.server import Server
from quorate.node.server.status import design_of
