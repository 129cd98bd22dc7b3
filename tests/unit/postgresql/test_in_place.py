"""The choices of an upgrade in place that safety does not decide, its record, and its copies on disk."""

import contextlib
import itertools
import os
import struct
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.node.server.postgresql.description import _of_record
from quorate.node.server.postgresql.upgrade_commands import (
    _begun,
    _begun_in_place,
    _cancelled,
    _returning,
    _without_former_copies,
)
from quorate.postgresql import steps
from quorate.postgresql.in_place import member_to_hold, part_name
from quorate.postgresql.positions import Position
from quorate.postgresql.record import Copy, InPlace, Pause, Readiness, Stage, Vote, decode_record, encode_record
from quorate.postgresql.steps import Fenced, Following, Halted, Leading, Part, Unfenced
from quorate.postgresql.supervisor.home import Home, Note
from quorate.postgresql.supervisor.upgrader import KeptCopies, Upgrader
from tests.unit.postgresql.test_election import END, ENTRY, LEADING, STORED, step_of
from tests.unit.postgresql.test_upgrade import OLD, Crash, fenced, plant_crashes

CHECKPOINT = Position(4, 800)
HALTED = Halted(4, CHECKPOINT)
PREPARING = OLD.upgrading(18, Stage.PREPARING, attempt="a", in_place=InPlace(held=3))
LINKING = replace(PREPARING, is_serving=False).at_stage(Stage.LINKING)
LINKING = LINKING.with_in_place(checkpoint=CHECKPOINT, stopped_s=1_800_000_000, system_id=88, kit="f0")
SWITCHED = LINKING.naming(88, 18).at_stage(Stage.SWITCHED)
DONE = replace(SWITCHED.at_stage(Stage.DONE), primary=1, is_serving=True)
KEPT = DONE.with_in_place(is_kept=True)
DOWN = {"readiness": Readiness.DOWN}
# The stored form of format 3.
STORED_IN_PLACE = STORED.replace(b'"format":1', b'"format":3').replace(
    b'"upgrade":null',
    b'"upgrade":{"version":18,"stage":"linking","attempt":"a","node":1,"former_system_id":77,"former_version":15,'
    b'"duration_s":0.0,"failure":"","in_place":{"held":3,"is_kept":false,"done":[],"checkpoint":{"timeline":4,'
    b'"lsn":800},"stopped_s":1800000000,"system_id":88,"kit":"f0"}}',
)


def test_only_a_record_with_an_upgrade_in_place_has_the_format_that_earlier_releases_refuse():
    assert decode_record(STORED_IN_PLACE).upgrade == LINKING.upgrade
    assert encode_record(replace(decode_record(STORED), format=3, upgrade=LINKING.upgrade)) == STORED_IN_PLACE
    assert [DONE.format, DONE.with_pause(Pause(None)).format, DONE.with_pause(None).format] == [3, 3, 3]
    copying = LINKING.next_epoch().upgrading(18, Stage.REHEARSING, attempt="b")
    assert copying.format == 1
    assert b"in_place" not in encode_record(copying)


@pytest.mark.parametrize("stage", [Stage.PREPARING, Stage.DRAINING, Stage.CLOSING, Stage.STOPPING, Stage.LINKING])
def test_an_election_leads_back_in_each_stage_before_the_recorded_step(stage):
    after = LINKING.at_stage(stage).next_epoch()

    assert (after.stage, after.epoch, after.system_id, after.version, after.held) == (Stage.FAILED, 5, 77, 15, 0)
    assert after.discarded_system_ids == ((88,) if stage is Stage.LINKING else ())


def test_the_recorded_step_waits_for_every_member_and_is_final():
    assert step_of(1, HALTED, LINKING.with_in_place(done=(1, 2))) == steps.Wait()
    switched = step_of(1, HALTED, LINKING.with_in_place(done=(1, 2, 3))).record

    assert (switched.next_epoch().stage, switched.next_epoch().system_id, switched.held) == (Stage.SWITCHED, 88, 3)
    with pytest.raises(Refused, match="no upgrade is running"):
        _cancelled(switched)


