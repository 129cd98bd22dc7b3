"""How declarations configure the machine of a leaderless keyspace: [keyspaces.NAME] and [merges]."""

import importlib
from collections.abc import Mapping
from types import MappingProxyType

from quorate.kernel import NodeId, milliseconds, seconds
from quorate.kernel.errors import ConfigError
from quorate.node.replication import LeaderlessNodeConfig
from quorate.node.server.config import Keyspace, level_word
from quorate.protocols.leaderless import MERGES, LeaderlessConfig, MergeFunction, Purge, ReadRepair, Topology


def machine_config(node: NodeId, keyspace: Keyspace, topology: Topology) -> LeaderlessNodeConfig:
    """Return the machine's configuration for a declared keyspace."""
    declared = keyspace.replication
    purge: Purge = {"grace": "grace", "repair": "repair"}.get(declared.purge, "never")  # type: ignore[assignment]
    repair: ReadRepair = declared.read_repair  # type: ignore[assignment]
    leaderless = LeaderlessConfig(
        node=node,
        topology=topology,
        read_level=level_word(declared.read),
        write_level=level_word(declared.write) if keyspace.acknowledge else "NONE",
        sloppy=declared.sloppy,
        read_repair=repair,
        digest_reads=declared.digest_reads,
        speculative_delay=milliseconds(declared.speculative_delay_ms),
        request_timeout=milliseconds(declared.request_timeout_ms),
        hint_delay=milliseconds(declared.hint_delay_ms),
        hint_window=seconds(declared.hint_window_s),
        hint_count_max=declared.hint_count_max,
        hint_rate=declared.hint_rate,
        purge=purge,
        tombstone_grace=seconds(declared.tombstone_grace_s),
        stream_rate=declared.stream_rate,
        pending_count_max=declared.pending_count_max,
        sibling_count_max=declared.sibling_count_max,
    )
    if keyspace.is_multi_leader:
        return LeaderlessNodeConfig(leaderless=leaderless, swim=None, is_multi_leader=True)
    if not declared.anti_entropy:
        return LeaderlessNodeConfig(leaderless=leaderless, swim=declared.detector)
    cycle = seconds(declared.anti_entropy_interval_s)
    return LeaderlessNodeConfig.standard(leaderless, swim=declared.detector, cycle=cycle)


def load_merges(declared: Mapping[str, str]) -> Mapping[str, MergeFunction]:
    """Return the built-in merge functions and the declared ones.

    Args:
        declared: name → module:function. The function gets an ascending tuple of bytes and returns bytes. It must be
            pure and the same on every node.

    Raises:
        ConfigError: a function cannot be imported or is not callable.
    """
    found: dict[str, MergeFunction] = dict(MERGES)
    for name, text in sorted(declared.items()):
        module, _, function = text.partition(":")
        try:
            taken = getattr(importlib.import_module(module), function)
        except (ImportError, AttributeError) as cause:
            raise ConfigError(f"merges.{name}: {text} cannot be imported: {cause}") from cause
        if not callable(taken):
            raise ConfigError(f"merges.{name}: {text} is not callable")
        found[name] = taken
    return MappingProxyType(found)
