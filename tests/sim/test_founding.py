"""A cluster is founded once, and its clients stay with it."""

import asyncio
import itertools
import json
from types import SimpleNamespace

import pytest

from quorate.client import Connection, RemoteExecutor
from quorate.client.identity import ClusterIdentity
from quorate.kernel import milliseconds, seconds
from quorate.kernel.errors import ConnectionLost, ForeignData, Unreachable
from quorate.node.replication import Origin
from quorate.node.server.founding import _read_founding
from quorate.node.storage import MemoryDisk, replace_all
from quorate.races.cluster import SimCluster
from quorate.services.tickets.binding import cluster_id_of
from quorate.sim import Atlas, FaultSchedule, Mix, Nemesis, World, make_env
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.fixture
def world():
    with World(3) as world:
        yield world


def started(world, node_count=3, **options):
    cluster = SimCluster(world, node_count=node_count, **options)
    cluster.prefounded.clear()
    cluster.is_damaged = lambda _node: True
    cluster.start()
    return cluster


def ask(cluster, node, *args):
    async def main():
        connection = await Connection.open(make_env(cluster.world.lab).streams, cluster.address_of(node - 1))
        return await connection.request([word.encode() for word in args])

    return cluster.world.run(main())


def with_invoice(world, node_count=3, **options):
    cluster = started(world, node_count, **options)
    world.run_for(seconds(4))
    assert ask(cluster, 1, "INCR", "invoice") == 1
    return cluster


def empty(cluster, *nodes):
    for node in nodes:
        cluster.host_of(node).wipe()
    for node in nodes:
        cluster.host_of(node).restart()
    cluster.world.run_for(seconds(5))


def grown(world, founder_count=1):
    cluster = with_invoice(world, founder_count + 2, founder_count=founder_count)
    for host in cluster.hosts[founder_count:]:
        host.start(cluster._main)
        world.run_for(seconds(1))
        adding = cluster.servers[leader := cluster.leader()].node.members.add(
            host.node, f"{host.ip}:7100", f"{host.ip}:6379"
        )
        world.run(world.result(cluster.host_of(leader).incarnation.loop.create_task(adding)))
    return cluster


def test_a_new_cluster_waits_for_its_last_founder_and_names_it(world):
    cluster = started(world)
    cluster.host_of(3).crash()
    world.run_for(seconds(5))
    with pytest.raises(Unreachable, match=r"waits for nodes \[3\]"):
        ask(cluster, 1, "INCR", "invoice")
    world.at(world.now + milliseconds(10), cluster.host_of(3).restart)
    assert ask(cluster, 2, "INCR", "invoice") == 1
    assert [server.node.links.refused_count for server in cluster.live().values()] == [0, 0, 0]


@pytest.mark.parametrize(
    ("design", "emptied"),
    [
        *(("raft", pair) for pair in itertools.combinations((1, 2, 3), 2)),
        *itertools.product(["multipaxos", "chain", "primary-backup"], [(1, 2)]),
    ],
)
def test_an_emptied_majority_serves_nothing_with_or_without_the_intact_node(world, design, emptied):
    cluster = with_invoice(world, design=design)
    (intact,) = (host for host in cluster.hosts if host.node not in emptied)
    intact.crash()
    empty(cluster, *emptied)
    for reason, change in (("belongs to no cluster", intact.restart), ("was replaced", intact.crash)):
        for node, args in itertools.product(emptied, (["GET"], ["INCR"], ["QUORATE.READ", "LOCAL", "GET"])):
            with pytest.raises(Unreachable, match=reason):
                ask(cluster, node, *args, "invoice")
        change()
        world.run_for(seconds(3))


@pytest.mark.parametrize("design", ["raft", "multipaxos"])
def test_nodes_that_are_emptied_one_by_one_do_not_found_the_cluster_again(world, design):
    """That is a rolling restart without persistent volumes. Only with Raft does each node get its data back."""
    cluster = with_invoice(world, design=design)
    cluster_id = cluster.servers[1].node.info().cluster_id if design == "raft" else ""
    for node in (3, 2, 1):
        empty(cluster, node)
    for host in cluster.hosts:
        host.power_cut()
        host.restart()
    world.run_for(seconds(5))
    assert [server.node.info().cluster_id for server in cluster.live().values()] == [cluster_id] * 3


