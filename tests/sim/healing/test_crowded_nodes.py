"""Clients find a node that serves them after a leak of connections, and after a mistyped address."""

import pytest

from quorate.client import Connection
from quorate.node.server import Limits
from tests.sim.healing.bed import running

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("free_node", [1, 2, 3])
def test_full_nodes_are_reported_and_clients_use_the_free_one(free_node):
    with running(keyspaces={}, group_count=1) as bed:
        for node in sorted({1, 2, 3} - {free_node}):
            bed.changes[node] = {"limits": Limits(client_count_max=4)}
            bed.servers[node].reconfigure(bed.config(node))
            for _ in range(4):
                bed.world.run(Connection.open(bed.env.streams, bed.address_of(node - 1)))
        assert bed.world.run(bed.executor().read([b"EXISTS", b"a"], "linearizable")) == 0
        assert [node for node in (1, 2, 3) if not bed.node(node).info().deadlines] == [free_node]


def test_a_corrected_address_replaces_the_mistyped_one():
    with running(3, 1, keyspaces={}, group_count=1) as bed:
        for node in (1, 2, 3):
            bed.changes[node] = {"redis": {one: bed.addresses(one)[2] for one in (1, 2, 3)}}
            bed.host_of(node).crash()
            bed.host_of(node).restart()
        bed.wait(3)
        node, peer, redis = bed.addresses(4)
        bed.members("ADD", node, peer, f"{bed.host_of(node).ip}:1")
        bed.members("ADD", node, peer, redis)
        bed.wait(1)
        assert {bed.node(one).members.redis_address(node) for one in (1, 2, 3)} == {redis}
