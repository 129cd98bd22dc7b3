"""The configuration of a node: the TOML schema, keyspaces, and whether what they declare can be satisfied."""

from quorate.base.env import parse_address
from quorate.node.server.config.backups import Backups
from quorate.node.server.config.feasibility import STICKY, covers_services, keyspace_problems, level_word
from quorate.node.server.config.keyspaces import (
    DATABASE_COUNT,
    Index,
    Keyspace,
    Placement,
    Replication,
    Site,
    group_of,
    is_in_ranges,
    is_leaderless,
    replica_counts,
)
from quorate.node.server.config.loader import (
    check,
    check_keyspaces,
    load,
    parse,
    require_protection,
    to_keyspaces,
    users_in,
)
from quorate.node.server.config.positions import naming_lines, parse_toml
from quorate.node.server.config.reload import RELOADABLE, changed_keys, with_reloadable
from quorate.node.server.config.schema import Config, Limits, Listen, Storage, Timing
from quorate.node.server.config.signing import AUDIT_GROUP, Signing