def test_an_emptied_sole_founder_never_founds_a_cluster_beside_later_members(world):
    cluster = grown(world)
    ids = []
    cluster.on_started = lambda node: ids.append(node.info().cluster_id)
    empty(cluster, 1)
    assert ids in ([""], [cluster.servers[2].node.info().cluster_id])
    assert ask(cluster, 1, "INCR", "invoice") == 2


def test_all_founders_are_emptied_beside_later_members(world):
    cluster = grown(world, 3)
    empty(cluster, 1, 2, 3)
    with pytest.raises(Unreachable, match="was replaced"):
        ask(cluster, 1, "INCR", "invoice")


def test_a_sole_founder_that_was_cut_off_stops_when_a_later_member_reaches_it(world):
    cluster = grown(world)
    world.partitions.isolate(cluster.host_of(1), cluster.hosts)
    empty(cluster, 1)
    world.partitions.heal()
    world.run_for(seconds(3))
    assert isinstance(cluster.stopped.pop(1), ForeignData)
    world.partitions.isolate(cluster.host_of(1), cluster.hosts)
    cluster.host_of(1).restart()
    world.run_for(seconds(3))
    assert isinstance(cluster.stopped[1], ForeignData)


@pytest.mark.parametrize("node", [1, 3])
def test_a_node_that_has_lost_only_the_founding_file_returns(world, node):
    cluster = with_invoice(world)
    host = cluster.host_of(node)
    host.crash()
    host.disk.remove("founding")
    host.restart()
    world.run_for(seconds(3))
    assert ask(cluster, node, "INCR", "invoice") == 2


@pytest.mark.parametrize("node_count", [1, 3])
def test_a_running_client_refuses_the_cluster_that_replaces_its_own(world, node_count):
    cluster, env = started(world, node_count), make_env(world.lab)
    executor = cluster.connect(env).executor
    assert world.run(executor.write([b"INCR", b"invoice"])) == 1
    empty(cluster, *range(1, node_count + 1))
    with pytest.raises(ConnectionLost, match="may have happened; this client joined"):  # it used the old connection
        world.run(executor.write([b"INCR", b"invoice"]))
    for call in (
        executor.write([b"INCR", b"invoice"]),
        executor.in_database(1).read([b"GET", b"invoice"], "local"),
        executor.watch(b"", print),
    ):
        with pytest.raises(Unreachable, match="this client joined the cluster with the id"):
            world.run(call)
    assert world.run(cluster.connect(env).executor.write([b"INCR", b"invoice"])) == 1


@pytest.mark.parametrize("emptied", [(1, 2, 3), (1,)])
def test_a_worker_says_once_why_it_waits(world, caplog, emptied):
    async def handle(_job): ...

    async def start():
        db.queue("q").worker()(handle)
        await db.put("k", 1)

    cluster = started(world)
    db = cluster.connect(make_env(world.lab))
    world.run(start())
    empty(cluster, *emptied)
    world.run_for(seconds(40))
    assert caplog.text.count("workers wait until the data is back") == (len(emptied) == 3)


def test_a_new_client_passes_over_a_node_that_has_not_been_added(world):
    cluster = with_invoice(world, 2, founder_count=1)
    cluster.hosts[1].start(cluster._main)
    world.run_for(seconds(1))
    addresses, env, began = [cluster.address_of(0), cluster.address_of(1)], make_env(world.lab), world.now
    for _ in range(8):
        assert json.loads(world.run(RemoteExecutor(env, addresses).admin([b"STATUS"])))["node"] == 1
        assert world.run(RemoteExecutor(env, addresses).read([b"GET", b"invoice"], "linearizable")) == b"1"
    assert world.now - began < seconds(1)
    assert json.loads(world.run(RemoteExecutor(env, addresses[1:]).admin([b"STATUS"])))["node"] == 2


