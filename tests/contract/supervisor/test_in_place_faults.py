"""Machines lose their power in each stage of an upgrade in place, under load. The tests are one cluster's history."""

import pytest

from tests.contract.supervisor.in_place_rig import assert_sound, assert_whole, begin, in_place_rig, stage_of
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.power import allow_power_cuts, cut_power
from tests.contract.supervisor.rig import wait_until
from tests.contract.supervisor.test_upgrade import ask, version_in
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

STAGES = ("preparing", "draining", "closing", "stopping", "linking")
VICTIMS = ("primary", "standby", "held", "all")


@pytest.fixture(scope="module")
def module_rig():
    with in_place_rig(allow_power_cuts) as rig:
        rig.gates.skip_rehearsals()
        yield rig


def reach(rig, stage, *words):
    """Return the machines by their parts, once those that have work in a stage have done it."""
    rig.gates.close(stage)
    upgrade = begin(rig, *words)
    primary, held = rig.machines[upgrade["node"]], rig.machines[upgrade["in_place"]["held"]]
    if stage == "switched":  # an election has come between
        primary = rig.machines[int(wait_until(lambda: [*rig.gates.folder.glob("switched-*")], "", 240)[0].name[-1])]
    rig.gates.wait_at(stage, *(rig.running() if stage in ("preparing", "linking") else [primary]))
    return {"primary": [primary], "held": [held], "standby": rig.others(primary, held), "all": rig.running()}


@pytest.mark.parametrize(
    ("stage", "victim"),
    sized(
        quick=[*zip(STAGES, ("held", "primary", "standby", "primary", "all"), strict=True)],
        soak=[(stage, victim) for stage in STAGES for victim in VICTIMS],
    ),
)
def test_before_the_recorded_step_the_old_version_goes_on_by_itself_with_every_commit(rig, stage, victim):
    with checked_load(rig, is_heavy=False) as load:
        cut_power(*reach(rig, stage)[victim])
        if victim == "all":
            rig.start()
        wait_until(lambda: rig.serving() and stage_of(rig) == "failed")
        rig.gates.open(stage)
        load.more()  # without the lost machine

    assert_whole(rig, rig.old)


def test_a_kept_member_outlasts_a_power_cut_and_leads_back_without_the_primary(rig):
    machines = reach(rig, "switched", b"KEEP")
    cut_power(*machines["all"])
    rig.gates.open("switched")
    rig.start()
    primary, info = rig.serving()
    assert (info.version, version_in(*machines["held"])) == (rig.new, rig.old)
    cut_power(primary)

    ask(rig, b"RETURN", ask(rig)["upgrade"]["attempt"].encode())

    assert rig.serving(after=info.epoch)[1].version == rig.old
    assert_whole(rig, rig.old)


def test_after_the_recorded_step_the_held_member_replaces_a_lost_primary(rig):
    with checked_load(rig, is_heavy=False) as load:
        machines = reach(rig, "switched")
        cut_power(*machines["primary"])
        rig.gates.open("switched")
        assert rig.serving()[1].version == rig.new
        load.more()

    assert_whole(rig, rig.new)
    assert_sound(rig)
