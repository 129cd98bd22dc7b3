"""INFO: the status and metrics of this node."""

import os
import platform
import sys
from collections.abc import Callable
from typing import Final

from quorate.base.system.operating_system import peak_resident_bytes, resident_bytes
from quorate.kernel import SECOND
from quorate.node.doors.resp.commands.client import type_of
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import door_command
from quorate.node.doors.resp.version import REDIS_VERSION
from quorate.node.doors.resp.wire import DoorReply, Verbatim
from quorate.node.store import maxmemory

_GROUPS: Final = ("default", "all", "everything")

Fields = dict[str, object]


def _server(connection: Connection) -> Fields:
    server = connection.server
    up_s = (server.clock.now() - server.started_ns) // SECOND
    return {
        "redis_version": REDIS_VERSION,
        "redis_mode": "standalone",
        "server_name": "quorate",
        "os": f"{platform.system()} {platform.machine()}",
        "arch_bits": 64 if sys.maxsize > 1 << 32 else 32,
        "python_version": platform.python_version(),
        "process_id": os.getpid(),
        "run_id": f"{server.backend.info().node:040x}",
        "tcp_port": server.address.port if server.address is not None else 0,
        "uptime_in_seconds": up_s,
        "uptime_in_days": up_s // 86_400,
    }


def _clients(connection: Connection) -> Fields:
    server = connection.server
    return {
        "connected_clients": len(server.connections),
        "maxclients": server.config.connection_count_max,
        "blocked_clients": server.blocking.count,
        "pubsub_clients": sum(type_of(other) == b"pubsub" for other in server.connections.values()),
        "slow_clients": len(server.blocked),
        "backlog_commands": sum(other.backlog_count for other in server.connections.values()),
    }


def _human(size_bytes: int) -> str:
    """Return a size as Redis prints it: `1.93M`."""
    for unit, power in (("G", 30), ("M", 20), ("K", 10)):
        if size_bytes >= 1 << power:
            return f"{size_bytes / (1 << power):.2f}{unit}"
    return f"{size_bytes}B"


def _memory(connection: Connection) -> Fields:
    """Return the memory of the process. In a database with a limit, `used_memory` is the size that it limits."""
    server, db = connection.server, connection.db
    limit_bytes = int(maxmemory.setting_of(server.settings.eviction, "maxmemory", db))
    counted_bytes = server.backend.info().counters.get(f"used_db{db}") if limit_bytes else None
    used_bytes = resident_bytes()
    sizes = {
        "used_memory": counted_bytes or used_bytes,
        "used_memory_rss": used_bytes,
        "used_memory_peak": max(peak_resident_bytes(), used_bytes),
        "total_system_memory": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        "maxmemory": limit_bytes,
    }
    fields: Fields = {
        "mem_clients_normal": server.memory.used_bytes,
        "mem_not_counted_for_evict": 0,
        "maxmemory_clients": server.config.all_clients_bytes_max,
    }
    for name, size_bytes in sizes.items():
        fields |= {name: size_bytes, f"{name}_human": _human(size_bytes)}
    policy = maxmemory.setting_of(server.settings.eviction, "maxmemory-policy", db)
    return {**fields, "maxmemory_policy": policy, "mem_fragmentation_ratio": "1.00"}


def _persistence(_connection: Connection) -> Fields:
    # Every write is in the log of a majority before it is acknowledged; no background save exists.
    return {"loading": 0, "aof_enabled": 1, "rdb_bgsave_in_progress": 0, "aof_rewrite_in_progress": 0}


def _stats(connection: Connection) -> Fields:
    server = connection.server
    evicted_count = server.backend.info().counters.get("evicted_keys", 0)
    return {
        "total_connections_received": server.accepted_count,
        "total_commands_processed": server.command_count,
        "total_net_input_bytes": server.received_bytes,
        "total_net_output_bytes": server.sent_bytes,
        "rejected_connections": server.refused_count,
        "total_error_replies": server.error_count,
        "client_output_buffer_limit_disconnections": server.overrun_count + server.memory.client_limit_count,
        "evicted_keys": evicted_count - server.settings.reset_evicted_count,
        "evicted_clients": server.memory.node_limit_count,
        "pubsub_channels": len(server.pubsub.channels),
        "pubsub_patterns": len(server.pubsub.patterns),
        "pubsubshard_channels": len(server.pubsub.shard_channels),
        "pubsub_delivered": server.pubsub.delivered_count,
    }


