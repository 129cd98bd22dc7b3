"""Nodes with different declarations never store one key in two places, and can always go back."""

import asyncio

import pytest
from msgspec.structs import replace

from quorate.client import Connection, RemoteExecutor, Rollout
from quorate.kernel import seconds
from quorate.kernel.errors import ConfigError, QuorateError
from quorate.node.server import Keyspace, Placement, Replication
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from quorate.sim.env import make_env

pytestmark = pytest.mark.slow

RANGES = {"orders": Keyspace(prefix="order:", placement=Placement(by="range"))}
LEADERLESS = {"orders": Keyspace(prefix="order:", replication=Replication(by="leaderless", read=1, write=1))}


class Cluster(SimCluster):
    """Three nodes, each with its own configuration."""

    def __init__(self, world, *keyspaces, **options):
        super().__init__(world, node_count=3, **options)
        self.fields = {node: {"keyspaces": one} for node, one in enumerate(keyspaces or [{}] * 3, 1)}
        self.refusals = {}

    def config(self, node):
        return replace(super().config(node), **self.fields[node])

    async def _main(self, env):
        try:
            await super()._main(env)
        except ConfigError as refusal:
            self.refusals[env.node] = str(refusal)

    async def stop_node(self, node):
        self.host_of(node).power_cut()
        self.servers.pop(node, None)
        await asyncio.sleep(0.1)

    async def restart(self, node, keyspaces, **fields):
        await self.stop_node(node)
        self.fields[node] = {"keyspaces": keyspaces, **fields}
        self.refusals.pop(node, None)
        self.host_of(node).start(self._main)
        await asyncio.sleep(2)

    async def ask(self, node, line):
        try:
            connection = await Connection.open(make_env(self.world.lab).streams, self.address_of(node - 1))
            return await connection.request(line.encode().split())
        except QuorateError as error:
            return f"{error.code} {error}"


def simulate(main, *keyspaces, seed=1, **options):
    async def started(cluster):
        cluster.start()
        await asyncio.sleep(2)
        await main(cluster)

    with World(seed) as world:
        world.run(started(Cluster(world, *keyspaces, **options)), timeout=seconds(600))


@pytest.mark.parametrize(("keyspaces", "design"), [(RANGES, "raft"), (LEADERLESS, "multipaxos")])
def test_a_new_prefix_is_served_when_all_nodes_have_it(keyspaces, design):
    async def main(cluster):
        for node in (1, 2):
            await cluster.restart(node, keyspaces)
            assert "have not started with the change" in await cluster.ask(node, "SET order:1 a")
            assert await cluster.ask(node, "INCR other") == node
        assert await cluster.ask(3, "GET order:1") is None
        await cluster.restart(3, keyspaces)
        await asyncio.sleep(3)
        assert [
            await cluster.ask(node, f"SETNX order:{node} a" if design == "raft" else "GET order:1")
            for node in (1, 2, 3)
        ] == [1 if design == "raft" else None] * 3

    simulate(main, design=design, group_count=2)


def test_keys_written_during_the_restarts_stop_the_change_and_all_nodes_go_back():
    async def main(cluster):
        await cluster.restart(1, LEADERLESS)
        await cluster.ask(2, "SET order:1 paid")
        assert "UNREACHABLE" in await cluster.ask(1, "QUORATE.DO KEYSPACE orders SET 1 lost")
        await cluster.restart(2, LEADERLESS)
        assert "1 key, such as 'order:1'" in cluster.refusals[2]
        await cluster.restart(2, {})
        await cluster.restart(1, {})
        assert [await cluster.ask(node, "GET order:1") for node in (1, 2, 3)] == [b"paid"] * 3

    simulate(main)


def test_a_node_that_missed_a_key_finds_it_before_it_serves_the_change():
    async def main(cluster):
        await cluster.stop_node(3)
        await asyncio.sleep(2)
        await cluster.ask(1, "SET order:1 paid")
        for node in (1, 2):
            await cluster.restart(node, RANGES, allow_hidden_keys=("orders",))
        await cluster.restart(3, RANGES)
        assert "such as 'order:1', which were written while" in await cluster.ask(3, "GET order:1")

    simulate(main)


