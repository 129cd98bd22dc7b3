"""Reads `stored-cf03c0e.tar.xz`, which the first release wrote. It has:

embedded/   killed, with a checkpoint and a log
cluster/    three nodes with two groups, killed one after the other: node 3 early, so that it needs a snapshot of group
            1 and entries of group 2; then node 2; then node 1, the leader, with entries that only it has
snapshot    saved from the embedded store at its checkpoint
*.json      what the old code read from each of them
"""

import asyncio
import contextlib
import socket

import msgspec

from quorate.api import Member
from quorate.node.process.running import serve_real
from quorate.node.server import Config
from quorate.node.store import Command

KEYSPACES = {
    "carts": {"replication": {"by": "leaderless"}},
    "drafts": {"replication": {"by": "leaderless"}, "conflicts": "siblings"},
}
EMBEDDED_KEYSPACES = KEYSPACES | {"ordered": {"placement": {"by": "range"}, "prefix": "r:", "isolation": "item-cut"}}
READS = {"string": "GET", "hash": "HGETALL", "list": "LRANGE 0 -1", "set": "SMEMBERS", "zset": "ZRANGE 0 -1 WITHSCORES"}


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def cluster_settings(directory, node, ports):
    peers = {str(one): f"127.0.0.1:{port}" for one, port in enumerate(ports, 1) if one in (1, 2, 3, node)}
    return {
        "node": node,
        "data": str(directory / f"node-{node}"),
        "peers": peers,
        "join": node > 3,
        "group_count": 2,
        "listen": {"peer": peers[str(node)], "redis": "", "http": ""},
        "limits": {"value_bytes_max": 1000} if node <= 3 else {},
        "storage": {"trailing_entry_count": 0, "reserve_bytes": 0},
        "keyspaces": KEYSPACES,
    }


async def start(directory, node, ports, **changes):
    settings = cluster_settings(directory, node, ports) | changes
    return Member(await serve_real(msgspec.convert(settings, Config, strict=False)))


async def until(is_so):
    async with asyncio.timeout(120):
        while not is_so():
            await asyncio.sleep(0.02)


def dump(member):
    """Return "database key" → version, expiry and value, for all keys that one node has applied."""
    found = {}
    for replica in member.node.replicas.values():
        for db in range(16):

            def ask(line, key, state=replica.state, db=db):
                name, *options = line.encode().split()
                return state.query(Command(db, [name, key, *options]), 0)

            for key in ask("KEYS", b"*"):
                lines = ("QUORATE.VERSIONS", "PEXPIRETIME", READS[ask("TYPE", key).text])
                found[f"{db} {key.decode()}"] = repr([ask(line, key) for line in lines])
    return found


async def require_leaderless(db, phase):
    carts = db.keyspace("carts")
    assert await carts.get(f"{phase}:text" + "k" * 470) == b"apples"
    assert (await carts.get(f"{phase}:count"), await carts.get(f"{phase}:deleted")) == (b"5", None)
    assert (await carts.members(f"{phase}:set"), await carts.fields(f"{phase}:hash")) == ([b"b"], {b"city": b"Bath"})
    assert sorted((await db.keyspace("drafts").siblings(phase)).values) == [b"left", b"right"]
