"""A first start writes several frames to the log. A node must recover from each prefix of them."""

import asyncio

import pytest

from quorate.kernel import seconds
from quorate.node.server import Keyspace, Placement, Replication
from quorate.node.storage import WriteAheadLog
from quorate.protocols.ordering import DESIGNS, Design
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env
from quorate.sim.running import running_incarnation
from tests.searches import search

pytestmark = pytest.mark.slow

KEYSPACES = {
    "leaderless": Keyspace(replication=Replication("leaderless"), prefix="k"),
    "multi-leader": Keyspace(replication=Replication("multi-leader"), prefix="k"),
    "ranges": Keyspace(Placement("range"), prefix="k"),
}


def restart_after(frame_count, monkeypatch, **options):
    """Restart all nodes with only their first frames, and use them. Return whether a node has lost a frame."""

    def append_or_lose(wal, group, records):
        incarnation = running_incarnation()
        if incarnation not in first_runs or wal.last_ordinal < frame_count:
            return append(wal, group, records)
        cut.add(incarnation)
        return frame_count + 1  # it never becomes stable

    async def use(value):
        db = cluster.connect(make_env(world.lab))
        old = await db.execute("GET", "k")
        await db.execute("SET", "k", value)
        await asyncio.sleep(1)
        await db.close()
        return old

    append, cut = WriteAheadLog.append, set()
    with World(1) as world, monkeypatch.context() as patch:
        cluster = SimCluster(world, **options)
        cluster.start()
        first_runs = [host.incarnation for host in cluster.hosts]
        patch.setattr(WriteAheadLog, "append", append_or_lose)
        world.run_for(seconds(2))
        for old, new in ((None, b"1"), (b"1", b"2")):
            for host in cluster.hosts:
                host.power_cut()
                host.restart()
            world.run_for(seconds(4))
            assert world.run(use(new)) == old
            assert len(cluster.live()) == len(cluster.hosts)
            assert not cluster.stopped
    return bool(cut)


@pytest.mark.parametrize("name", search([*KEYSPACES, *DESIGNS], quick_count=1))
def test_a_cluster_recovers_from_each_prefix_of_its_first_frames(name, monkeypatch):
    if name in KEYSPACES:
        options = {"node_count": 3, "keyspaces": {"space": KEYSPACES[name]}}
    else:
        options = {"node_count": Design.parse(name).machine.NODE_COUNTS[0], "design": name}
    for frame_count in range(16):
        if not restart_after(frame_count, monkeypatch, **options):
            break
    assert frame_count > 0
