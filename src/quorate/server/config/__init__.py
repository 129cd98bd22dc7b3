"""The configuration of a node: the TOML schema, keyspaces, and whether what they declare can be satisfied."""

from quorate.env import parse_address
from quorate.server.config.backups import Backups
from quorate.server.config.feasibility import STICKY, covers_services, keyspace_problems, level_word
from quorate.server.config.keyspaces import (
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
from quorate.server.config.loader import check, check_keyspaces, load, parse, to_keyspaces, users_in
from quorate.server.config.positions import naming_lines, parse_toml
from quorate.server.config.reload import RELOADABLE, changed_keys, with_reloadable
from quorate.server.config.schema import Config, Limits, Listen, Storage, Timing
from quorate.server.config.signing import AUDIT_GROUP, Signing
