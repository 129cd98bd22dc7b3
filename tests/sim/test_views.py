"""Primary-backup, chain replication and CRAQ in the whole server, in campaigns and in comparisons."""

import asyncio

import msgspec
import pytest

from quorate.client import RemoteExecutor
from quorate.client.wire import Connection
from quorate.kernel import seconds
from quorate.kernel.errors import ConfigError, DefiniteError, Unreachable
from quorate.lab.campaigns import SimOptions, run_one
from quorate.lab.compare import CompareOptions, parse_design, run_plan
from quorate.lab.compare.card import make_card
from quorate.lab.compare.pacelc import derive
from quorate.node.server import Config
from quorate.node.server.config.loader import check
from quorate.races.cluster.cluster import ADMIN_PASSWORD, PEER_PORT, REDIS_PORT, SimCluster
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow


@pytest.fixture
def world():
    with World(1) as made:
        yield made


async def ask(cluster, node, text):
    connection = await Connection.open(make_env(cluster.world.lab).streams, cluster.address_of(node - 1))
    try:
        return await connection.request(text.encode().split())
    finally:
        connection.close()


def test_every_machine_of_a_pair_can_be_replaced(world):
    cluster = SimCluster(world, node_count=5, founder_count=3, design="primary-backup")
    cluster.start()
    addresses = [cluster.address_of(place) for place in range(5)]
    executor = RemoteExecutor(make_env(world.lab), addresses, user="admin", password=ADMIN_PASSWORD)

    async def admin(text):
        return await executor.admin(text.encode().split())

    async def main():
        await asyncio.sleep(2)
        for _ in range(100):  # so that the new backup needs a snapshot
            await ask(cluster, 1, "INCR n")
        for text in ("GET n", "INCR n", "QUORATE.READ LOCAL GET n"):
            with pytest.raises(Unreachable, match="witness"):
                await ask(cluster, 3, text)
        with pytest.raises(DefiniteError, match="not a replica that is in sync"):
            await admin("TRANSFER 3")
        for old, new in ((1, 4), (3, 5)):
            cluster.host_of(old).crash()
            await asyncio.sleep(2)
            await admin(f"MEMBERS REMOVE {old}")
            host = cluster.host_of(new)
            cluster._founder_count = new - 1  # its file lists all earlier nodes
            host.start(cluster._main)
            await admin(f"MEMBERS ADD {new} {host.ip}:{PEER_PORT} {host.ip}:{REDIS_PORT}")
            await asyncio.sleep(2)
        assert [member[b"part"] for member in await admin("MEMBERS")] == [b"voter", b"voter", b"witness"]
        cluster.host_of(2).crash()
        await asyncio.sleep(2)
        assert await ask(cluster, 4, "INCR n") == 101
        assert (cluster.servers[4].node.first.snapshots.received_count, await ask(cluster, 4, "WAIT 1 10")) == (1, 0)

    world.run(main(), timeout=seconds(100))


def test_an_idle_primary_removes_its_backup_without_an_election(world):
    """The view is written by a timer. That write once waited for a turn that nothing requested."""
    cluster = SimCluster(world, node_count=3, design="primary-backup")
    cluster.start()
    world.run_for(seconds(3))
    machine = cluster.servers[cluster.leader()].node.first.machine
    term, (primary, backup) = machine.term, machine.view.replicas
    cluster.host_of(backup).crash()
    while machine.view.replicas != (primary,) and world.now < seconds(5):
        world.run_for(seconds(0.01))
    world.run_for(seconds(0.03))
    assert (machine.term, machine.view.replicas, machine.commit_index) == (term, (primary,), machine.view.index)


def test_lost_writes_leave_no_trace_even_if_a_checkpoint_was_requested(world):
    cluster = SimCluster(world, node_count=3, design="primary-backup:mode=async")
    cluster.start()

    async def main():
        await asyncio.sleep(2)
        primary = cluster.leader()
        assert [await ask(cluster, primary, text) for text in ("INCR n", "WAIT 1 100")] == [1, 1]
        for other in {1, 2, 3} - {primary}:
            world.partitions.cut(cluster.host_of(primary).number, cluster.host_of(other).number)
        assert [await ask(cluster, primary, text) for text in ("INCR n", "WAIT 1 100")] == [2, 0]
        cluster.administer(primary, b"SNAPSHOT", [])
        await asyncio.sleep(3)
        world.partitions.heal()
        await asyncio.sleep(6)
        assert [await ask(cluster, node, "GET n") for node in (1, 2)] == [b"1", b"1"]

    world.run(main(), timeout=seconds(100))


@pytest.mark.parametrize("level", ["core", "loop"])
@pytest.mark.parametrize("design", ["primary-backup:mode=semi-sync", "craq:witnesses=1"])
def test_a_run_with_faults_passes(design, level):
    outcome = run_one(SimOptions(seed=2, level=level, design=design, node_count=3, span=seconds(4)))
    assert not outcome.is_failed, outcome.sentence


def runs_of(design, node_count):
    options = CompareOptions(designs=(design,), scenarios=("none", "majority"), node_count=node_count, rate=40)
    return list(map(run_plan, options.plans()))


@pytest.mark.parametrize(
    ("design", "node_count", "letters"),
    [
        ("chain", 3, "PC/EC"),
        ("primary-backup:reads=local", 3, "PC/EL"),
        ("leaderless:sloppy", 5, "PA/EC"),
        ("leaderless:r=1,w=1", 3, "PA/EL"),
    ],
)
def test_all_four_pacelc_combinations_are_measured(design, node_count, letters):
    runs = runs_of(design, node_count)
    assert derive(runs).text == letters
    if letters.startswith("PC"):
        assert [row for row in make_card(parse_design(design), runs).predictions if not row.is_within] == []


@pytest.mark.parametrize(
    ("options", "keyspace", "reason"),
    [
        ({"mode": "fast"}, {}, "mode must be one of sync, semi-sync, async, got 'fast'"),
        ({"witnesses": 2}, {}, "failover needs two nodes with data"),
        ({"by": "craq", "witnesses": -1}, {}, "witnesses must be between 0 and 1"),
        ({"write": 3}, {}, "write must be between 1 and 2"),
        ({"write": 2, "mode": "async"}, {}, "needs mode sync"),
        ({"by": "chain", "mode": "async"}, {}, "has no option 'mode'"),
        ({"mode": "async"}, {"consistency": "linearizable"}, "is not linearizable"),
        ({}, {"replication": {"by": "leaderless"}}, "witnesses = 0"),
    ],
)
def test_an_invalid_declaration_is_refused_with_the_reason(options, keyspace, reason):
    fields = {
        "node": 1,
        "data": "data",
        "peers": {node: f"127.0.0.1:{7100 + node}" for node in (1, 2, 3)},
        "replication": {"by": "primary-backup", **options},
        "keyspaces": {"one": {"database": 1, **keyspace}},
    }
    with pytest.raises(ConfigError, match=reason):
        check(msgspec.convert(fields, Config))
