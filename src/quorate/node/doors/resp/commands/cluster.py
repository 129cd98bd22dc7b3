"""CLUSTER: one shard with all slots, so that cluster-aware clients find the leader.

Every node accepts commands for every key and forwards them to the leader if necessary. Clients never get MOVED or ASK.
"""

from typing import Final, NamedTuple

from quorate.kernel import NodeId
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import Container, always, door_command
from quorate.node.doors.resp.wire import DoorReply, Verbatim
from quorate.node.store import OK, SLOT_COUNT, ReplyError, slot_of

_NO_LEADER: Final = ReplyError("CLUSTERDOWN", "no leader is known")

cluster = Container("CLUSTER", "Describes the cluster to cluster-aware clients.", "loading stale")


def _name(node: NodeId) -> bytes:
    return f"{node:040x}".encode()


class _Member(NamedTuple):
    """One node, as shown to clients."""

    name: bytes
    host: bytes
    port: int
    is_leader: bool
    is_me: bool
    is_reachable: bool


def _member(node: NodeId, address: str, *, is_leader: bool, is_me: bool, is_reachable: bool) -> _Member:
    host, _, port = address.rpartition(":")
    return _Member(_name(node), host.encode(), int(port) if port.isdigit() else 0, is_leader, is_me, is_reachable)


def _members(connection: Connection) -> list[_Member]:
    """Return all members, the leader first, then by id."""
    info = connection.server.backend.info()
    mine = connection.server.sentinel.own_address(connection)
    members = [_member(info.node, mine, is_leader=info.leader == info.node, is_me=True, is_reachable=True)]
    for peer in info.peers:
        is_leader = peer.node == info.leader
        address = (info.leader_address if is_leader else None) or peer.address
        if not address and not is_leader:
            continue  # an edge node, or a member without a Redis port
        members.append(_member(peer.node, address, is_leader=is_leader, is_me=False, is_reachable=peer.reachable))
    return sorted(members, key=lambda member: (not member.is_leader, member.name))


@cluster("INFO", 2, "Returns the state of the cluster.")
def _info(connection: Connection, _args: list[bytes]) -> DoorReply:
    info = connection.server.backend.info()
    fields = {
        "cluster_enabled": 1,
        "cluster_state": "ok" if info.leader is not None else "fail",
        "cluster_slots_assigned": SLOT_COUNT,
        "cluster_slots_ok": SLOT_COUNT if info.leader is not None else 0,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": 0,
        "cluster_known_nodes": len(info.peers) + 1,
        "cluster_size": 1,
        "cluster_current_epoch": info.term,
        "cluster_my_epoch": info.term,
    }
    return Verbatim("".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode())


@cluster("MYID", 2, "Returns the id of this node.")
def _myid(connection: Connection, _args: list[bytes]) -> DoorReply:
    return _name(connection.server.backend.info().node)


@cluster("KEYSLOT", 3, "Returns the slot of a key.")
def _keyslot(_connection: Connection, args: list[bytes]) -> DoorReply:
    return slot_of(args[2])


@cluster("NODES", 2, "Returns the members, one per line.")
def _nodes(connection: Connection, _args: list[bytes]) -> DoorReply:
    term = connection.server.backend.info().term
    members = _members(connection)
    leader = members[0].name.decode() if members[0].is_leader else "-"
    lines: list[str] = []
    for member in members:
        role = "master" if member.is_leader else "slave"
        flags = f"myself,{role}" if member.is_me else role
        address = f"{member.host.decode()}:{member.port}@{member.port}"
        link = "connected" if member.is_reachable else "disconnected"
        line = f"{member.name.decode()} {address} {flags} {'-' if member.is_leader else leader} 0 0 {term} {link}"
        lines.append(line + (f" 0-{SLOT_COUNT - 1}\n" if member.is_leader else "\n"))
    return Verbatim("".join(lines).encode())


@cluster("SLOTS", 2, "Returns the nodes that serve the slots, the leader first.")
def _slots(connection: Connection, _args: list[bytes]) -> DoorReply:
    members = _members(connection)
    if not members[0].is_leader:
        return _NO_LEADER
    reachable = [member for member in members if member.is_leader or (member.is_reachable and member.port)]
    return [[0, SLOT_COUNT - 1, *([member.host, member.port, member.name, []] for member in reachable)]]


@cluster("SHARDS", 2, "Returns the only shard with its members.")
def _shards(connection: Connection, _args: list[bytes]) -> DoorReply:
    commit_index = connection.server.backend.info().commit_index
    nodes: list[DoorReply] = [
        {
            b"id": member.name,
            b"port": member.port,
            b"ip": member.host,
            b"endpoint": member.host,
            b"role": b"master" if member.is_leader else b"replica",
            b"replication-offset": commit_index,
            b"health": b"online" if member.is_reachable else b"failed",
        }
        for member in _members(connection)
    ]
    return [{b"slots": [0, SLOT_COUNT - 1], b"nodes": nodes}]


cluster("COUNTKEYSINSLOT", 3, "Not supported: keys are not stored by slot.")(
    always(ReplyError("ERR", "CLUSTER COUNTKEYSINSLOT is not supported: keys are not stored by slot"))
)
door_command(
    "READONLY",
    1,
    "Accepted without effect: reads stay linearizable; for stale reads, use QUORATE.READ local.",
    "fast loading stale",
)(always(OK))
door_command("READWRITE", 1, "Accepted without effect; see READONLY.", "fast loading stale")(always(OK))
door_command("ASKING", 1, "Accepted without effect: clients are never redirected.", "fast")(always(OK))