def test_a_client_that_connects_before_the_founding_learns_its_cluster_too(world):
    cluster = started(world)
    cluster.host_of(3).crash()
    world.at(world.now + milliseconds(500), cluster.host_of(3).restart)
    executor = cluster.connect(make_env(world.lab)).executor
    assert world.run(executor.write([b"INCR", b"invoice"])) == 1
    empty(cluster, 1, 2, 3)
    with pytest.raises(ConnectionLost, match="this client joined"):
        world.run(executor.write([b"INCR", b"invoice"]))


@pytest.mark.parametrize("seed", search(range(150), quick_count=6))
def test_faults_during_the_founding_leave_exactly_one_cluster(seed):
    with World(seed) as world:
        cluster = started(world, 3 + seed % 3)
        hosts = {host.number: host for host in cluster.hosts}
        nemesis = Nemesis(world, hosts, atlas=Atlas(down_max=5))
        mix = Mix(tear=12, skew=0, gap_min=1, gap_max=milliseconds(25), span_min=1, span_max=milliseconds(20))
        nemesis.follow(FaultSchedule.drawn(world.choices.stream("faults"), sorted(hosts), milliseconds(300), mix))
        world.run_for(milliseconds(400))
        nemesis.mend()
        world.run_for(seconds(5))
        assert [ask(cluster, node, "INCR", "invoice") for node in hosts] == list(hosts)
        assert len({server.node.info().cluster_id for server in cluster.live().values()}) == 1


def test_empty_nodes_do_not_found_a_cluster_with_a_restored_one(world, caplog):
    """They would be a majority without its data."""
    cluster = with_invoice(world)
    cluster.administer(3, b"SNAPSHOT", [])
    world.run_for(seconds(1))
    host = cluster.host_of(3)
    host.crash()
    host.disk.remove("founding")
    empty(cluster, 1, 2)
    host.restart()
    world.run_for(seconds(3))
    assert [server.node.info().cluster_id for server in cluster.live().values()] == ["", "", ""]
    assert "restore all founders" in caplog.text


def test_the_first_format_of_the_founding_file_is_read():
    body = b'{"directory":7,"origin":[5,{"1":5,"2":7},false,false]}'
    replace_all(disk := MemoryDisk(), "founding", b"QRFOUND1" + body + bytes.fromhex("967f0e58"))
    assert _read_founding(disk).origin == Origin(5, {1: 5, 2: 7})


@pytest.mark.parametrize("restarted", [(1, 2, 3), (2, 3)])
def test_members_that_were_added_after_the_last_checkpoint_find_each_other_after_a_power_cut(world, restarted):
    cluster = grown(world)
    world.run_for(seconds(1))
    for host in cluster.hosts:
        host.power_cut()
    for node in restarted:
        cluster.host_of(node).restart()
    world.run_for(seconds(5))
    assert ask(cluster, 2, "INCR", "invoice") == 2


def test_a_client_follows_a_restore_and_never_returns():
    identity = ClusterIdentity()
    for cluster_id in (b"a", b"restored-b", b"restored-c"):
        identity.check(None, cluster_id)
    for cluster_id in (b"a", b"restored-b", b"d", b""):
        with pytest.raises(Unreachable, match="joined the cluster with the id restored-c"):
            identity.check(None, cluster_id)


def test_tickets_that_name_another_cluster_make_a_client_look_for_a_restore():
    class Idle(RemoteExecutor):
        """Its last request was before the restore."""

        def __init__(self):
            self._identity, self.request_count = ClusterIdentity(), 0
            self._identity.check(None, b"a")

        async def admin(self, _command):
            self.request_count += 1
            self._identity.check(None, b"restored-b")

    db = SimpleNamespace(executor=Idle())

    found = [asyncio.run(cluster_id_of(db, stored)) for stored in ("", "a", "restored-b", "restored-b")]

    assert (found, db.executor.request_count) == (["a", "a", "restored-b", "restored-b"], 1)
