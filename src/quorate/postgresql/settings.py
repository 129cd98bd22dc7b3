"""The settings of a supervised server: those that the guarantees need, and the defaults that a user may replace."""

import math
import mmap
import re
from collections.abc import Mapping
from functools import partial
from typing import Final

from quorate.base.env import parse_address
from quorate.base.system.operating_system import IS_MACOS
from quorate.postgresql.channel import OPERATOR_SESSION_COUNT, Setup
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE
from quorate.postgresql.statement_library import TRACKING

UNUSED_SETTINGS_FILE: Final = "# Not used. Run `quorate postgresql settings` instead.\n"
"""The content of postgresql.conf inside a copy."""
PHYSICAL_ROLE: Final = "quorate_physical_replication"
"""Its members may copy all files and the WAL. An operator creates it."""
NO_STANDBY: Final = "none_yet"
"""A list of standbys that no standby matches. An empty list would acknowledge every commit."""

# For the supervisor, the port, the members' meters, `pg_rewind`, and an operator who connects to the server itself.
_OWN_SESSION_COUNT: Final = 12
_MEGABYTE: Final = 1 << 20
_UNIT_BYTES: Final = {"B": 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40}
_SHARED_LENGTH_MAX: Final = 8_000

_FIXED: Final = {
    "fsync": "on",
    "full_page_writes": "on",
    "synchronous_commit": "on",
    # A primary that restarted by itself would show commits that no standby has.
    "restart_after_crash": "off",
    "hot_standby": "on",
    # Each of four standbys streams or clones, and watches the primary. The port gives ten to its clients.
    "max_wal_senders": "32",
    "max_replication_slots": "32",
    "wal_retrieve_retry_interval": "50ms",
    # With 0, a standby would not acknowledge the WAL that it has flushed.
    "wal_receiver_status_interval": "10s",
    "unix_socket_directories": "",
    "password_encryption": "scram-sha-256",
    # The supervisor tells two states of a starting server apart by their messages.
    "lc_messages": "C",
    # It finds processes by their titles, and limits the one log itself.
    "update_process_title": "on",
    "log_rotation_age": "0",
    "log_rotation_size": "0",
}
READER_DELAYS: Final = {"max_standby_streaming_delay": "1s", "max_standby_archive_delay": "1s"}
"""Fixed on a node with a read port. While replay waits for one reader, all others wait, and so would a promotion."""
_RESERVED: Final = re.compile(
    r"synchronous_standby_names|primary_conninfo|primary_slot_name|promote_trigger_file|restore_command|recovery_target.*"
    r"|recovery_min_apply_delay|archive_.*|listen_addresses|port|ssl|ssl_cert_file|ssl_key_file|cluster_name"
    r"|data_directory|.*_file|include.*|max_connections|superuser_reserved_connections|allow_alter_system"
    r"|default_transaction_read_only|data_sync_retry|zero_damaged_pages|ignore_checksum_failure|ignore_invalid_pages"
)
_WITHOUT_EFFECT: Final = {
    re.compile(
        r"log_(directory|filename|file_mode|truncate_on_rotation)"
    ): "a server has one log; see `quorate postgresql logs`",
    re.compile(
        r"ssl_(?!ciphers$|m(in|ax)_protocol_version$).*"
    ): "clients negotiate TLS with the port, which does not follow it",
    re.compile(r"unix_socket_.*|bonjour.*|krb_.*|gss_.*|oauth_.*|log_hostname|reserved_connections"): (
        "it would have no effect, because the port takes all clients"
    ),
}
# The other values would blind the supervisor or the port, or have no effect there.
_ALLOWED_VALUES: Final = {
    "log_destination": ("stderr", "stderr,syslog", "syslog,stderr"),
    "log_min_messages": ("debug", *(f"debug{level}" for level in "12345"), "info", "notice", "warning", "error", "log"),
    "client_min_messages": ("debug", *(f"debug{level}" for level in "12345"), "log", "info", "notice", "warning"),
    "ssl_min_protocol_version": ("TLSv1.2", "TLSv1.3"),
    "ssl_max_protocol_version": ("", "TLSv1.2", "TLSv1.3"),
}
OF_THE_PRIMARY: Final = {
    "max_connections setting": ("max_connections", 100),
    "max_worker_processes setting": ("max_worker_processes", 8),
    "max_wal_senders setting": ("max_wal_senders", 10),
    "max_prepared_xacts setting": ("max_prepared_transactions", 0),
    "max_locks_per_xact setting": ("max_locks_per_transaction", 64),
}
"""A standby needs at least the primary's values of these: their line in `pg_controldata` → name and default."""


