"""Which keys of a configuration can change while the node runs."""

from typing import Final, TypeVar

import msgspec

S = TypeVar("S", bound=msgspec.Struct)

RELOADABLE: Final = (
    "access.http_login",
    "access.protect_calls",
    "access.users",
    "admin_password",
    "alerts.body",
    "alerts.heartbeat",
    "alerts.heartbeat_every",
    "alerts.webhook",
    "backups.environment",
    "backups.every",
    "backups.keep",
    "backups.key",
    "backups.log_every",
    "backups.repository",
    "backups.test_directory",
    "backups.test_every",
    "backups.wanted",
    "compress",
    "dns_name",
    "eviction.databases",
    "eviction.maxmemory",
    "eviction.maxmemory_cache",
    "eviction.maxmemory_policy",
    "http_password",
    "limits.all_clients_bytes_max",
    "limits.client_bytes_max",
    "limits.client_count_max",
    "limits.inflight_batch_max",
    "limits.pending_count_max",
    "limits.postgresql_session_count_max",
    "log.level",
    "log.slow_request_ms",
    "password",
    "quotas.buckets",
    "quotas.databases",
    "quotas.users",
    "sentinel_names",
    "storage.checkpoint_entry_count",
    "storage.checkpoint_log_bytes",
    "storage.memory_bytes_max",
    "storage.scrub_bytes_per_s",
    "storage.scrub_interval_s",
    "storage.state_bytes_max",
    "timing.replace_after_ms",
    "timing.request_timeout_ms",
    "timing.slow_sync_ms",
    "tls.authority",
    "tls.certificate",
    "tls.key",
    "tls.optional_on",
    "tracing.joined_per_second_max",
    "tracing.own_per_second_max",
    "tracing.sample",
    "trusted_network",
)


def changed_keys(old: S, new: S, prefix: str = "") -> list[str]:
    """Return the keys whose values differ, such as `limits.client_count_max`."""
    keys = []
    for name, value in msgspec.structs.asdict(new).items():
        if isinstance(value, msgspec.Struct):
            keys += changed_keys(getattr(old, name), value, f"{prefix}{name}.")
        elif value != getattr(old, name):
            keys.append(prefix + name)
    return keys


def with_reloadable(old: S, new: S, prefix: str = "") -> S:
    """Return the old configuration with the new values of the reloadable keys."""
    values = {}
    for name, value in msgspec.structs.asdict(new).items():
        if isinstance(value, msgspec.Struct):
            values[name] = with_reloadable(getattr(old, name), value, f"{prefix}{name}.")
        elif prefix + name in RELOADABLE:
            values[name] = value
    return msgspec.structs.replace(old, **values)
