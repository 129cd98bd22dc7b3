"""The number of conflicts between two leaders, predicted and counted."""

from collections.abc import Iterator
from functools import partial
from random import Random

from quorate.kernel import SECOND, Duration, NodeId, Record, milliseconds, seconds
from quorate.protocols.leaderless import Batch, LeaderlessConfig, Put, Request, rule_named, topology_of
from quorate.protocols.multi_leader import MultiLeader
from quorate.sim import CoreCluster, DiskPolicy, LinkPolicy, World

_NODES = (NodeId(1), NodeId(2))
_RULE = rule_named("siblings")
_RATE = 5
_SPAN_S = 40


def conflicts() -> Iterator[str]:
    """Write one key in two data centres at several distances."""
    yield f"Two leaders write one key a = b = {_RATE} times per second, at random times, for {_SPAN_S} s."
    yield "Two writes conflict if neither has seen the other. With a one-way delay d, 2·a·b·d pairs per second do."
    yield "     d  predicted  counted"
    for delay_ms in (10, 40, 150):
        yield f"{delay_ms:3} ms {2 * _RATE**2 * delay_ms * _SPAN_S // 1000:10} {count_conflicts(delay_ms):8}"


def count_conflicts(delay_ms: int) -> int:
    """Return the number of pairs of concurrent writes in one simulated run."""
    made = dict.fromkeys(_NODES, 0)
    # Pairs of writes of which one has seen the other.
    ordered_count = 0

    def write(node: NodeId, other: NodeId) -> None:
        """Replace the siblings of the key. Each value holds the numbers of writes that it includes, by node."""
        nonlocal ordered_count
        host = cluster.hosts[node]
        cell = host.machine.cells.get(b"key", b"")
        seen_count = max((int(value.split()[other - 1]) for value in _RULE.seen(cell).values), default=0)
        ordered_count += seen_count
        made[node] += 1
        value = b"%d %d" % tuple((made | {other: seen_count}).values())
        host.call(Batch((Request(made[node], b"key", Put(value), context=_RULE.token(cell)),), host.wall_ns()))

    link = LinkPolicy(latency=milliseconds(delay_ms), jitter=Duration(0))
    with World(1, link=link, disk=DiskPolicy(sync_min=Duration(1), sync_max=Duration(1))) as world:
        cluster = CoreCluster(world, _make, _NODES)
        cluster.start()
        rng = world.choices.random("writes")
        for pair in (_NODES, _NODES[::-1]) * (_RATE * _SPAN_S):
            world.at(SECOND + rng.randrange(seconds(_SPAN_S)), partial(write, *pair))
        world.run_for(seconds(_SPAN_S + 1))
    return (_RATE * _SPAN_S) ** 2 - ordered_count


def _make(node: NodeId, records: list[Record], rng: Random) -> MultiLeader:
    config = LeaderlessConfig(node=node, topology=topology_of(_NODES, replica_count=2))
    return MultiLeader(config, records, rng, rule=_RULE)