def is_setting_name(name: str) -> bool:
    """Return whether a text has the form of a setting's name, in lower case."""
    return re.fullmatch(r"[a-z_][a-z0-9_]{0,62}(\.[a-z_][a-z0-9_]{0,62})?", name) is not None


def why_refused(name: str, value: str) -> str:
    """Return why a user cannot give a setting; empty if the user can."""
    if not is_setting_name(name):
        return "this is not the name of a setting in lower case"
    if name == "max_connections":
        return "set postgresql.session_count_max, or run `quorate postgresql settings max_connections=N`"
    if name in _FIXED or ("." not in name and _RESERVED.fullmatch(name)):
        return "Quorate sets this itself, because its guarantees depend on it"
    for pattern, reason in _WITHOUT_EFFECT.items():
        if "." not in name and pattern.fullmatch(name):
            return reason
    if (allowed := _ALLOWED_VALUES.get(name)) and value.replace(" ", "").lower() not in map(str.lower, allowed):
        return f"must be one of {', '.join(map(repr, allowed))}, got {value!r}"
    if name == "wal_level" and value not in ("replica", "logical"):
        return f"must be replica or logical, got {value!r}"
    if name == TRACKING and value not in ("on", "off"):
        return f"must be on or off, got {value!r}"
    if name == "max_slot_wal_keep_size" and value.startswith("-"):
        return "without a limit, a stopped standby would fill the disk"
    if any(name == limit for limit, _default in OF_THE_PRIMARY.values()) and not value.isdecimal():
        return f"must be a whole number, got {value!r}"
    return "a value must be one line" if re.search(r"[\r\n\0]", value) else ""


def why_not_shared(settings: Mapping[str, str]) -> str:
    """Return why some settings cannot be those of all nodes; empty if they can.

    Among them, `max_connections` is the number of the applications' sessions.
    """
    if sum(len(name) + len(value) for name, value in settings.items()) > _SHARED_LENGTH_MAX:
        return f"the settings may have at most {_SHARED_LENGTH_MAX:,} characters together"
    for name, value in settings.items():
        if name == "max_connections":
            if not re.fullmatch(r"[1-9][0-9]{0,3}|10000", value):
                return f"max_connections: must be from 1 to 10000, got {value!r}"
        elif reason := why_refused(name, value):
            return f"{name}: {reason}"
    return ""


def session_count_max(setup: Setup) -> int:
    """Return the number of sessions that applications may have."""
    return int(setup.cluster_settings.get("max_connections", setup.session_count_max))


def _may_generate_code() -> bool:
    """Return whether written memory can become executable. `MemoryDenyWriteExecute` of systemd forbids it."""
    try:
        mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE, mmap.PROT_WRITE | mmap.PROT_EXEC).close()
    except PermissionError:
        return False
    return True


