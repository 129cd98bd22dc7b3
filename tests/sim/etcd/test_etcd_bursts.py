"""Calls that arrive together share commands, but each has the outcome that it would have alone."""

import asyncio
import contextlib
import random
from itertools import count
from urllib.parse import unquote

import h2.connection
import h2.events
import pytest

from quorate.check import Event, History, check, model_named
from quorate.kernel import NodeId
from quorate.node.doors.etcd.codec import Decoder, to_protobuf
from quorate.node.store import etcd
from quorate.node.store.etcd import messages as m
from tests.searches import search
from tests.sim.etcd.harness import PORT, simulated

pytestmark = pytest.mark.slow


async def burst(cluster, requests, *, node=1, tokens=None):
    """Send requests in one piece; return the response or the error text of each. h2 checks frames and windows."""
    client, bodies, found = h2.connection.H2Connection(), {}, {}
    client.initiate_connection()
    methods = {2 * place + 1: type(request).__name__ for place, request in enumerate(requests)}
    for (number, name), request in zip(methods.items(), requests, strict=True):
        headers = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": f"/etcdserverpb.KV/{name}"}
        client.send_headers(number, (headers | ({"token": tokens[number // 2]} if tokens else {})).items())
        client.send_data(number, len(data := to_protobuf(request)).to_bytes(5) + data, end_stream=True)
    reader, writer = await asyncio.open_connection(cluster.host_of(NodeId(node)).ip, PORT)
    with contextlib.closing(writer):
        while len(found) < len(requests):
            writer.write(client.data_to_send())
            if not (data := await reader.read(1 << 20)):
                raise ConnectionError
            for event in client.receive_data(data):
                if isinstance(event, h2.events.DataReceived):
                    bodies[event.stream_id] = bodies.get(event.stream_id, b"") + event.data
                    client.acknowledge_received_data(len(event.data), event.stream_id)
                elif isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived) and event.stream_ended:
                    number, text = event.stream_id, unquote(dict(event.headers).get(b"grpc-message", b""))
                    found[number] = text.removeprefix("etcdserver: ") or Decoder().protobuf(
                        etcd.METHODS[methods[number]].response, bodies[number][5:]
                    )
    return [found[number] for number in methods]


def texts(results):
    return [one if isinstance(one, str) else "ok" for one in results]


@pytest.mark.parametrize(("stored_format", "command_count"), [(3, 2), (2, 100)])
@simulated()
async def test_puts_share_commands_only_if_all_members_know_them(cluster, stored_format, command_count):
    replica = cluster.port().replica
    replica.store.format, before_count = stored_format, replica.group.counters.write_count
    responses = await burst(cluster, [m.Put(b"a", b"%d" % number, prev_kv=True) for number in range(100)])
    assert replica.group.counters.write_count - before_count == command_count
    assert [one.header for one in responses] == [replica.header(revision) for revision in range(2, 102)]
    assert [one.prev_kv.value for one in responses[1:]] == [b"%d" % number for number in range(99)]


@simulated()
async def test_each_call_gets_its_own_error(cluster):
    requests = [m.Put(b"a"), m.Put(b"b", lease=9), m.Put(b""), m.Put(b"c", ignore_value=True), m.Put(b"d")]
    expected = ["ok", "requested lease not found", "key is not provided", "key not found", "ok"]
    assert texts(await burst(cluster, requests)) == expected
    found = await burst(cluster, [m.Range(b"a", revision=9), m.Range(b"b"), m.Range(b"d"), m.Range(b"a", b"z")])
    assert "future revision" in found[0]
    assert [(one.header.revision, one.count) for one in found[1:]] == [(3, 0), (3, 1), (3, 2)]


@simulated(password="secret")
async def test_each_call_has_the_rights_of_its_own_token(cluster):
    admin = await cluster.client().log_in("admin", "simulated")
    await admin.UserAdd("app", "password")
    await admin.RoleAdd("app")
    await admin.UserGrantRole("app", "app")
    await admin.RoleGrantPermission("app", m.Permission("READWRITE", b"a"))
    app, root = (await admin.Authenticate("app", "password")).token, admin.metadata["token"]
    counters = cluster.port().replica.group.counters
    for shape in (m.Put, m.Range):
        requests = [shape(key) for key in (b"b", b"a", b"b", b"b", b"a")]
        found = await burst(cluster, requests, tokens=[root, app, app, root, "1.x"])
        assert texts(found) == ["ok", "ok", "permission denied", "ok", "invalid auth token"]
    assert cluster.servers[1].users.denied_count == 2
    before_count = counters.write_count
    assert texts(await burst(cluster, [m.Put(b"a")] * 2)) == ["user name is empty"] * 2
    assert counters.write_count == before_count


@simulated()
async def test_responses_wait_for_the_window_of_the_client(cluster):
    for size_bytes in (3_000, 100_000):
        await cluster.client().Put(b"a", bytes(size_bytes))
        found = await burst(cluster, [m.Range(b"a")] * 30)
        assert [len(one.kvs[0].value) for one in found] == [size_bytes] * 30


@simulated(3)
async def test_a_port_that_stops_waits_for_its_calls(cluster):
    node = cluster.leader()
    others = [cluster.host_of(one) for one in cluster.live() if one != node]
    for host in others:
        host.pause()
        asyncio.get_running_loop().call_later(0.25, host.resume)
    pending = asyncio.create_task(burst(cluster, [m.Put(b"a")] * 2, node=node))
    await asyncio.sleep(0.05)
    port = cluster.port(node)
    (connection,) = port.connections
    connection.session.go_away = lambda: None  # h2 accepts no response after it
    port.replica.env.clock.call_soon(lambda: asyncio.create_task(port.stop()))
    assert texts(await pending) == ["ok"] * 2


@pytest.mark.parametrize("seed", search(range(1, 9), quick_count=1))
@simulated(3)
async def test_bursts_are_linearizable_under_faults(cluster, seed):
    dice, numbers, events, revisions = random.Random(seed), count(1), [], []

    def record(number, kind, request, value):
        name = "write" if isinstance(request, m.Put) else "read"
        value = number if name == "write" else value
        events.append(Event(index=len(events), time=cluster.world.now, process=number, type=kind, f=name, value=value))

    async def work(node):
        while True:
            await asyncio.sleep(dice.random())
            calls = {next(numbers): m.Range(b"a") for _ in range(2)}
            calls |= {number: m.Put(b"a", b"%d" % number) for number in (next(numbers), next(numbers))}
            for number, request in calls.items():
                record(number, "invoke", request, None)
            results = ["timed out"] * len(calls)
            with contextlib.suppress(OSError):
                results = await asyncio.wait_for(burst(cluster, list(calls.values()), node=node), 7)
            for (number, request), result in zip(calls.items(), results, strict=True):
                if isinstance(result, str):
                    record(number, "info" if "timed out" in result else "fail", request, None)
                else:
                    record(number, "ok", request, next((int(one.value) for one in getattr(result, "kvs", ())), None))
                    revisions.extend([result.header.revision] * isinstance(request, m.Put))

    async with asyncio.TaskGroup() as group:
        workers = [group.create_task(work(node)) for node in (1, 2, 3)]
        for fault in dice.sample(range(3), 3):
            host, partitions = cluster.host_of(cluster.leader() or NodeId(1)), cluster.world.partitions
            if fault == 2:
                partitions.isolate(host, cluster.hosts)
            else:
                [host.power_cut, host.pause][fault]()
            await asyncio.sleep(dice.uniform(1, 4))
            [host.restart, host.resume, partitions.heal][fault]()
            await asyncio.sleep(2)
        for task in workers:
            task.cancel()
    await asyncio.sleep(3)
    assert check(History(events), model_named("register")).verdict == "valid"
    assert len(set(revisions)) == len(revisions) > 40
    (last,) = {cluster.port(node).replica.history().get(b"a").version for node in (1, 2, 3)}
    assert last >= max(revisions) - 1
