"""Parameters of CONFIG GET and CONFIG SET. Few have an effect; many are accepted only because clients set them."""

import re
from typing import Final, Protocol

from quorate.kernel import SECOND, Duration
from quorate.node.doors.resp.config import RespConfig
from quorate.node.doors.resp.notifications import LETTERS, Notifications
from quorate.node.replication import Timings
from quorate.node.store import Command, Limits, ReplyError, maxmemory

_EVENTS: Final = "notify-keyspace-events"
# Stored without any effect: they configure encodings and features that this store does not have.
_WITHOUT_EFFECT: Final = {
    "activedefrag": "no",
    "activerehashing": "yes",
    "active-expire-effort": "1",
    "client-query-buffer-limit": "1073741824",
    "close-on-replica-write": "yes",
    "dynamic-hz": "yes",
    "hash-max-listpack-entries": "128",
    "hash-max-listpack-value": "64",
    "hash-max-ziplist-entries": "128",
    "hash-max-ziplist-value": "64",
    "hll-sparse-max-bytes": "3000",
    "hz": "10",
    "latency-tracking": "no",
    "lazyfree-lazy-eviction": "no",
    "lazyfree-lazy-expire": "no",
    "lazyfree-lazy-server-del": "no",
    "lazyfree-lazy-user-del": "no",
    "lazyfree-lazy-user-flush": "no",
    "lfu-decay-time": "1",
    "lfu-log-factor": "10",
    "list-compress-depth": "0",
    "list-max-listpack-size": "-2",
    "list-max-ziplist-size": "-2",
    "lua-time-limit": "5000",
    "maxmemory-samples": "5",
    "proto-max-bulk-len": "",
    "sanitize-dump-payload": "no",
    "set-max-intset-entries": "512",
    "set-max-listpack-entries": "128",
    "set-max-listpack-value": "64",
    "stream-node-max-bytes": "4096",
    "stream-node-max-entries": "100",
    "tcp-keepalive": "300",
    "tracking-table-max-keys": "1000000",
    "zset-max-listpack-entries": "128",
    "zset-max-listpack-value": "64",
    "zset-max-ziplist-entries": "128",
    "zset-max-ziplist-value": "64",
}
# Fixed values. Setting one to its current value is allowed, anything else is refused.
_FIXED: Final = {
    "appendfsync": "always",
    "appendonly": "yes",
    "cluster-enabled": "no",
    "replica-read-only": "yes",
    "save": "",
}
# The attribute of `Timings` that each one sets, and its lowest and highest value.
_TIMINGS: Final = {
    "latency-monitor-threshold": ("spike_ms", 0, 10**9),
    "slowlog-log-slower-than": ("slow_us", -1, 10**12),
    "slowlog-max-len": ("slow_count_max", 0, 10_000),
}


class MemoryLimits(Protocol):
    """What a node knows about `maxmemory`."""

    @property
    def settings(self) -> dict[str, str]:
        """The replicated settings that differ from the defaults."""

    def refusal(self, db: int) -> str | None:
        """Return why a database cannot have a limit."""

    def lacks_memory(self, command: Command) -> bool:
        """Return whether a valid command would be refused with OOM now."""


class Settings:
    """The parameters of one node. Except for those of `maxmemory`, they are not replicated and are lost on restart."""

    def __init__(self, config: RespConfig, notifications: Notifications, timings: Timings) -> None:
        self.config = config
        self._timings = timings
        self._notifications = notifications
        self.database_count = Limits().database_count
        # How long a connection without subscriptions may be idle; 0: forever. Set by CONFIG SET timeout.
        self.idle_timeout = config.idle_timeout
        # None if the backend is not a node.
        self.limits: MemoryLimits | None = None
        # The number of evicted keys at the last CONFIG RESETSTAT.
        self.reset_evicted_count = 0
        self._values = {**_WITHOUT_EFFECT, _EVENTS: ""}
        self._values["proto-max-bulk-len"] = str(config.bulk_bytes_max)

    @property
    def _fixed(self) -> dict[str, str]:
        return _FIXED | {"databases": str(self.database_count), "maxclients": str(self.config.connection_count_max)}

    @property
    def eviction(self) -> dict[str, str]:
        """The settings of `maxmemory`."""
        return maxmemory.EVICTION_DEFAULTS | (self.limits.settings if self.limits is not None else {})

    def get(self) -> dict[str, str]:
        """Return all parameters with their values, sorted by name."""
        values = {**self._values, **self._fixed, **self.eviction, "timeout": str(self.idle_timeout // SECOND)}
        values |= {name: str(getattr(self._timings, field)) for name, (field, *_) in _TIMINGS.items()}
        return dict(sorted(values.items()))

    def replicated(self, changes: dict[str, str], selected_db: int) -> dict[str, str] | ReplyError:
        """Return the changes that must go through the log, or why one of them is invalid."""
        found = {}
        for name in filter(maxmemory.is_eviction_setting, changes):
            try:
                value = found[name] = maxmemory.checked_setting(name, changes[name], self.database_count)
            except ValueError as cause:
                return _failed(name, str(cause))
            if value and value not in maxmemory.EVICTION_DEFAULTS.values():
                db = maxmemory.setting_database(name)
                if self.limits is None:
                    return _failed(name, "this store is not a member of a cluster")
                if refusal := self.limits.refusal(selected_db if db is None else db):
                    return _failed(name, refusal)
        return found

    def refusal(self, changes: dict[str, str]) -> ReplyError | None:
        """Return why a change of a parameter of this node is invalid."""
        for name, value in changes.items():
            if name == "timeout":
                if not value.isdigit() or len(value) > 9:
                    return _failed(name, "argument couldn't be parsed into an integer")
            elif name == _EVENTS:
                if value.strip(LETTERS):
                    return _failed(name, f"Invalid event class character. Use '{LETTERS}'.")
            elif name in _TIMINGS:
                _field, low, high = _TIMINGS[name]
                if not re.fullmatch(r"-?[0-9]{1,18}", value) or not low <= int(value) <= high:
                    return _failed(name, f"argument must be between {low} and {high} inclusive")
            elif name in self._fixed:
                if value != self._fixed[name]:
                    return _failed(name, "can't set immutable config")
            elif name not in self._values and not maxmemory.is_eviction_setting(name):
                return ReplyError("ERR", f"Unknown option or number of arguments for CONFIG SET - '{name}'")
        return None

    def set(self, changes: dict[str, str]) -> ReplyError | None:
        """Change the given parameters of this node and return None, or change nothing and return the error."""
        if refusal := self.refusal(changes):
            return refusal
        for name, value in changes.items():
            if name == "timeout":
                self.idle_timeout = Duration(int(value) * SECOND)
            elif name == _EVENTS:
                self._values[name] = self._notifications.configure(value)
            elif name in _TIMINGS:
                setattr(self._timings, _TIMINGS[name][0], int(value))
            elif name in self._values:
                self._values[name] = value
        return None


def _failed(name: str, reason: str) -> ReplyError:
    return ReplyError("ERR", f"CONFIG SET failed (possibly related to argument '{name}') - {reason}")
