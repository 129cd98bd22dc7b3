"""The fixed cost of a batch, counted in turns of the event loop."""

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.node.server import Storage
from quorate.node.store import OK, Answer, Command
from quorate.races.cluster import SimCluster
from quorate.sim import DiskPolicy, World

WRITE_COUNT = 100


@pytest.mark.parametrize(("inline_bytes_max", "leader_count", "follower_count"), [(1 << 18, 2, 1), (0, 2, 2)])
def test_a_write_takes_few_turns_and_waits_for_no_timer(
    inline_bytes_max: int, leader_count: int, follower_count: int
) -> None:
    """A request for a turn that is missing would go unnoticed elsewhere, because the next heartbeat makes up for it."""
    with World(1, disk=DiskPolicy(sync_max=milliseconds(0.2))) as world:
        storage = Storage(free_bytes_min=0, reserve_bytes=4 << 10, inline_sync_bytes_max=inline_bytes_max)
        cluster = SimCluster(world, node_count=3, storage=storage)
        cluster.start()
        world.run_for(seconds(2.13))  # between the periodic timers
        nodes = [server.node for server in cluster.live().values()]
        leader = next(node for node in nodes if node.first.group.is_leader)
        for node in nodes:
            node.timings.declare(["turn"])
        answers: list[Answer] = []

        def write() -> None:
            if len(answers) < WRITE_COUNT:
                answers.append(Answer(lambda: leader.env.clock.call_soon(write)))
                leader.write(Command(0, [b"SET", b"k", b"v"]), answers[-1])

        cluster.hosts[leader.env.node - 1].incarnation.enter(write)
        world.run_for(milliseconds(2))
        assert answers[0].reply == OK, "the first write brings the followers no commit, which would cause a turn"
        world.run_for(milliseconds(WRITE_COUNT))

        assert [answer.reply for answer in answers] == [OK] * WRITE_COUNT
        for node in nodes:
            turn_count = sum(node.timings.histograms["turn", ""].counts)
            assert round(turn_count / WRITE_COUNT) == (leader_count if node is leader else follower_count)
