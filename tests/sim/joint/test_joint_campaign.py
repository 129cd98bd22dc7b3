"""The campaign of joint commits, and bugs that it must find. Each is one changed expression in production code."""

import pytest

from quorate.kernel import marks
from quorate.node.server.ranges import joint
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.joint import JointCommit
from quorate.node.server.ranges.joint_parts import Part
from quorate.node.store import decisions
from tests.searches import search
from tests.sim.joint.campaign import run_campaign
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

# Name → the function, and its right and its wrong text.
BUGS = {
    "a late decision is accepted": (decisions._decide, "born_at(part.id) <=", "1 << 63 <="),
    "a question does not refuse the transaction": (decisions._outcome, "if not record and", "if False and"),
    "a decision leaves no record": (decisions._decide, "RECORD_PREFIX + part.id", "CLOCK_PREFIX + part.id"),
    "the ranges commit although the group's part has failed": (
        decisions._decide,
        "return replies",
        "replies = [0] * 50",
    ),
    "commit times do not increase": (decisions._decide, "decided_until(store) + 1,", "0,"),
    "a recovery takes the votes for the outcome": (Gateway.recover, "group=group", "group=0"),
    "records are never removed": (Gateway._after_resolve, "if coordinator.group:", "if False:"),
    "a record is removed before the ranges have resolved": (
        Gateway.finish,
        "coordinator.conclude(time)",
        "coordinator.conclude(time); self._recorded.setdefault(coordinator.group, []).append(coordinator)",
    ),
    "a decision in doubt is aborted": (joint._is_in_doubt, 'error.code == "SESSION" or', "False and"),
    "a decision bypasses the session": (JointCommit._decide, "args, self._key)", "args, None)"),
    "a refusal bypasses the session": (JointCommit._refuse, "if self._key is None or", "if True or"),
    "a repeated request commits its own parts too": (
        joint._finish,
        "times.get(coordinator.id, 0)",
        "max(times.values(), default=0)",
    ),
    "a read of the local copy is not compared": (Part.maybe_write_blindly, "Keys(compared)", "Keys()"),
    "a write without a request ignores versions": (Part.maybe_write_blindly, "!= watch.version", "is None"),
}


@pytest.mark.parametrize("seed", search(range(1, 61), quick_count=0))
def test_every_effect_happens_once_and_nothing_leaks(seed, monkeypatch):
    assert run_campaign(seed, monkeypatch).total() > 0


def test_ranges_ask_the_group_after_a_failure(monkeypatch):
    with (
        marks.expect("ranges: asked the group, which had committed"),
        marks.expect("ranges: asked the group, which had not decided"),
    ):
        run_campaign(2, monkeypatch, item_count=5)


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_the_bug_is_found(name, monkeypatch):
    plant(monkeypatch, *BUGS[name])
    with pytest.raises(AssertionError, match=r"effects of|ledger|a reader saw|its snapshot|leaked|sums"):
        _ = [run_campaign(seed, monkeypatch) for seed in range(2, 8)]
