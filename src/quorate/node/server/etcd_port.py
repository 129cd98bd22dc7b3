"""Connects the etcd port to a node."""

import logging
import ssl

from xxhash import xxh3_64_intdigest

from quorate.base.env import Address
from quorate.kernel.errors import ConfigError
from quorate.node.doors.access import Users
from quorate.node.server.config import parse_address
from quorate.node.server.node import Node
from quorate.node.server.raft_recovery import SYSTEM_DB

try:
    from quorate.node.doors.etcd import EtcdServer, Replica
except ModuleNotFoundError as cause:
    raise ConfigError(f"listen.etcd needs the package {cause.name}: install Quorate with the extra 'etcd'") from cause

log = logging.getLogger("quorate.server")


async def open_etcd_port(node: Node, users: Users, tls: ssl.SSLContext | None) -> tuple[EtcdServer, Address]:
    """Start the port of a running node; return it with its address."""
    config, limits = node.config, node.config.limits
    if tls is None and users.is_secured and config.tls.certificate:
        log.warning("the etcd port receives passwords and tokens without TLS; set tls.etcd = true")
    node.await_commits()  # serializable reads and new watches use the state of this node as it is
    replica = Replica(
        env=node.context.env,
        node=node,
        group=node.first.group,
        store=node.first.state,
        db=SYSTEM_DB,
        cluster_id=xxh3_64_intdigest(config.cluster.encode()) >> 1,
        peer_addresses=node.members.addresses,
        tracer=node.tracer,
        fail=node.fail,
        has_caught_up=node.context.may_serve,
    )
    server = EtcdServer(
        replica, users, connection_count_max=limits.etcd_client_count_max, held_bytes_max=limits.all_clients_bytes_max
    )
    address = parse_address(config.listen.etcd, "listen.etcd")
    public = config.peer_addresses[config.node_id] if address.host in ("0.0.0.0", "::") else address
    return server, await server.start(address, tls, public_host=public.host)
