"""Writes `stored-cf03c0e.tar.xz` with the code of that commit. The tests use its helpers with today's code.

    git archive cf03c0e src | tar -x -C OLD
    PYTHONPATH=OLD/src python tests/releases/first_data.py tests/releases/stored-cf03c0e.tar.xz

embedded/   killed, with a checkpoint and a log
cluster/    three nodes with two groups, killed one after the other: node 3 early, so that it needs a snapshot of group
            1 and entries of group 2; then node 2; then node 1, the leader, with entries that only it has
snapshot    saved from the embedded store at its checkpoint
*.json      what the old code read from each of them
"""

import asyncio
import contextlib
import json
import shutil
import socket
import sys
import tarfile
import tempfile
from pathlib import Path

import msgspec
from quorate.backups.backup import save_snapshot
from quorate.process.running import serve_real
from quorate.server import Config
from rich.console import Console

import quorate
from quorate.api import Member
from quorate.kernel.errors import QuorateError
from quorate.store import Command

KEYSPACES = {
    "carts": {"replication": {"by": "leaderless"}},
    "drafts": {"replication": {"by": "leaderless"}, "conflicts": "siblings"},
}
EMBEDDED_KEYSPACES = KEYSPACES | {"ordered": {"placement": {"by": "range"}, "prefix": "r:", "isolation": "item-cut"}}
READS = {"string": "GET", "hash": "HGETALL", "list": "LRANGE 0 -1", "set": "SMEMBERS", "zset": "ZRANGE 0 -1 WITHSCORES"}
# The keys of one tag are in one group.
TAGS = ("{b}", "{a}")
WRITES = """
SET #text é; INCRBY #count 41; SET #ttl 1 PXAT 4102444800000; SET #deleted 1; DEL #deleted; HSET #hash b 1 a 2
RPUSH #list c a b; SADD #set c a b e d; SPOP #set; ZADD #zset 1 d 2 a 3 c; MOVE #count 7
SORT #set BY nosort STORE #unsorted; ZREMRANGEBYLEX #zset - [a; SET #bits 1; SETBIT #bits 7 1; PFADD #unknown a
SETRANGE #limited 2000 x
"""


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


async def write_keys(db, prefix):
    for line in filter(None, WRITES.replace("#", prefix).replace("\n", ";").split(";")):
        with contextlib.suppress(QuorateError):  # the first release logs what it then refuses
            await db.executor.write(line.encode().split())


async def write_leaderless(db, phase):
    carts, drafts = db.keyspace("carts"), db.keyspace("drafts")
    await carts.put(f"{phase}:text" + "k" * 470, "apples")
    await carts.increment(f"{phase}:count", 5)
    await carts.add(f"{phase}:set", "a", "b")
    await carts.remove(f"{phase}:set", "a")
    await carts.set_fields(f"{phase}:hash", {"city": "Bath"})
    await carts.put(f"{phase}:deleted", "x")
    await carts.delete(f"{phase}:deleted")
    await drafts.put(phase, "first")
    token = (await drafts.siblings(phase)).token
    for text in ("left", "right"):
        await drafts.resolve(phase, token, text)


async def require_leaderless(db, phase):
    carts = db.keyspace("carts")
    assert await carts.get(f"{phase}:text" + "k" * 470) == b"apples"
    assert (await carts.get(f"{phase}:count"), await carts.get(f"{phase}:deleted")) == (b"5", None)
    assert (await carts.members(f"{phase}:set"), await carts.fields(f"{phase}:hash")) == ([b"b"], {b"city": b"Bath"})
    assert sorted((await db.keyspace("drafts").siblings(phase)).values) == [b"left", b"right"]


async def write_embedded(root, scratch):
    for phase in ("checkpoint", "log"):
        async with quorate.open(scratch / "embedded", keyspaces=EMBEDDED_KEYSPACES) as db:
            await write_keys(db, f"{phase}:")
            await write_leaderless(db, phase)
            await db.put(f"r:{phase}", "in order")
            await db.put(phase.ljust(480, "k"), "long key", ttl=3e9)
            await require_leaderless(db, phase)
            (root / ("embedded.json" if phase == "log" else "snapshot.json")).write_text(json.dumps(dump(db)))
            if phase == "log":
                shutil.copytree(scratch / "embedded", root / "embedded")
        if phase == "checkpoint":
            await asyncio.to_thread(save_snapshot, scratch / "embedded", root / "snapshot", Console())


async def write_cluster(root, scratch):
    async def kill(node):
        shutil.copytree(scratch / f"node-{node}", root / "cluster" / f"node-{node}")
        await nodes[node].server.stop()

    async def write(phase):
        for tag in TAGS:
            await write_keys(nodes[1], f"{tag}{phase}:")
        await write_leaderless(nodes[1], phase)

    ports = free_ports(3)
    timings = {1: {}, 2: {"election_timeout_ms": 60_000}, 3: {"election_timeout_ms": 60_000}}
    nodes = {node: await start(scratch, node, ports, timing=timing) for node, timing in timings.items()}
    await until(lambda: all(replica.group.is_leader for replica in nodes[1].node.replicas.values()))
    await write("first")
    await nodes[2].node.administer(b"SNAPSHOT", [])
    await write("second")
    await kill(3)
    await write("third")
    for node in (1, 2):
        await nodes[node].node.first.checkpoint()
        await write(f"after-{node}")
    (root / "cluster.json").write_text(json.dumps(dump(nodes[1])))
    await kill(2)
    lines = [f"SORT {tag}first:set BY nosort STORE {tag}tail".encode() for tag in TAGS]
    tail = asyncio.gather(*(nodes[1].executor.write(line.split()) for line in lines), return_exceptions=True)
    await asyncio.sleep(0.2)
    await kill(1)
    await tail
    # What the old code makes of it if node 1 leads again.
    shutil.copytree(root / "cluster", scratch / "again")
    async with await start(scratch / "again", 1, ports) as one, await start(scratch / "again", 3, ports):
        await until(lambda: all(f"0 {tag}tail" in dump(one) for tag in TAGS))
        (root / "cluster-with-tail.json").write_text(json.dumps(dump(one)))


def anonymous(entry):
    entry.uid = entry.gid = entry.mtime = 0
    entry.uname = entry.gname = ""
    return None if entry.name.endswith("lock.mdb") else entry


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as result, tempfile.TemporaryDirectory() as work:
        asyncio.run(write_embedded(Path(result), Path(work)))
        asyncio.run(write_cluster(Path(result), Path(work)))
        with tarfile.open(sys.argv[1], "w:xz") as archive:
            archive.add(result, "stored-cf03c0e", filter=anonymous)
