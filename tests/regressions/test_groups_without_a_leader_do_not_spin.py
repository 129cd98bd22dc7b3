"""Groups of one node share the end of a turn; while they have no leader they must not ask for the next one in turns."""

from quorate.kernel import seconds
from quorate.node.replication import Group
from quorate.node.store import Answer, Command
from quorate.races.cluster import SimCluster
from quorate.sim import World


def test_two_groups_with_waiting_writes_and_no_leader_leave_the_loop_alone() -> None:
    """One node of three runs, and the writes of its second group come one turn after those of the first."""
    with World(1) as world:
        cluster = SimCluster(world, node_count=3, group_count=2)
        cluster.start()
        for host in cluster.hosts[1:]:
            host.crash()
        world.run_for(seconds(0.1))
        incarnation, (server,) = cluster.hosts[0].incarnation, cluster.live().values()
        assert incarnation is not None
        first, second = (replica.group for replica in server.node.replicas.values())

        def write_two(group: Group) -> None:
            for _ in range(2):
                group.write(Command(0, [b"SET", b"k", b"v"]), Answer())

        def write_in_turns() -> None:
            write_two(first)
            incarnation.loop.call_soon(write_two, second)

        incarnation.enter(write_in_turns)
        steps = world.scheduler.step_count
        world.run_for(seconds(0.2))

        assert world.scheduler.step_count - steps < 1_000
        assert first.leader is None
