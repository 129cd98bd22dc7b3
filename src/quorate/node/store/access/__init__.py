"""Permissions: the rules of a user, the classes of commands, and what a call needs.

Replicas evaluate them for the calls of scripts. So a change to what an existing call needs requires a new format.
"""

from quorate.node.store.access.additions import Addition, additions
from quorate.node.store.access.classes import CLASS_NAMES, PORT_FLAGS, all_names, classes_of, name_of
from quorate.node.store.access.gauge import Gauge
from quorate.node.store.access.needs import LEVELS, WRAPPERS, Area, DeniedError, Guard, keyspace_of
from quorate.node.store.access.scopes import SCRIPTS, confined
from quorate.node.store.access.user import NO_PASSWORD, User
from quorate.node.store.state.eviction_ledger import counted_bytes
from quorate.node.store.state.eviction_settings import KEY_BYTES

__all__ = [
    "CLASS_NAMES",
    "KEY_BYTES",
    "LEVELS",
    "NO_PASSWORD",
    "PORT_FLAGS",
    "SCRIPTS",
    "WRAPPERS",
    "Addition",
    "Area",
    "DeniedError",
    "Gauge",
    "Guard",
    "User",
    "additions",
    "all_names",
    "classes_of",
    "confined",
    "counted_bytes",
    "keyspace_of",
    "name_of",
]
