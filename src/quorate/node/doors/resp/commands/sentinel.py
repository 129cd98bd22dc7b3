"""SENTINEL: each node answers as a sentinel of its own cluster, so that clients of Redis Sentinel find a live node."""

from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.sentinel import Endpoint, Topology
from quorate.node.doors.resp.table import Container, always
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import NIL_ARRAY, ReplyError, SimpleString

sentinel = Container("SENTINEL", "Describes the cluster to clients of Redis Sentinel.", "loading stale")


def _topology(connection: Connection, name: bytes | None = None) -> Topology:
    topology = connection.server.sentinel.topology(connection.server.sentinel.own_address(connection))
    if name is not None:
        connection.server.sentinel.note_answer(name, topology.master)
    return topology


def _described(one: Endpoint, role: bytes, fields: dict[bytes, bytes]) -> DoorReply:
    """Return the fields that clients read. As in Redis, all values are strings."""
    down = b"s_down,o_down," if role == b"master" else b"s_down,"
    common = {
        b"name": b"%b:%b" % (one.host, one.port),
        b"ip": one.host,
        b"port": one.port,
        b"runid": b"%040x" % one.node,
        b"flags": role if one.is_up else down + role + b",disconnected",
    }
    return {**common, **fields}


def _master_named(topology: Topology, name: bytes) -> DoorReply:
    fields = {
        b"name": name,
        b"role-reported": b"master",
        b"config-epoch": b"%d" % topology.epoch,
        b"num-slaves": b"%d" % len(topology.replicas),
        b"num-other-sentinels": b"%d" % (len(topology.nodes) - 1),
        b"quorum": b"%d" % (len(topology.nodes) // 2 + 1),
    }
    return _described(topology.master, b"master", fields)


@sentinel("MASTERS", 2, "Returns the leader, once for each of the configured sentinel_names.")
def _masters(connection: Connection, _args: list[bytes]) -> DoorReply:
    names = [name.encode() for name in connection.server.config.sentinel_names]
    topology = _topology(connection, names[0] if names else None)
    return [_master_named(topology, name) for name in names]


@sentinel("MASTER", 3, "Returns the leader, under any service name.")
def _master(connection: Connection, args: list[bytes]) -> DoorReply:
    return _master_named(_topology(connection, args[2]), args[2])


@sentinel("GET-MASTER-ADDR-BY-NAME", 3, "Returns the host and port of the leader, or null while there is none.")
def _address(connection: Connection, args: list[bytes]) -> DoorReply:
    master = _topology(connection, args[2]).master
    return [master.host, master.port] if master.is_up else NIL_ARRAY


@sentinel("REPLICAS", 3, "Returns the other members.")
@sentinel("SLAVES", 3, "The same as REPLICAS.")
def _replicas(connection: Connection, _args: list[bytes]) -> DoorReply:
    topology = _topology(connection)
    fields = {
        b"role-reported": b"slave",
        b"master-link-status": b"ok" if topology.master.is_up else b"err",
        b"master-host": topology.master.host,
        b"master-port": topology.master.port,
        b"slave-priority": b"100",
    }
    return [_described(one, b"slave", fields) for one in topology.replicas]


@sentinel("SENTINELS", 3, "Returns the members except this node.")
def _sentinels(connection: Connection, _args: list[bytes]) -> DoorReply:
    return [_described(one, b"sentinel", {}) for one in _topology(connection).nodes[1:]]


@sentinel("MYID", 2, "Returns the id of this node.")
def _myid(connection: Connection, _args: list[bytes]) -> DoorReply:
    return b"%040x" % connection.server.backend.info().node


@sentinel("CKQUORUM", 3, "Fails unless this node knows a leader.")
def _ckquorum(connection: Connection, _args: list[bytes]) -> DoorReply:
    topology = _topology(connection)
    usable = f"{sum(one.is_up for one in topology.nodes)} usable Sentinels"
    return SimpleString(f"OK {usable}") if topology.master.is_up else ReplyError("NOQUORUM", f"{usable}, and no leader")


sentinel("FAILOVER", -3, "Not supported: use QUORATE.TRANSFER.")(
    always(ReplyError("ERR", "SENTINEL FAILOVER is not supported; use QUORATE.TRANSFER <node> to change the leader"))
)
