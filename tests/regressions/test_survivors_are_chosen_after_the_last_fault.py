"""What faults leave unfinished must not fail a correct system in the second phase of a run."""

import pytest

from quorate.kernel import MILLISECOND, NodeId, seconds
from quorate.kernel.errors import SyncFailed
from quorate.lab.campaigns import SimOptions
from quorate.lab.campaigns.aims import AIM_NAMES
from quorate.lab.campaigns.conditions import draw_conditions
from quorate.lab.campaigns.core_run import CoreRun
from quorate.lab.campaigns.server_run import LoopRun
from quorate.protocols.ordering import Reconfigure
from quorate.sim import Choices, FaultSchedule, World, choose_quorum


class _DisksFailAtTheEnd(LoopRun):
    def _end_faults(self) -> None:
        for node, server in self.cluster.live().items():
            incarnation = self.cluster.host_of(node).incarnation
            assert incarnation is not None
            incarnation.enter(server.node.fail, SyncFailed("log: sync failed"))
        super()._end_faults()


@pytest.mark.slow
def test_a_node_whose_sync_failed_just_before_the_faults_end_is_restarted() -> None:
    """It still runs when the survivors are chosen, and stops a moment later."""
    options = SimOptions(seed=1, span=seconds(0.5), faults=FaultSchedule())
    world = World(options.seed)
    conditions = draw_conditions(world.choices, AIM_NAMES, {"has_chores": False, "sync_error": 0.0}, 3)

    with world:
        run = _DisksFailAtTheEnd(options, world, conditions)
        run.run()
        assert len(run.cluster.live()) >= 2


class _LeaderPausesAtTheEnd(CoreRun):
    def _second_phase(self) -> None:
        leader = self.cluster.leader
        assert leader is not None
        kept = choose_quorum(self.nodes, Choices(self.options.seed).stream("quorum"))
        doomed = next(node for node in self.nodes if node not in kept)
        host = self.hosts[leader]
        host.pause()
        host.call(Reconfigure((NodeId(doomed),), (), 1))
        super()._second_phase()


def test_a_change_of_members_that_waits_at_a_paused_leader_counts_when_survivors_are_chosen() -> None:
    """The new configuration needs the very node that would have been left dead."""
    options = SimOptions(seed=1, level="core", span=seconds(2), faults=FaultSchedule())
    world = World(options.seed)
    conditions = draw_conditions(world.choices, AIM_NAMES, {"has_operator": False}, 3)

    with world:
        _LeaderPausesAtTheEnd(options, world, conditions).run()
    assert world.now > 500 * MILLISECOND
