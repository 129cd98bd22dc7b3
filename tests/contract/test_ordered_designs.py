"""Every registered ordered protocol, in the same server and under the same faults."""

import asyncio

import pytest

from quorate.kernel import seconds
from quorate.kernel.errors import ConfigError, Refused, UsageError
from quorate.lab.campaigns import SimOptions, check_design, run_one
from quorate.node.server import Storage
from quorate.node.server.config import load
from quorate.protocols.ordering import DESIGNS, Design
from quorate.races.cluster import SimCluster
from quorate.sim import ProgramFailed, World, make_env

pytestmark = pytest.mark.slow
SMALL = Storage(
    checkpoint_entry_count=5, trailing_entry_count=0, segment_bytes_max=4 << 10, reserve_bytes=4 << 10, free_bytes_min=0
)


def started(world, design):
    cluster = SimCluster(world, node_count=Design.parse(design).machine.NODE_COUNTS[0], design=design, storage=SMALL)
    cluster.start()
    return cluster


async def put_all(world, cluster, numbers):
    db = cluster.connect(make_env(world.lab))
    for number in numbers:
        await db.put(f"k{number}", b"v")
    await asyncio.sleep(0.5)
    await db.close()


@pytest.mark.parametrize("design", [*DESIGNS, "multipaxos:write=1"])
def test_the_contract_holds_under_faults(design):
    outcome = run_one(SimOptions(seed=3, level="core", design=design, span=seconds(2)))
    assert (outcome.kind, outcome.sentence) == ("", "")


@pytest.mark.parametrize("design", DESIGNS)
def test_a_server_recovers_from_checkpoints_and_a_snapshot(design):
    with World(1) as world:
        cluster = started(world, design)
        world.run(put_all(world, cluster, range(2)))
        cluster.hosts[1].crash()
        world.run(put_all(world, cluster, range(2, 20)))
        cluster.hosts[1].restart()
        world.run_for(seconds(2))
        assert cluster.servers[2].node.info().counters["snapshots_received"] > 0
        for host in cluster.hosts:
            host.crash()
            host.restart()
        world.run(put_all(world, cluster, [20]))
        nodes = [server.node for server in cluster.live().values() if not server.node.first.is_witness]
        assert [node.first.state.key_counts()[0] for node in nodes] == [21] * max(2, len(nodes))
        assert nodes[-1].info().design == design


@pytest.mark.parametrize(
    ("before", "after"), [("raft", "multipaxos"), ("multipaxos", "raft"), ("multipaxos", "multipaxos:write=3")]
)
def test_a_directory_of_another_design_is_refused(before, after):
    with World(1) as world:
        cluster = started(world, before)
        world.run(put_all(world, cluster, range(8)))
        cluster.design = Design.parse(after)
        cluster.hosts[0].crash()
        cluster.hosts[0].restart()
        with pytest.raises(ProgramFailed, match=f"written by {before}.* configuration has {after}"):
            world.run_for(seconds(1))


def test_peers_with_other_quorums_and_changes_of_members_are_refused():
    with World(1) as world:
        cluster = started(world, "multipaxos")
        cluster.hosts[2].crash()
        world.run_for(seconds(0.1))
        cluster.design = Design.parse("multipaxos:write=1")
        cluster.hosts[2].restart()
        world.run_for(seconds(1))
        node = cluster.servers[1].node
        assert [peer.reachable for peer in node.info().peers] == [True, False]
        with pytest.raises(Refused, match="multipaxos cannot change its members"):
            node.members.require_changeable()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('replication = { by = "zab" }', "'zab' is not known; known are raft, "),
        ("replication = { write = 2 }", "raft has no option 'write'"),
        ('replication = { by = "multipaxos", write = "all" }', "must be a whole number"),
        ('replication = { by = "multipaxos", write = 5 }', "between 1 and the number of nodes, 4, got 5"),
        ('replication = { by = "multipaxos", write = 2, elect = 2 }', "do not overlap on 4 nodes"),
        ('replication = { by = "multipaxos" }\njoin = true', "join: multipaxos cannot"),
        ('replication = { by = "scp", trust = "2 of (1 2 3 4)" }', r"\(1 2\) and \(3 4\) do not intersect"),
        ('replication = { by = "scp", trust = "7: 1 of (1)" }', "only for the nodes 1 2 3 4"),
        ('keyspaces.a.replication = { by = "multipaxos" }', "move the line to the top level"),
    ],
)
def test_a_wrong_configuration_is_explained(line, message):
    with pytest.raises(ConfigError, match=message):
        load(f'node = 1\ndata = "d"\npeers = {{ 1 = "a:1", 2 = "b:1", 3 = "c:1", 4 = "d:1" }}\n{line}')


@pytest.mark.parametrize(("level", "bug"), [("ranges", None), ("core", "figure-8")])
def test_a_simulation_that_would_not_test_the_design_is_refused(level, bug):
    with pytest.raises(UsageError, match="needs --"):
        check_design("multipaxos", (level,), 0, bug)
