"""Clients of the etcd port without permission, and hostile ones."""

import asyncio
import contextlib
import random
from typing import Any

import hpack
import pytest
from grpclib.exceptions import GRPCError

from quorate.client import Connection
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError
from quorate.node.doors.etcd import grpc, server
from quorate.node.doors.etcd.codec import to_protobuf
from quorate.node.doors.etcd.grpc import CONTINUATION, DATA, END_HEADERS, HEADERS, PREFACE, frame
from quorate.node.server import Limits
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import etcd, transaction
from quorate.node.store.etcd import messages as m
from quorate.sim.env import make_env
from tests.sim.etcd.harness import ALL, PORT, Cluster, simulated

pytestmark = pytest.mark.slow


async def refusal(call: Any) -> str:
    with pytest.raises(GRPCError) as caught:
        await call
    return caught.value.message.removeprefix("etcdserver: ")


@simulated(password="secret")
async def test_a_secured_cluster_admits_only_administrators_and_their_users(cluster: Cluster) -> None:
    stranger, admin = cluster.client(), await cluster.client().log_in("admin", "simulated")
    index = (await stranger.Status()).raftIndex
    for name, method in etcd.METHODS.items():
        if method.path and method.function:
            fields = {"key": b"a"} if "key" in method.request.__struct_fields__ else {}
            assert await refusal(getattr(stranger, name)(**fields)) == "user name is empty"
        elif not method.path:
            assert "does not implement" in await refusal(getattr(stranger, name)())
    assert (await stranger.Status()).raftIndex == index
    async with stranger.watch(*ALL) as watch:
        assert watch.created.canceled
    await admin.UserAdd("locked", options=m.UserOptions(no_password=True))
    for login in (("admin", "wrong"), ("default", "secret"), ("locked", "")):
        assert "authentication failed" in await refusal(stranger.Authenticate(*login))
    for token in ("x", "1.00.0.admin", "0.0", admin.metadata["token"].removesuffix(".0.admin")):
        stranger.metadata["token"] = token
        assert await refusal(stranger.Range(b"a")) == "invalid auth token"
    assert "requires a login" in await refusal(admin.AuthDisable())

    cluster.settings["admin_password"] = "changed"
    cluster.hosts[0].crash()
    cluster.hosts[0].restart()
    await asyncio.sleep(3)
    assert await refusal(admin.Range(b"a")) == "invalid auth token"
    await admin.log_in("admin", "changed")
    for _ in range(3):  # writes extend the token
        cluster.hosts[0].jump_wall(seconds(2_000))
        await asyncio.sleep(11)  # until the clock is trusted
        await admin.Put(b"a")
    cluster.hosts[0].jump_wall(seconds(3_601))
    await asyncio.sleep(11)
    assert await refusal(admin.Range(b"a")) == "invalid auth token"


