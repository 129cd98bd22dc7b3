"""Two- and three-phase commit: campaigns, costs, and rules that random faults rarely reach."""

from random import Random

import pytest

from quorate.check.explore import explore
from quorate.kernel import Called, Persist, Received, Send, TimerFired
from quorate.kernel.errors import ConfigError, UsageError
from quorate.lab.campaigns import SimOptions, check_design, run_one
from quorate.lab.campaigns.marks import DESIGN_MARKS
from quorate.lab.compare import compare_commit
from quorate.lab.explore import ExploreOptions, filled, make_explorable
from quorate.protocols.commit import TIMEOUT, CommitConfig, TwoPhase, protocols
from quorate.protocols.commit import messages as m


@pytest.mark.slow
@pytest.mark.parametrize("design", protocols())
def test_outcomes_are_atomic_and_are_reached_when_the_design_promises_it(design):
    outcomes = [run_one(SimOptions(seed=seed, level="core", design=design)) for seed in range(1, 121)]
    assert [(one.options.command, one.sentence) for one in outcomes if one.is_failed] == []
    reached = {name for one in outcomes for name in (*one.marks, *one.operations)}
    assert reached >= {*DESIGN_MARKS[design], "committed", "aborted"}


@pytest.mark.slow
def test_costs_are_as_predicted():
    """Run `quorate lab compare commit` to see which one is not."""
    assert compare_commit()[1]


@pytest.mark.parametrize(
    ("node", "events", "written", "sent"),
    [
        pytest.param(
            1, [Called(m.Begin()), TimerFired(TIMEOUT)], [], [m.Prepare(), m.Decision("aborted")], id="presumed"
        ),
        pytest.param(2, [Called(m.Refuse()), Received(1, m.Prepare())], ["aborted"], [m.Decision("aborted")], id="no"),
        pytest.param(2, [Received(1, m.Prepare()), Called(m.Refuse())], ["prepared"], [m.Yes()], id="yes is final"),
        pytest.param(2, [Received(1, m.Ask())], ["aborted"], [m.Decision("aborted")], id="asked before its vote"),
        pytest.param(1, [Received(2, m.Yes())], [], [], id="votes for an earlier life"),
        pytest.param(2, [Received(9, m.Decision("committed"))], [], [], id="stranger"),
    ],
)
def test_a_node_writes_and_sends_exactly_this(node, events, written, sent):
    machine = TwoPhase(CommitConfig(node=node, nodes=(1, 2)), [], Random(0))
    effects = [effect for event in events for effect in machine.step(event, now=0)]
    assert [effect.records[0].phase for effect in effects if isinstance(effect, Persist)] == written
    assert [effect.message for effect in effects if isinstance(effect, Send)] == sent


def test_a_coordinator_that_has_proposed_commit_is_in_doubt():
    machine = protocols()["2pc-replicated"](CommitConfig(node=1, nodes=(1, 2)), [], Random(0))
    for event in (Called(m.Begin()), Received(2, m.Yes()), TimerFired(TIMEOUT), Received(2, m.Ask())):
        machine.step(event, now=0)
    assert machine.outcome is None


@pytest.mark.parametrize("nodes", [(1,), (2, 3), (1, 2, 2), (1, 1, 2)])
def test_wrong_nodes_are_refused(nodes):
    with pytest.raises(ConfigError, match="each once"):
        TwoPhase(CommitConfig(node=1, nodes=nodes), [], Random(0))


@pytest.mark.parametrize(("level", "node_count", "message"), [("loop", 3, "--level core"), ("core", 1, "2 nodes")])
def test_impossible_campaigns_are_refused(level, node_count, message):
    with pytest.raises(UsageError, match=message):
        check_design("2pc", (level,), node_count, None)


@pytest.mark.long
def test_commitment_with_simple_broadcast_has_its_published_number_of_states():
    made = make_explorable(filled(ExploreOptions(name="acp-sb", node_count=3)))
    result = explore(made.system, made.properties)
    assert result.holds
    assert result.state_count == 54_944