def test_a_removal_waits_for_the_nodes_that_have_the_keys():
    alone = {"orders": replace(LEADERLESS["orders"], replication=Replication(by="leaderless", replicas=1))}

    async def main(cluster):
        await cluster.ask(1, "SET order:1 paid")
        for node in (1, 2, 3):
            await cluster.restart(node, {})
        assert len(cluster.refusals) == 1
        assert {(await cluster.ask(node, "GET order:1")).split()[0] for node in (1, 2, 3)} == {"UNREACHABLE"}
        for node in (1, 2, 3):
            await cluster.restart(node, alone)
        await asyncio.sleep(3)
        assert [await cluster.ask(node, "GET order:1") for node in (1, 2, 3)] == [b"paid"] * 3

    simulate(main, alone, alone, alone)


def test_a_founder_with_another_declaration_refuses_those_keys():
    async def main(cluster):
        assert "declared differently on nodes [2, 3]" in await cluster.ask(1, "SET order:1 a")
        assert await cluster.ask(2, "INCR order:1") == 1

    simulate(main, LEADERLESS, {}, {})


@pytest.mark.parametrize("fields", [{"keyspaces": {}}, {"keyspaces": LEADERLESS, "group_count": 2}])
def test_a_founder_that_cannot_refuse_single_keys_stops(fields):
    with World(1) as world:
        cluster = Cluster(world, {}, LEADERLESS, LEADERLESS)
        cluster.fields[1] = fields
        cluster.start()
        world.run(asyncio.sleep(2), timeout=seconds(10))
        assert list(cluster.stopped) == [1]
        assert "on nodes [2, 3]" in str(cluster.stopped[1])


@pytest.mark.parametrize("seed", range(4))
def test_no_acknowledged_key_is_hidden_while_nodes_lose_power_and_change_back_and_forth(seed):
    async def main(cluster):
        rng, acknowledged = make_env(cluster.world.lab).rng, []
        for step in range(12):
            node = step % 3 + 1 if step < 3 else rng.randrange(1, 4)
            former = cluster.fields[node]["keyspaces"]
            await cluster.restart(node, RANGES if step < 3 * (seed % 2) else rng.choice([{}, RANGES]))
            if node in cluster.refusals:
                await cluster.restart(node, former)
                assert not cluster.refusals
            if step > 1 and await cluster.ask(rng.randrange(1, 4), f"INCR order:{step}") == 1:
                acknowledged.append(step)
            for key in acknowledged[-3:]:
                for reader in (1, 2, 3):
                    assert await cluster.ask(reader, f"GET order:{key}") is not None
        assert acknowledged

    simulate(main, seed=seed)


@pytest.mark.parametrize(("move_in", "is_leader_first"), [(True, False), (False, True)])
def test_a_rollout_adds_a_keyspace_in_ranges(move_in, is_leader_first):
    """Its ranges cannot catch up on the nodes that do not declare it yet, so the rollout must not wait for them."""
    keyspaces = {"orders": replace(RANGES["orders"], move_in=move_in)}

    async def main(cluster):
        async def restart(node, _address=None):
            await cluster.restart(node, keyspaces)

        if is_leader_first:  # by hand; it may lead again
            await restart(cluster.leader())
        admin = RemoteExecutor(make_env(cluster.world.lab), [cluster.address_of(0)], user="admin", password="simulated")
        ask_node = admin.ask_node

        async def slowly(address, args, *rest):  # the new leader has time to found the ranges
            reply = await ask_node(address, args, *rest)
            await asyncio.sleep(2 * (args == [b"QUORATE.DRAIN"]))
            return reply

        admin.ask_node = slowly
        await Rollout(admin, print, seconds(15)).restart(restart)
        await asyncio.sleep(3)
        assert await cluster.ask(1, "INCR order:1") == 1

    simulate(main)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (RANGES, {}),
        pytest.param(RANGES, LEADERLESS, marks=pytest.mark.long),
        pytest.param(LEADERLESS, RANGES, marks=pytest.mark.long),
    ],
)
def test_a_rollout_removes_a_keyspace_or_changes_its_kind(before, after):
    """Only some nodes run its ranges, which then have no leader, so the rollout must not wait for them."""

    async def main(cluster):
        assert await cluster.ask(1, "GET order:1") is None
        admin = RemoteExecutor(make_env(cluster.world.lab), [cluster.address_of(0)], user="admin", password="simulated")
        await Rollout(admin, print, seconds(15)).restart(lambda node, _address: cluster.restart(node, after))
        await asyncio.sleep(3)
        assert await cluster.ask(1, "SET order:1 again") == b"OK"
        assert not cluster.refusals

    simulate(main, before, before, before)
