"""A simulated cluster writes as the first release did, is killed, and continues with today's code under faults."""

import asyncio
import random

import pytest

from quorate.kernel import seconds
from quorate.node.replication import STAMP, group
from quorate.node.server import Node, Storage
from quorate.node.server.formats import Formats
from quorate.node.store import BATCHES, OK, Answer, Batch, Command, FirstRelease
from quorate.node.store.state.checkpoint_format import decode_meta
from quorate.protocols.ordering import Propose
from quorate.races.cluster import cluster as simulated
from quorate.sim import World
from tests.releases import workload

pytestmark = pytest.mark.slow
STORAGE = Storage(checkpoint_entry_count=8, trailing_entry_count=2, reserve_bytes=0, free_bytes_min=0)


def make_node(env, config, **rest):
    node = Node(env, config, **rest)
    node.formats.initial, node.formats.first_value_bytes_max = 1, 100
    return node


def crash(cluster, host):
    host.crash()
    cluster.servers.pop(host.node, None)


async def write(cluster, rng, phase, send):
    """Send random commands and two numbered writes to random nodes, while nodes crash and restart."""
    for number in range(100):
        host = rng.choice(cluster.hosts)
        if rng.random() < 0.03:
            crash(cluster, host)
            host.restart()
        if server := cluster.live().get(host.node):
            key, args = b"%b%d" % (phase, number), workload.random_args(rng)
            commands = [Command(0, [b"PING"] if args == [b"FLUSHALL"] else args)]
            commands += [Command(2, [b"PFADD", key, b"unknown to the first release"]), Command(3, [b"SET", key, b""])]
            host.incarnation.enter(send, server.node, key, commands)
        await asyncio.sleep(0.03)


def propose_as_first_release(node, _key, commands):
    stamp = STAMP.pack(node.env.clock.wall_ns() // 1_000_000, 1, 0)
    node.first.host.call(Propose((stamp + BATCHES.encode(Batch(commands)),), 1 << 40))


def keys_of(server, db):
    return set(server.node.first.query(Command(db, [b"KEYS", b"*"])))


async def upgrade(cluster, rng, monkeypatch):
    def send(node, key, commands):
        answers[key] = [Answer() for _ in commands]
        for command, answer in zip(commands, answers[key], strict=True):
            node.write(command, answer)

    answers = {}
    with monkeypatch.context() as first_release:
        first_release.setattr(group, "LATER_VERSION", 0)
        first_release.setattr(Formats, "look", lambda _self: None)
        cluster.start()
        await write(cluster, rng, b"old", propose_as_first_release)
        crash(cluster, rng.choice(cluster.hosts))
        await write(cluster, rng, b"late", propose_as_first_release)
        applied = {key for server in cluster.live().values() for key in keys_of(server, 3)}
        for host in cluster.hosts:
            crash(cluster, host)
    for host in cluster.hosts:
        host.restart()
    await write(cluster, rng, b"new", send)
    await asyncio.sleep(4)
    for node in cluster.live():
        cluster.administer(node, b"SNAPSHOT", [])
    await asyncio.sleep(0.5)
    bases = [server.node.first.base for server in cluster.live().values()]
    images = [(decode_meta(base.meta), list(base.scan(b"", None))) for base in bases]
    assert (images, images[0][0].format) == ([images[0]] * 3, FirstRelease.NEXT_FORMAT)
    known, kept = (keys_of(cluster.live()[1], db) for db in (2, 3))
    acknowledged = {key for key, (_, _, answer) in answers.items() if answer.reply == OK}
    assert applied and acknowledged and applied | acknowledged <= kept
    assert known == {key for key in kept if key.startswith(b"new")}, "each entry has the meaning of its author"


@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 60), marks=pytest.mark.long)], ids=["few", "many"])
def test_replicas_are_equal_after_the_upgrade_and_no_write_is_lost(monkeypatch, seeds):
    monkeypatch.setattr(simulated, "Node", make_node)
    for seed in seeds:
        with World(seed) as world:
            cluster = simulated.SimCluster(world, node_count=3, storage=STORAGE)
            world.run(upgrade(cluster, random.Random(seed), monkeypatch), timeout=seconds(100))