@pytest.mark.parametrize(
    ("role", "signs", "cause"),
    [
        (Unfenced(), {}, "it has restarted"),
        (HALTED, {"unreached": (1,)}, "does not reach the nodes [1]"),
        (HALTED, {"waited_s": 121}, "much longer than in the rehearsal"),
        (Halted(4, Position(4, 700)), {}, "it has stopped at 0/2BC"),
        (HALTED, {"part": Part(part_name(LINKING), failure="another hash")}, "another hash"),
    ],
)
def test_any_member_gives_the_upgrade_up_while_no_server_runs(role, signs, cause):
    upgrade = step_of(2, role, LINKING, **signs).record.upgrade

    assert upgrade.stage is Stage.FAILED
    assert cause in upgrade.failure


def test_a_stopped_primary_is_not_suspected_and_a_standby_waits_for_its_checkpoint():
    stopping = LINKING.at_stage(Stage.STOPPING)

    assert step_of(2, Following(4), stopping.with_in_place(checkpoint=None), suspects_primary=True) == steps.Wait()
    assert step_of(2, Following(4), stopping, suspects_primary=True) == steps.Halt()


def test_the_result_of_another_stage_or_epoch_counts_for_nothing():
    leading = replace(SWITCHED, primary=1)
    role, signs = Leading(5, (1, 2, 3), is_confirmed=True), {"is_examined": True}

    for earlier in (LINKING, replace(leading, epoch=4)):
        assert step_of(1, role, leading, part=Part(part_name(earlier), is_done=True), **signs) == steps.BeginPart()
    assert step_of(1, role, leading, part=Part(part_name(leading)), **signs) == steps.Wait()
    assert step_of(1, role, leading, part=Part(part_name(leading), is_done=True), **signs).record.stage is Stage.DONE


def test_the_rehearsal_ends_when_each_member_has_passed_and_has_the_longest_time():
    record = _begun_in_place(OLD, version=18, stage=Stage.REHEARSING, is_kept=False)
    for node, role, duration_s in ((1, LEADING, 3), (2, Following(4), 9), (3, Following(4), 4)):
        assert step_of(1, LEADING, record, part=Part(part_name(record))) == steps.Wait()
        record = step_of(node, role, record, part=Part(part_name(record), is_done=True, duration_s=duration_s)).record
    record = step_of(1, LEADING, record).record

    assert _begun_in_place(record, version=18, stage=Stage.PREPARING, is_kept=True).upgrade.duration_s == 9
    with pytest.raises(Refused, match="has not passed its rehearsal"):
        _begun(record, version=18, stage=Stage.CONVERTING)
    with pytest.raises(Refused, match=r"nodes \[3\] have become members after the rehearsal"):
        _begun_in_place(record.with_in_place(done=(1, 2)), version=18, stage=Stage.PREPARING, is_kept=False)


def test_a_member_is_held_only_if_the_others_are_a_majority():
    lists = [(1,), (1, 2), (1, 2, 3), (1, 2, 3, 4, 5)]

    assert [member_to_hold(replace(OLD, members=members)) for members in lists] == [0, 0, 3, 5]
    assert member_to_hold(replace(OLD, primary=3)) == 2


@pytest.mark.parametrize(
    ("record", "version", "reason"),
    [
        (replace(OLD, members=(1, 2)), 18, "commits need all members"),
        (OLD, 17, "statistics of the planner; leave out --in-place"),
        (
            replace(OLD, nodes=OLD.nodes | {2: replace(ENTRY, has_damaged_pages=True)}),
            18,
            r"nodes \[2\] have a problem",
        ),
        (KEPT, 19, "node 3 still keeps the version before"),
    ],
)
def test_a_refusal_has_its_reason(record, version, reason):
    with pytest.raises(Refused, match=reason):
        _begun_in_place(record, version=version, stage=Stage.REHEARSING, is_kept=True)


def test_the_held_member_converts_when_the_new_version_serves_unless_it_is_kept():
    assert step_of(2, fenced(77), SWITCHED, **DOWN) == steps.Exchange()
    for record in (SWITCHED, KEPT):
        assert step_of(3, fenced(77), record, waited_s=99, **DOWN) == steps.Wait()
    for released in (step_of(3, fenced(77), DONE, **DOWN).record, _without_former_copies(KEPT.next_epoch())):
        assert step_of(3, fenced(77), released, **DOWN) == steps.Exchange()
    assert "the loss of any other member stops commits" in next(_of_record(KEPT, ()))


