"""The card on real processes: the same load and the same questions as in simulation."""

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.lab.compare import RunPlan, parse_design
from quorate.lab.compare.card import make_card
from quorate.lab.compare.plan import Load, Timeline
from quorate.lab.compare.real import run_real
from tests.bounds import check_bound
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]


SHORT = Timeline(calm=seconds(0.4), harm=seconds(2.4), healed=seconds(0.4))
LOAD = Load(rate=60.0, key_count=4, timeout=milliseconds(600))


@pytest.mark.bounds
def test_the_cut_off_leader_serves_no_client_and_the_others_go_on() -> None:
    """Three processes, the leader cut off: refused on its side, served on the other, nothing lost."""
    plan = RunPlan(design=parse_design("raft"), scenario="majority", node_count=3, timeline=SHORT, load=LOAD)
    found = run_real(plan)
    minority, majority = found.sides
    assert minority.writes.late_served == 0
    assert found.judgement.strongest == "linearizable"
    assert found.lost == []
    expect_in_time(minority.writes.late_asked and majority.writes.late_asked, "late requests on each side")
    expect_in_time(majority.writes.late_served and found.acknowledged_count > 3, "the writes of the majority")
    check_bound(majority.writes.late_share > 0.9, "90 % of the majority's writes within their timeout")
    assert make_card(plan.design, [found]).letters.under_partition == "PC"


@pytest.mark.bounds
def test_one_replica_serves_both_sides_and_is_stale() -> None:
    """Three processes with a leaderless keyspace, r = w = 1: both sides go on, apart, and meet again without loss."""
    design = parse_design("leaderless:r=1,w=1")
    found = run_real(RunPlan(design=design, scenario="minority", node_count=3, timeline=SHORT, load=LOAD))
    assert found.lost == []
    for side in found.sides:
        expect_in_time(side.reads.late_asked and side.writes.late_asked, "late requests on each side")
        expect_in_time(side.reads.late_served and side.writes.late_served, "answers on each side")
        check_bound(
            min(side.reads.late_share, side.writes.late_share) > 0.8, "80 % of the requests within their timeout"
        )
    assert found.staleness.stale_count > 0
    assert found.judgement.verdicts["linearizable"] == "invalid"
    assert make_card(design, [found]).letters.under_partition in {"PA", "P-"}