@simulated(3)
async def test_roles_limit_every_way_to_a_key(cluster: Cluster) -> None:
    root = cluster.client()
    assert await refusal(root.AuthEnable()) == "root user does not exist"
    for name in ("root", "app"):
        await root.UserAdd(name, "password")
        await root.RoleAdd(name)
        await root.UserGrantRole(name, name)
    for permission in (("READWRITE", b"a", b"c"), ("READ", b"c", b"e"), ("READ", b"f", b"h"), ("WRITE", b"w")):
        await root.RoleGrantPermission("app", m.Permission(*permission))
    await root.LeaseGrant(100, 1)
    await root.Put(b"secret", lease=1)
    await root.AuthEnable()
    await root.log_in("root", "password")
    app = cluster.client(behind := cluster.follower())
    cluster.world.partitions.isolate(cluster.host_of(behind), cluster.hosts)
    app.metadata = (await cluster.client(cluster.leader()).log_in("app", "password")).metadata
    asyncio.get_running_loop().call_later(0.1, cluster.world.partitions.heal)  # the node does not know the token yet
    for call in (
        app.Range(b"a", b"e"),
        app.Put(b"w"),
        app.DeleteRange(b"a", b"c"),
        app.UserGet("app"),
        app.RoleGet("app"),
    ):
        await call
    nested = m.Operation(request_txn=m.Txn(failure=[m.Operation(m.Range(b"secret"))]))
    for name, *fields in [
        ("Range", b"a", b"g"), ("Range", b"e"), ("Range", b"a", b"\0"), ("Put", b"c"), ("Put", b"w", b"", 0, True),
        ("DeleteRange", b"w", b"", True), ("DeleteRange", b"a", b"d"), ("Txn", [m.Compare(key=b"secret")]),
        ("Txn", [], [nested]), ("Put", b"a", b"", 1), ("LeaseRevoke", 1), ("LeaseKeepAlive", 1), ("Compact", 1),
        ("LeaseTimeToLive", 1, True), ("UserGet", "root"), ("UserGrantRole", "app", "root"), ("AuthDisable",),
    ]:  # fmt: skip
        assert await refusal(getattr(app, name)(*fields)) == "permission denied"
    async with app.watch(b"f") as watch:
        await root.RoleRevokePermission("app", b"f", b"h")
        await root.Put(b"f")
        assert "permission denied" in (await watch.recv_message()).cancel_reason
    await root.UserChangePassword("app", "new")
    assert await refusal(app.Range(b"a")) == "invalid auth token"
    assert await refusal(root.UserDelete("root")) == "invalid auth management"


@simulated()
async def test_redis_clients_cannot_reach_the_keys(cluster: Cluster) -> None:
    await cluster.client().Put(b"a")
    redis = await Connection.open(make_env(cluster.world.lab).streams, cluster.address_of(0))
    command = etcd.command_of(SYSTEM_DB, "DeleteRange", m.Delete(b"a"))
    script = [b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *command.args]
    for args in (command.args, transaction(0, [], [command]).args, script, [b"SELECT", b"%d" % SYSTEM_DB]):
        with pytest.raises(QuorateError):
            await redis.request(args)
    await redis.request([b"FLUSHALL"])
    assert (await cluster.client().Range(b"a")).count == 1


def call(stream: int, method: str, body: bytes) -> bytes:
    block = grpc.header_block({":path": f"/etcdserverpb.KV/{method}"})
    return frame(HEADERS, END_HEADERS, stream, block) + frame(DATA, 1, stream, len(body).to_bytes(5) + body)


def post(body: bytes, header: bytes = b"") -> bytes:
    return b"POST /v3/kv/txn HTTP/1.1\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n%b" % (header, len(body), body)