def test_the_held_member_replaces_a_lost_machine_only_if_the_new_version_runs():
    running = replace(SWITCHED, votes={2: Vote(Position(1, 1), Readiness.READY, 88)})
    signs = {"unreached": (1,), "waited_s": 11, **DOWN}
    starting = replace(SWITCHED, votes={2: Vote(Position(1, 1), Readiness.RECOVERING, 88)})

    for record in (running, replace(starting, primary=1)):
        assert step_of(3, fenced(77), record, **signs).record.held == 0
    for record in (SWITCHED, starting, running.with_in_place(is_kept=True)):
        assert step_of(3, fenced(77), record, **signs) == steps.Wait()


@pytest.mark.parametrize("copy", [None, Copy("s", 77, None), Copy("s", 77, Position(4, 700)), Copy("s", 88, END)])
def test_no_way_leads_back_to_a_copy_that_lacks_commits_of_the_old_version(copy):
    returning = _returning(KEPT, attempt="a").with_in_place(done=(1, 2, 3))

    after = step_of(3, Fenced(copy, "mine"), returning, **DOWN).record

    assert (after.stage, after.system_id, after.held) == (Stage.SWITCHED, 88, 0)
    with pytest.raises(Refused, match="only a restore"):
        _returning(after, attempt="a")


def test_the_way_back_deletes_the_new_copies_only_after_the_old_version_serves():
    returned = step_of(3, fenced(77), _returning(KEPT, attempt="a").with_in_place(done=(2, 3)), **DOWN).record
    assert (returned.version, returned.members, returned.former_system_ids) == (15, (3,), (88,))
    leading, role = replace(returned, primary=3), Leading(returned.epoch, (3,), is_confirmed=True)

    serving = step_of(3, role, leading, is_examined=True, has_lease_ended=True).record

    assert (serving.is_serving, serving.discarded_system_ids) == (True, ())
    assert step_of(3, role, serving).record.discarded_system_ids == (88,)


def home_with_links(folder):
    home, new = Home(folder), folder / "new"
    for data, system_id in ((home.data, 77), (new, 88)):
        (data / "global").mkdir(parents=True)
        (data / "global/pg_control").write_bytes(struct.pack("=Q", system_id).ljust(100, b"\0"))
    (home.data / "table").write_text("rows")
    os.link(home.data / "table", new / "table")
    KeptCopies(home).add_linked(new, Note(secret="new"))
    return home


def exchange(home):
    instance = SimpleNamespace(home=home, kill=lambda: None)
    control = home.data / "global/pg_control"
    if (own := control.read_bytes()[0] if control.exists() else 0) != 88:
        Upgrader(instance, None, None).exchange(own, SWITCHED)


@pytest.mark.real
@pytest.mark.parametrize("mistake", ["started", "moved"])
def test_links_to_a_copy_that_an_operator_may_have_run_are_never_used(tmp_path, mistake):
    home = home_with_links(tmp_path)
    if mistake == "started":
        (home.data / "global/pg_control").write_bytes(struct.pack("=QQ", 77, 1))
    else:
        home.data.rename(tmp_path / "elsewhere")

    exchange(home)

    assert not home.data.exists()
    assert KeptCopies(home).system_ids() == ([77] if mistake == "started" else [])


@pytest.mark.real
@pytest.mark.slow
def test_a_crash_at_any_point_of_an_exchange_leaves_no_old_copy_that_shares_files_with_the_new_one(
    tmp_path, monkeypatch
):
    calls_left = plant_crashes(monkeypatch, "rename", "replace")
    for call_count in itertools.count(1):
        home = home_with_links(tmp_path / str(call_count))
        calls_left[0] = call_count
        with contextlib.suppress(Crash):
            exchange(home)
        has_crashed, calls_left[0] = not calls_left[0], -1
        exchange(home)
        kept = KeptCopies(home)
        assert ((home.data / "table").read_text(), home.note().secret, kept.system_ids()) == ("rows", "new", [])
        assert kept.discarded(SWITCHED) == [*home.path.glob("kept/*/ruined")]
        if not has_crashed:
            break
    assert call_count > 4
