"""The status of the keyspaces of a node, for QUORATE.KEYSPACES, `quorate status`, /status and /metrics."""

from collections.abc import Mapping

from quorate.server.config import Config, Keyspace, level_word, replica_counts
from quorate.server.part import KeyspacePart
from quorate.store import KeyspaceInfo


def design_of(keyspace: Keyspace, config: Config) -> str:
    """Return replica counts and consistency levels as text: `leaderless N=3 R=QUORUM W=1 sloppy`."""
    if keyspace.kind == "ranges":
        return f"raft in ranges, N={keyspace.replication.replicas or min(3, len(config.peers))}"
    if keyspace.is_multi_leader:
        return "multi-leader, asynchronous"
    if not keyspace.is_leaderless:
        return f"{config.design} on {len(config.peers)} nodes"
    counts = replica_counts(keyspace, config.node_ids, config.sites)
    copies = "+".join(f"{count}({name})" if name else str(count) for name, count in counts.items())
    write = level_word(keyspace.replication.write) if keyspace.acknowledge else "NONE"
    sloppy = " sloppy" if keyspace.replication.sloppy else ""
    return f"leaderless N={copies} R={level_word(keyspace.replication.read)} W={write}{sloppy}"


def keyspace_infos(config: Config, parts: Mapping[str, KeyspacePart]) -> list[KeyspaceInfo]:
    """Return the status of all declared keyspaces, sorted by name."""
    return [
        KeyspaceInfo(
            name=name,
            by=keyspace.kind,
            database=(keyspace.database or 0) if keyspace.is_selectable else None,
            prefix=keyspace.prefix,
            design=design_of(keyspace, config),
            conflicts=keyspace.rule if keyspace.is_leaderless else "",
            consistency=keyspace.consistency or ("eventual" if keyspace.is_leaderless else "linearizable"),
            read_repair=keyspace.replication.read_repair if keyspace.is_leaderless else "",
            counters=parts[name].counters() | parts[name].request_counters() if name in parts else {},
            placement=parts[name].placement() if name in parts else [],
        )
        for name, keyspace in sorted(config.keyspaces.items())
    ]