def changeable_settings(setup: Setup, *, disk_bytes: int) -> dict[str, str]:
    """Return the defaults for this machine, replaced by the settings of the cluster and then by those of the node."""

    def share_of(size_bytes: int, divisor: int, least_mb: int, most_mb: int) -> str:
        return f"{min(max(size_bytes // divisor // _MEGABYTE, least_mb), most_mb)}MB"

    share_of_disk, share_of_memory = partial(share_of, disk_bytes), partial(share_of, setup.memory_bytes)
    defaults = {
        # Half of the memory is for these buffers and the sessions. The node and the cache of files have the rest.
        "shared_buffers": share_of_memory(4, 32, 65_536),
        "work_mem": share_of_memory(4 * session_count_max(setup), 4, 256),
        "maintenance_work_mem": share_of_memory(20, 32, 2_048),
        "effective_cache_size": share_of_memory(2, 64, 1 << 20),
        "timezone": "UTC",
        "log_timezone": "UTC",
        "default_text_search_config": "pg_catalog.english",
        # Each checkpoint has all pages written into the WAL again, so their time should begin them, and not their size.
        "max_wal_size": share_of_disk(20, 32, 16_384),
        "min_wal_size": share_of_disk(100, 32, 80),
        # For standbys that are behind at a failover, because only the primary has their slots.
        "wal_keep_size": share_of_disk(50, 32, 256),
        "max_slot_wal_keep_size": share_of_disk(10, 64, 65_536),
        # A standby that returns from a partition needs its slot, which a dead connection holds until then.
        "wal_sender_timeout": "10s",
        "wal_receiver_timeout": "10s",
        # A statement ends when the port has closed its session. A commit keeps waiting for the standbys.
        "client_connection_check_interval": "1s",
        # All of `max_worker_processes` but their launcher. With 4, a fourth subscription would never copy its tables.
        "max_logical_replication_workers": "7",
        # An ORM lists all columns first. With 1 kB, the statement of a session would often end before its table.
        "track_activity_query_size": "16kB",
    }
    if not IS_MACOS:
        # After a crash, the server would otherwise open and sync each of its files, which takes minutes for many.
        defaults["recovery_init_sync_method"] = "syncfs"
    if not _may_generate_code():
        # Otherwise the first expensive query would end its session.
        defaults["jit"] = "off"
    own = {"max_connections": str(session_count_max(setup))}
    if setup.read_listen:
        # Otherwise each vacuum could cancel a report. `supervisor/readers.py` limits the dead rows that this keeps.
        defaults["hot_standby_feedback"] = "on"
        own |= READER_DELAYS
    return defaults | given_settings(setup) | own


def given_settings(setup: Setup) -> dict[str, str]:
    """Return those of the user, except for any that an earlier release has stored and this one refuses."""
    given = setup.cluster_settings | setup.settings
    return {name: value for name, value in given.items() if not why_refused(name, value)}


def server_settings(setup: Setup, *, version: int, disk_bytes: int) -> dict[str, str]:
    """Return the settings that do not depend on the role or on the paths of the server."""
    address = parse_address(setup.server, "postgresql.server")
    reserved_count = OPERATOR_SESSION_COUNT + _OWN_SESSION_COUNT
    own = {
        "listen_addresses": address.host,
        "port": str(address.port),
        # Applications are refused while fewer than the reserve are free, no matter who has the others.
        "max_connections": str(session_count_max(setup) + 2 * reserved_count),
        "superuser_reserved_connections": str(reserved_count),
    }
    if version >= 17:
        own["allow_alter_system"] = "off"
    if setup.read_listen:
        # Also that of the feedback. Even without any reader, the primary keeps dead rows for this long.
        own["wal_receiver_status_interval"] = "1s"
    return changeable_settings(setup, disk_bytes=disk_bytes) | _FIXED | own


def held_wal_size(settings: Mapping[str, str]) -> str:
    """Return a `wal_keep_size` that keeps as much WAL as a slot may."""

    def size_bytes(value: str) -> float:
        found = re.fullmatch(r"(\d+(?:\.\d*)?)\s*([kMGT]?B)?", value.strip())
        # The server may refuse any other text, which must not be hidden.
        return float(found[1]) * _UNIT_BYTES[found[2] or "MB"] if found else math.inf

    return max(settings["wal_keep_size"], settings["max_slot_wal_keep_size"], key=size_bytes)


def settings_text(settings: Mapping[str, str]) -> str:
    """Return the content of postgresql.conf."""
    escaped = {name: value.replace("\\", "\\\\").replace("'", "''") for name, value in settings.items()}
    header = "# Written before each start. Use `quorate postgresql settings` instead.\n"
    return header + "".join(f"{name} = '{value}'\n" for name, value in escaped.items())


def login_rules(*, has_tls: bool) -> str:
    """Return the content of pg_hba.conf. Applications come through the port, and no rule trusts a login."""
    remote, places = "hostssl" if has_tls else "host", ("127.0.0.0/8", "::1/128", "samehost")
    rules = [
        *(f"host all all {place}" for place in places),
        f"{remote} all {OWN_ROLE},{OPERATOR_ROLE} all",
        f"{remote} replication {OWN_ROLE} all",
        *(f"host replication {OWN_ROLE},{OPERATOR_ROLE},+{PHYSICAL_ROLE} {place}" for place in places),
    ]
    return "".join(f"{rule} scram-sha-256\n" for rule in rules)
