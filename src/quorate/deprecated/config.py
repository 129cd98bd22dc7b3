"""Keys and values of configuration files that release 0.1.0 accepted."""

import functools
import logging
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from quorate.node import store
from quorate.node.server import Config, Limits

log = logging.getLogger("quorate.config")

_ONCE_UNBOUNDED: Final = {
    "limits": "client_count_max pending_count_max inflight_batch_max gather_turn_max cache_bytes_max",
    "timing": "election_timeout_ms heartbeat_interval_ms request_timeout_ms",
    "storage": "checkpoint_log_bytes checkpoint_entry_count trailing_entry_count segment_bytes_max reserve_bytes "
    "inline_sync_bytes_max free_bytes_min",
}
"""Table → its keys that accepted every positive number."""


def modernized(config: Config, ranges: Mapping[str, tuple[int, int]], name: str) -> Config:
    """Return a configuration whose old keys and values have their effect in today's terms. Log a line for each.

    Args:
        config: as the file contains it.
        ranges: the smallest and largest value of keys; others are from 1 to 2^40.
        name: the file.
    """
    for title, keys in _ONCE_UNBOUNDED.items():
        for key in keys.split():
            table = getattr(config, title)
            value, (least, most) = getattr(table, key), ranges.get(key, (1, 1 << 40))
            if value > 0 and value != (nearest := min(max(value, least), most)):
                _log_once(f"{name}: {title}.{key} should be from {least} to {most}, got {value}; {nearest} is used")
                config = replace(config, **{title: replace(table, **{key: nearest})})
    return replace(config, limits=_with_old_keys(config.limits, name))


def _with_old_keys(limits: Limits, name: str) -> Limits:
    unset, value_bytes_max = Limits(), store.Limits().value_bytes_max
    if limits.value_bytes_max != unset.value_bytes_max:
        effect = (
            "this node's Redis port refuses longer values"
            if limits.value_bytes_max < value_bytes_max
            else "it has no effect"
        )
        _log_once(
            f"{name}: limits.value_bytes_max is deprecated, and {effect}. "
            f"All replicas store values of up to {value_bytes_max} bytes; remove the key"
        )
        # The value stays, because a log of release 0.1.0 means what it meant under this limit.
        limits = replace(limits, value_bytes_max=min(limits.value_bytes_max, unset.value_bytes_max - 1))
    if limits.client_output_bytes_max != unset.client_output_bytes_max:
        _log_once(f"{name}: limits.client_output_bytes_max is deprecated; use limits.client_bytes_max")
        output_bytes = min(limits.client_output_bytes_max, unset.client_output_bytes_max)
        limits = replace(limits, client_output_bytes_max=output_bytes)
        if (limits.client_bytes_max, limits.all_clients_bytes_max) == (
            unset.client_bytes_max,
            unset.all_clients_bytes_max,
        ):
            limits = replace(
                limits,
                client_bytes_max=max(limits.client_bytes_max, output_bytes),
                all_clients_bytes_max=max(limits.all_clients_bytes_max, output_bytes),
            )
    return limits


@functools.lru_cache(maxsize=256)
def _log_once(line: str) -> None:
    """Log a warning. Commands read a file several times, so a repetition is dropped."""
    log.warning("%s", line)