async def exchange(cluster: Cluster, data: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(cluster.hosts[0].ip, PORT)
    received = b""
    with contextlib.closing(writer), contextlib.suppress(OSError):
        writer.write(data)
        while part := await asyncio.wait_for(reader.read(1 << 20), 0.5):
            received += part
    return received


@simulated()
async def test_hostile_bytes_get_an_error_and_harm_no_other_client(cluster: Cluster) -> None:
    opened, bomb = PREFACE + frame(HEADERS, 0, 1), hpack.Encoder().encode({"a": "b" * 4_000}) + b"\xbe" * 4_000
    streams = [frame(HEADERS, END_HEADERS, 1, hpack.Encoder().encode({":path": "/etcdserverpb.KV/Put"}))]
    streams += [frame(HEADERS, END_HEADERS, number, b"\xbe") for number in range(3, 6_500, 2)]
    resets = [one + frame(grpc.RESET, 0, 2 * place + 1, bytes(4)) for place, one in enumerate(streams)]
    # The same block adds to the table twice, so the first path has moved by two places.
    paths = [b"\x44\x06/first\x04\x01/", b"\x44\x02/b", b"\x44\x02/b", b"\xc0"]
    indexed = b"".join(frame(HEADERS, END_HEADERS, 2 * place + 1, block) for place, block in enumerate(paths))
    # The same reference means another path after the table has changed.
    paths = [b"\x44\x02/a", b"\xbe", b"\x44\x07/second\x04\x01/", b"\xbe"]
    repeated = b"".join(frame(HEADERS, END_HEADERS, 2 * place + 1, block) for place, block in enumerate(paths))
    deep = m.Txn()
    for _ in range(40):
        deep = m.Txn(success=[m.Operation(request_txn=deep)])
    for data, expected in [
        (PREFACE + b"".join(resets[:1_600]), b"too many frames"),
        (PREFACE + b"".join(streams[:1_001]), frame(grpc.RESET, 0, 2_001, grpc.REFUSED.to_bytes(4))),
        (opened + frame(CONTINUATION, 0, 1) * 3_100, b"too many frames"),
        (opened + frame(CONTINUATION, 0, 1, bytes(1_000)) * 9, b"headers exceed"),
        (PREFACE + frame(grpc.PING, 0, 0, bytes(8)) * 3_100, b"too many frames"),
        (PREFACE + frame(HEADERS, END_HEADERS, 1, bomb), b"too large"),
        (PREFACE + streams[0] + frame(DATA, 0, 1, b"\0\x7f\xff\xff\xff"), b"request is too large"),
        (PREFACE + call(1, "Txn", to_protobuf(deep)), b"64 levels"),
        (post(b'{"compare": [%b{}]}' % (b"{}," * 20_000)), b"10000 fields"),
        (post(b'{"x": [%b0]}' % (b"[[[[]]]]," * 10_001)), b"brackets and commas"),
        (PREFACE + indexed, b"does not implement /first"),
        (PREFACE + repeated, b"does not implement /second"),
        (PREFACE + frame(HEADERS, END_HEADERS, 1, b"\x04\x07/health"), b"needs HTTP/1.1"),
        (post(b"[" * 100_000), b"cannot decode"),
        (post(b"{}", b"Origin: http://evil\r\n"), b"web pages"),
        (post(b"{}") + post(b'{"compare": 1}'), b"wrong type"),
        (post(b"{}") + post(b'{"compare": [{"version": "x"}]}'), b"version must be a whole number"),
        (post(b"{}") + post(b'{"compare": [{"key": "!"}]}'), b"key is not Base64"),
        (b"HEAD / HTTP/1.0\r\n\r\n", b"501"),
        (b"\x16\x03\x01", b"400"),
    ]:
        assert expected in await exchange(cluster, data)
    dice, body = random.Random(1), b'{"compare": [{"key": "YQ==", "target": "MOD", "mod_revision": "1"}]}'
    txn = m.Txn(
        [m.Compare("LESS", "MOD", b"a")], [m.Operation(m.Range(b"a", limit=-1))], [m.Operation(None, m.Put(b"a"))]
    )
    for valid in [post(body), PREFACE + call(1, "Txn", to_protobuf(txn))] * 150:
        damaged = bytearray(valid)
        damaged[dice.randrange(24, len(valid))] = dice.randrange(256)
        assert b"internal error" not in await exchange(cluster, damaged)
    await cluster.client().Put(b"a")
    assert len(cluster.port().connections) == 1


@simulated(limits=Limits(etcd_client_count_max=5, all_clients_bytes_max=2 << 20, client_bytes_max=2 << 20))
async def test_idle_and_greedy_connections_are_closed_first(cluster: Cluster, monkeypatch: Any) -> None:
    monkeypatch.setattr(server, "_MEASURE_AFTER_BYTES", 1 << 20)
    client = cluster.client()
    await client.Put(b"big", bytes(200_000))
    async with client.watch(b"a") as watch:
        reads = [call(number, "Range", to_protobuf(m.Range(b"big"))) for number in range(1, 80, 2)]
        await exchange(cluster, PREFACE + b"".join(reads))  # it never opens its window
        assert cluster.port().dropped_count == 1
        idle = []
        for _ in range(10):
            idle.append(await asyncio.open_connection(cluster.hosts[0].ip, PORT))
            idle[-1][1].write(PREFACE + reads[0][:-1])
            await asyncio.sleep(0.1)
        await cluster.client().Put(b"a")
        assert (await watch.recv_message()).events
        assert len(cluster.port().connections) == 5
    for _reader, writer in idle:
        writer.close()
