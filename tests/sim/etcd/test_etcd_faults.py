"""Keys, watches and leases of the etcd port under faults."""

import asyncio
import contextlib
import random
from itertools import count
from typing import Any

import pytest
from grpclib.exceptions import GRPCError, StreamTerminatedError

from quorate.base.env import Tracer
from quorate.check import Event, History, check, model_named
from quorate.kernel import LogIndex, NodeId
from quorate.node.server import founding_mark, open_state
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import MemoryBase, etcd
from quorate.node.store.etcd import history, leases
from quorate.node.store.etcd import messages as m
from tests.sim.etcd.harness import ALL, Cluster, simulated

pytestmark = pytest.mark.slow

FAILURES = (GRPCError, StreamTerminatedError, OSError)


def puts(*keys: bytes, **fields: Any) -> list[Any]:
    return [m.Operation(request_put=m.Put(key, **fields)) for key in keys]


async def follow(cluster: Cluster, node: int, events: list[Any]) -> None:
    """Watch as etcd's client does: continue after the last event or progress notification, on the next node."""
    revision = 1
    for attempt in count(node):
        client = cluster.client(attempt % 3 + 1)
        with contextlib.suppress(*FAILURES):
            async with (
                asyncio.timeout(12),
                client.watch(*ALL, revision + 1, progress_notify=True, prev_kv=True) as watch,
            ):
                async for response in watch:
                    assert len(response.events) % 2 == 0, "a revision is not split"
                    events += response.events
                    revision = events[-1].kv.mod_revision if response.events else response.header.revision
        await asyncio.sleep(0.1)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 8))])
@simulated(3)
async def test_keys_are_linearizable_and_watchers_see_every_revision_once(cluster: Cluster, seed: int) -> None:
    dice, numbers, operations, acknowledged = random.Random(seed), count(1), [], {}

    async def work(node: int) -> None:
        client = cluster.client(node)
        while True:
            await asyncio.sleep(dice.random() / 3)
            number, kind = next(numbers), dice.choice(["read", "write"])
            value, outcome = number if kind == "write" else None, "ok"
            operations.append(
                Event(index=len(operations), time=cluster.world.now, process=number, type="invoke", f=kind, value=value)
            )
            try:
                async with asyncio.timeout(3):
                    if kind == "read":
                        value = next((int(one.value) for one in (await client.Range(b"a")).kvs), None)
                    else:
                        response = await client.Txn(success=puts(b"a", b"b", value=b"%d" % number))
                        acknowledged[response.header.revision] = number
            except FAILURES as error:
                outcome = "fail" if isinstance(error, GRPCError) and "timed out" not in error.message else "info"
                client = cluster.client(node)
            operations.append(
                Event(index=len(operations), time=cluster.world.now, process=number, type=outcome, f=kind, value=value)
            )

    seen: list[list[Any]] = [[], [], []]
    async with asyncio.TaskGroup() as group:
        workers = [group.create_task(work(node)) for node in (1, 2, 3, 1, 2, 3)]
        watchers = [group.create_task(follow(cluster, node, events)) for node, events in enumerate(seen)]
        for fault in dice.sample(range(3), 3) * min(seed, 3):
            host, partitions = cluster.host_of(cluster.leader() or NodeId(1)), cluster.world.partitions
            [host.power_cut, host.pause, lambda host=host: cluster.world.partitions.isolate(host, cluster.hosts)][
                fault
            ]()
            await asyncio.sleep(dice.uniform(1, 5))
            [host.restart, host.resume, partitions.heal][fault]()
            await asyncio.sleep(2)
        for tasks in (workers, watchers):
            for task in tasks:
                task.cancel()
            await asyncio.sleep(15)

    assert check(History(operations), model_named("register")).verdict == "valid"
    last = (await cluster.client().Range(b"a")).header.revision
    assert seen[0] == seen[1] == seen[2]
    assert [event.kv.mod_revision for event in seen[0]] == sorted([*range(2, last + 1)] * 2)
    assert [event.prev_kv for event in seen[0][2:]] == [event.kv for event in seen[0][:-2]]
    assert acknowledged.items() <= {event.kv.mod_revision: int(event.kv.value) for event in seen[0]}.items()
    assert len(acknowledged) > 50


