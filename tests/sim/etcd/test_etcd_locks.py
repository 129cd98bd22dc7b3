"""The Lock and Election services under failures, and the probes of health."""

import asyncio

import pytest
from grpclib import GRPCError

from quorate.node.store.etcd import messages as m
from tests.sim.etcd.harness import ALL, PORT, simulated

pytestmark = pytest.mark.slow


async def queued(call):
    task = asyncio.ensure_future(call)
    await asyncio.sleep(0.3)
    assert not task.done()
    return task


@simulated(3)
async def test_waiters_get_a_lock_in_order_across_a_change_of_leader(cluster):
    client = cluster.client(cluster.follower())
    for lease in range(1, 6):
        await client.LeaseGrant(100, lease)
    held = await client.Lock(b"n", 1)
    gives_up, expires, second, third = [await queued(client.Lock(b"n", lease)) for lease in range(2, 6)]
    gives_up.cancel()
    await client.LeaseRevoke(3)
    await asyncio.sleep(0.3)
    assert [one.key for one in (await client.Range(*ALL)).kvs] == [b"n/1", b"n/4", b"n/5"]
    with pytest.raises(GRPCError, match="session is expired"):
        await expires
    cluster.host_of(cluster.leader()).power_cut()
    await asyncio.sleep(3)
    assert not second.done()
    await client.Unlock(held.key)
    assert (await second).key == b"n/4"
    await asyncio.sleep(0.3)
    assert not third.done()
    await client.LeaseRevoke(4)
    assert (await third).key == b"n/5"
    assert not any(server._etcd.service.watches.watcher_count for server in cluster.live().values())


@simulated()
async def test_an_observer_sees_every_leader_and_value(cluster):
    client = cluster.client()
    for lease in (1, 2):
        await client.LeaseGrant(100, lease)
    async with client.open("Observe") as stream:
        await stream.send_message(m.Lock(b"e"), end=True)
        leader = (await client.Campaign(b"e", 1, b"a")).leader
        rival = await queued(client.Campaign(b"e", 2, b"d"))
        await client.Proclaim(leader, b"b")
        await client.Proclaim(leader, b"c")
        await client.Resign(leader)
        assert (await rival).leader.key == b"e/2"
        assert [(await stream.recv_message()).kv.value for _ in range(4)] == [b"a", b"b", b"c", b"d"]
        await stream.cancel()
    await asyncio.sleep(0.3)
    assert not any(connection.running for connection in cluster.port().connections)


@simulated()
async def test_a_lock_needs_rights_to_its_keys(cluster):
    client = cluster.client()
    for user in ("root", "u"):
        await client.UserAdd(user, "secret")
        await client.RoleAdd(user)
        await client.UserGrantRole(user, user)
    await client.RoleGrantPermission("u", m.Permission("READWRITE", b"mine/", b"mine0"))
    await client.AuthEnable()
    await client.log_in("u", "secret")
    assert (await client.Lock(b"mine")).key.startswith(b"mine/")
    for refused in (client.Lock(b"other"), client.Leader(b"other"), client.Unlock(b"other/1")):
        with pytest.raises(GRPCError, match="permission denied"):
            await refused


@simulated(2)
async def test_a_node_without_a_quorum_is_alive_but_not_ready(cluster):
    async def get(target):
        reader, writer = await asyncio.open_connection(cluster.hosts[0].ip, PORT)
        writer.write(f"GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
        head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
        writer.close()
        return int(head.split()[1]), body

    assert await get("/readyz") == await get("/livez") == await get("/readyz/linearizable_read") == (200, "ok\n")
    assert await get("/livez?verbose") == (200, "[+]serializable_read ok\nok\n")
    cluster.hosts[1].power_cut()
    await asyncio.sleep(3)
    status, body = await get("/readyz")
    assert status == 503 and "[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: no leader" in body
    assert await get("/livez") == await get("/readyz?exclude=linearizable_read") == (200, "ok\n")
    assert [(await get(target))[0] for target in ("/health", "/health?serializable=true")] == [503, 200]