def _replication(connection: Connection) -> Fields:
    info = connection.server.backend.info()
    if info.role == "leader":
        fields: Fields = {"role": "master", "connected_slaves": sum(peer.reachable for peer in info.peers)}
        for number, peer in enumerate(info.peers):
            host, _, port = peer.address.rpartition(":")
            state = "online" if peer.reachable else "offline"
            lag = max(0, info.commit_index - peer.match_index)
            fields[f"slave{number}"] = f"ip={host},port={port},state={state},offset={peer.match_index},lag={lag}"
    else:
        host, _, port = (info.leader_address or "").rpartition(":")
        status = "up" if info.leader is not None else "down"
        fields = {"role": "slave", "master_host": host, "master_port": port or 0, "master_link_status": status}
    return {**fields, "master_repl_offset": info.commit_index}


@door_command("ROLE", 1, "Returns whether this node is the leader, and its peers or its leader.", "fast loading stale")
def _role(connection: Connection, _args: list[bytes]) -> DoorReply:
    info = connection.server.backend.info()
    if info.role == "leader":
        followers: list[DoorReply] = []
        for peer in info.peers:
            host, _, port = peer.address.rpartition(":")
            followers.append([host.encode(), port.encode(), b"%d" % peer.match_index])
        return [b"master", info.commit_index, followers]
    host, _, port = (info.leader_address or "").rpartition(":")
    state = b"connected" if info.leader is not None else b"connect"
    return [b"slave", host.encode(), int(port or 0), state, info.commit_index]


def _cpu(_connection: Connection) -> Fields:
    times = os.times()
    return {"used_cpu_sys": f"{times.system:.6f}", "used_cpu_user": f"{times.user:.6f}"}


def _keyspace(connection: Connection) -> Fields:
    counters = connection.server.backend.info().counters
    fields: Fields = {}
    for db in range(connection.server.settings.database_count):
        count = counters.get(f"keys_db{db}", 0)
        if count:
            fields[f"db{db}"] = f"keys={count},expires={counters.get(f'expires_db{db}', 0)},avg_ttl=0"
    for keyspace in connection.server.backend.info().keyspaces:
        if keyspace.is_leaderless and keyspace.database is not None and not keyspace.prefix:
            # Keys stored on this node.
            fields[f"db{keyspace.database}"] = f"keys={keyspace.counters.get('keys', 0)},expires=0,avg_ttl=0"
    return fields


def _quorate(connection: Connection) -> Fields:
    """Return the status of this node and its cluster by name."""
    info = connection.server.backend.info()
    fields: Fields = {
        "quorate_node_id": info.node,
        "quorate_role": info.role,
        "quorate_term": info.term,
        "quorate_leader_id": info.leader if info.leader is not None else "",
        "quorate_leader_address": info.leader_address or "",
        "quorate_design": info.design,
        "quorate_commit_index": info.commit_index,
        "quorate_applied_index": info.applied_index,
        "quorate_groups": info.counters.get("groups", 1),
    }
    if info.in_sync:
        fields["quorate_in_sync"] = " ".join(map(str, info.in_sync))
    for name, value in sorted(info.counters.items()):
        if name != "groups" and not name.startswith(("keys_db", "expires_db")):
            fields[f"quorate_{name}"] = value
    for keyspace in info.keyspaces:
        for name, value in sorted(keyspace.counters.items()):
            fields[f"quorate_keyspace_{keyspace.name}_{name}"] = value
    for peer in info.peers:
        fields[f"quorate_peer{peer.node}"] = (
            f"address={peer.address},reachable={int(peer.reachable)},match_index={peer.match_index}"
        )
    return fields


# In the order in which INFO returns them.
_SECTIONS: Final[dict[str, Callable[[Connection], Fields]]] = {
    "server": _server,
    "clients": _clients,
    "memory": _memory,
    "persistence": _persistence,
    "stats": _stats,
    "replication": _replication,
    "cpu": _cpu,
    "modules": lambda _connection: {},
    "errorstats": lambda connection: {"errorstat_all": f"count={connection.server.error_count}"},
    "cluster": lambda _connection: {"cluster_enabled": 0},
    "keyspace": _keyspace,
    "quorate": _quorate,
}


@door_command("INFO", -1, "Returns the status and metrics of this node: INFO [section ...].", "loading stale")
def _info(connection: Connection, args: list[bytes]) -> DoorReply:
    wanted = [word.decode("utf-8", "replace").lower() for word in args[1:]] or ["default"]
    takes_all = any(word in _GROUPS for word in wanted)
    lines: list[str] = []
    for section, fields in _SECTIONS.items():
        if takes_all or section in wanted:
            if lines:
                lines.append("")
            lines.append(f"# {section.capitalize()}")
            lines += [f"{name}:{value}" for name, value in fields(connection).items()]
    return Verbatim("".join(line + "\r\n" for line in lines).encode())