@pytest.mark.parametrize("is_compacted", [False, True])
@simulated(3)
async def test_a_watch_continues_across_a_snapshot_or_reports_the_gap(cluster: Cluster, is_compacted: bool) -> None:
    node, writer = cluster.follower(), cluster.client(cluster.leader())
    async with cluster.client(node).watch(b"0") as watch:
        cluster.world.partitions.isolate(cluster.host_of(node), cluster.hosts)
        await asyncio.sleep(20)
        for number in range(100):
            await writer.Put(b"%d" % (number // 10))
            if number == 20 and is_compacted:
                await writer.Compact(20)
                await asyncio.sleep(3)
        assert not (await cluster.client(node).Range(b"0", serializable=True)).kvs
        await asyncio.sleep(1)
        cluster.world.partitions.heal()
        response = await watch.recv_message()
    assert cluster.servers[node].node.first.snapshots.received_count
    found = response.compact_revision, [event.kv.version for event in response.events]
    assert found == ((20, []) if is_compacted else (0, list(range(1, 11))))


@simulated(3)
async def test_a_node_without_a_leader_ends_the_watches_that_require_one(cluster: Cluster) -> None:
    client = cluster.client()
    client.metadata["hasleader"] = "true"
    assert [one.clientURLs for one in (await client.MemberList()).members] == [
        [f"http://{host.ip}:2379"] for host in cluster.hosts
    ]
    with pytest.raises(GRPCError, match="no leader"):
        async with client.watch(b"a") as watch:
            cluster.world.partitions.isolate(cluster.hosts[0], cluster.hosts)
            await watch.end()
            await watch.recv_message()
            await watch.recv_trailing_metadata()


@pytest.mark.parametrize("put_count", [20, 60])
@simulated()
async def test_a_slow_watcher_holds_little_memory_and_skips_nothing(
    cluster: Cluster, put_count: int, monkeypatch: Any
) -> None:
    """It catches up, or the automatic compaction overtakes it. Progress is not reported before the events."""
    monkeypatch.setattr(history, "HISTORY_BYTES_MAX", 1 << 20)
    client, versions = cluster.client(), []
    async with cluster.client().watch(b"a", progress_notify=True) as watch:
        for _ in range(put_count):
            await client.Put(b"a", bytes(40_000))
        await watch.send_message(m.Watch(progress_request=m.Empty()))
        await asyncio.sleep(6)
        assert sum(one.held_bytes for one in cluster.port().connections) < 100_000
        while (response := await watch.recv_message()).events:
            versions += [event.kv.version for event in response.events]
    assert versions == list(range(1, len(versions) + 1))
    assert (len(versions), response.watch_id) == (20, -1) if put_count == 20 else response.compact_revision > 30


@simulated()
async def test_the_options_of_watches(cluster: Cluster) -> None:
    client = cluster.client()
    for key in (b"a", b"b", b"c"):
        await client.Put(key, bytes(600_000))
    await client.DeleteRange(*ALL)
    await client.Compact(5)
    async with client.watch(*ALL, 4) as watch:
        assert (await watch.recv_message()).compact_revision == 5
    await asyncio.sleep(3)
    async with client.watch(*ALL, 5, prev_kv=True, fragment=True, watch_id=7) as watch:
        parts = [await watch.recv_message(), await watch.recv_message()]
        assert [(one.watch_id, one.fragment, len(one.events)) for one in parts] == [(7, True, 2), (7, False, 1)]
        for request, expected in [
            (m.Watch(m.WatchCreate(b"a", watch_id=7)), (-1, True, True)),
            (m.Watch(m.WatchCreate(b"b", b"a")), (-1, True, True)),
            (m.Watch(cancel_request=m.WatchCancel(7)), (7, False, True)),
            (m.Watch(m.WatchCreate(b"a", start_revision=99, progress_notify=True)), (0, True, False)),
            (m.Watch(m.WatchCreate(b"a", progress_notify=True)), (1, True, False)),
            (m.Watch(progress_request=m.Empty()), (1, False, False)),  # a watcher of the future gets no progress
        ]:
            await watch.send_message(request)
            response = await watch.recv_message()
            assert (response.watch_id, response.created, response.canceled) == expected
    await asyncio.sleep(1)
    assert cluster.port().numbers()["etcd_watchers"] == 0


@simulated(3)
async def test_a_lease_outlives_an_outage_and_ends_without_renewals(cluster: Cluster) -> None:
    client = cluster.client()
    lease = (await client.LeaseGrant(5)).ID
    await client.Txn(success=puts(b"a", b"b", b"kept", lease=lease))
    for _ in range(70):  # a checkpoint, so that the new leader does not find the lease in its log
        revision = (await client.Put(b"kept")).header.revision
    await asyncio.sleep(1)
    for host in cluster.hosts:
        host.power_cut()
    await asyncio.sleep(60)
    for host in cluster.hosts:
        host.restart()
    await asyncio.sleep(4)
    client = cluster.client()
    assert (await client.Range(*ALL)).count == 3
    await client.LeaseGrant(2, 1)
    for _ in range(6):
        await asyncio.sleep(1)
        assert (await client.LeaseKeepAlive(1)).TTL == 2
    found = await client.Range(*ALL)
    assert (found.count, found.header.revision) == (1, revision + 1)
    await asyncio.sleep(2.6)
    assert (await client.LeaseKeepAlive(1)).TTL == 0


@simulated()
async def test_a_request_beyond_a_limit_changes_nothing(cluster: Cluster, monkeypatch: Any) -> None:
    monkeypatch.setattr(leases, "KEY_COUNT_MAX", 2)
    client = cluster.client()
    await client.LeaseGrant(100, 1)
    for steps, text in [
        (puts(b"a", b"b", b"c", lease=1), "already has 2 keys"),
        (puts(b"a", bytes(461)), "at most 460 bytes"),
        (puts(*(b"%d" % number for number in range(129))), "too many operations"),
        ([*puts(b"a"), m.Operation(request_delete_range=m.Delete(*ALL))], "duplicate key"),
    ]:
        with pytest.raises(GRPCError, match=text):
            await client.Txn(success=steps)
        assert not (await client.Range(*ALL)).count
    for revision in (2, 3):
        assert (await client.Put(b"\xff" * 460, lease=1)).header.revision == revision
    monkeypatch.setattr(type(cluster.servers[1].node.context.space), "is_short_at", lambda *_: True)
    await asyncio.sleep(1)
    with pytest.raises(GRPCError, match="space exceeded"):
        await client.Put(b"a")
    assert (await client.Alarm()).alarms
    assert (await client.DeleteRange(*ALL)).deleted == 1
    assert (await client.Txn(success=[m.Operation(request_delete_range=m.Delete(*ALL))])).succeeded
    await client.LeaseRevoke(1)
    await client.Compact(4)
    await asyncio.sleep(3)
    assert cluster.servers[1]._etcd.replica.history().state.oldest == 4


@simulated()
async def test_a_stream_can_send_more_than_its_first_window(cluster: Cluster) -> None:
    client = cluster.client()
    async with client.watch(b"a") as watch:
        for _ in range(4):
            await watch.send_message(m.Watch(m.WatchCreate(bytes(1_200_000))))
            assert "at most 1024 bytes" in (await watch.recv_message()).cancel_reason


@simulated()
async def test_a_call_joins_the_trace_of_its_client(cluster: Cluster) -> None:
    client, spans = cluster.client(), []
    cluster.make_tracer = lambda env: Tracer(env, spans.append)
    cluster.hosts[0].crash()
    cluster.hosts[0].restart()
    await asyncio.sleep(3)
    client.metadata["traceparent"] = f"00-{7:032x}-{9:016x}-01"
    await client.Put(b"a")
    assert {"etcdserverpb.KV/Put", "commit"} <= {span.name for span in spans if span.context.trace_id == 7}


def test_history_is_freed_and_a_restore_keeps_keys_but_skips_revisions() -> None:
    store = open_state(MemoryBase())

    def apply(name: str, *fields: Any) -> etcd.History:
        command = etcd.command_of(SYSTEM_DB, name, etcd.METHODS[name].request(*fields))
        assert isinstance(store.apply(LogIndex(store.applied_index + 1), 0, [command])[0], bytes)
        return etcd.History(store.spaces[SYSTEM_DB])

    apply("LeaseGrant", 5, 1)
    apply("LeaseKeepAlive", 1)
    apply("Expire", 1, 1)  # decided before the renewal, so the lease stays
    for name in ("Put", "DeleteRange", "Put", "DeleteRange"):
        apply(name, b"gone")
    assert list(apply("Collect", 4).keys(etcd.Span(b"a", b"z"), 4)) == [b"gone"]
    apply("Put", b"kept", b"value", 1)
    asyncio.run(founding_mark(store, (NodeId(1),), floor=10**12))
    state = apply("Barrier").state
    assert state.compacted == state.revision == 10**12
    found = apply("Collect", 10**12)
    assert (found.get(b"kept").value, found.state.history_bytes, found.state.oldest) == (b"value", 0, 10**12)
    assert not [name for name in found.names(b"etcd:") if name[0] in b"dvr"]


@simulated(3)
async def test_a_follower_without_watchers_applies_writes_before_the_next_heartbeat(cluster: Cluster) -> None:
    """Serializable reads and new watches see its state as it is."""
    writer, reader = cluster.client(cluster.leader()), cluster.client(cluster.follower())
    for revision in range(2, 12):
        await writer.Put(b"a")
        await asyncio.sleep(0.01)
        assert (await reader.Range(b"a", serializable=True)).header.revision == revision
        if revision == 6:
            async with reader.watch(b"a"):
                pass


@simulated(3)
async def test_a_lease_ends_after_the_time_that_an_import_has_set(cluster: Cluster) -> None:
    client = cluster.client()
    for lease in (1, 2):
        await client.LeaseGrant(60, lease)
        assert [(await client.LeaseSetTime(left_s, lease)).TTL for left_s in (-5, 99, 3)] == [1, 60, 3]
    await asyncio.sleep(2.5)
    assert (await client.LeaseKeepAlive(2)).TTL == 60
    await asyncio.sleep(2)
    assert [(await client.LeaseSetTime(9, lease)).TTL for lease in (1, 2)] == [0, 9]


@simulated()
async def test_the_time_of_a_lease_is_not_logged_in_a_format_that_lacks_it(cluster: Cluster) -> None:
    client, state = cluster.client(), cluster.servers[1].node.first.state
    await client.LeaseGrant(60, 1)
    state.format, index = 3, state.applied_index
    with pytest.raises(GRPCError, match="needs cluster format 4"):
        await client.LeaseSetTime(3, 1)
    assert state.applied_index == index


@pytest.mark.parametrize("silence_s", [0, 3])
@simulated(3)
async def test_a_node_that_has_lost_its_disk_never_says_that_a_key_is_absent(cluster, silence_s):
    await cluster.client().Put(b"leader", b"ann")
    for peer in cluster.hosts[:2]:
        peer.pause()
        asyncio.get_running_loop().call_later(silence_s, peer.resume)
    cluster.hosts[2].wipe()
    cluster.hosts[2].restart()
    client, answers = cluster.client(3), []
    while not answers:
        await asyncio.sleep(0.05)
        with contextlib.suppress(*FAILURES):
            answers.append([one.value for one in (await client.Range(b"leader", serializable=True)).kvs])
    assert answers == [[b"ann"]]
