"""The choices of the election that safety does not decide. tests/exhaustive checks the others."""

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Corrupt
from quorate.postgresql import steps
from quorate.postgresql.election import Election
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import Copy, Entry, Pause, Readiness, Record, Vote, decode_record, encode_record, listed
from quorate.postgresql.steps import Fault, Fenced, Following, Leading, Signs

END = Position(4, 900)
ENTRY = Entry(port="db:5432", server="db:7280", versions=(15, 18))
SERVING = Record(
    secret="s",
    nodes=dict.fromkeys((1, 2, 3), ENTRY),
    system_id=77,
    version=18,
    has_served=True,
    members=(1, 2, 3),
    epoch=4,
    votes={1: Vote(Position(3, 500), Readiness.READY, 77)},
    primary=1,
    claim="c",
    is_serving=True,
    lease_holder=1,
)
UNFOUNDED = Record(secret="s", nodes=SERVING.nodes)
FENCED = Fenced(Copy("s", 77, END, has_served=True, version=18), "mine")
LEADING = Leading(4, (1, 2, 3), is_confirmed=True)
# The stored form of format 1.
STORED = (
    b'{"format":1,"secret":"s","nodes":{"1":{"port":"db:5432","server":"db:7280","has_tls":false,"versions":[15,18],'
    b'"lacks":"","is_short_of_space":false,"has_damaged_pages":false,"foreign_copy":null}},"system_id":77,"version":18,'
    b'"has_served":true,"members":[1,2,3],"next_members":[],"leaving":[],"epoch":4,"votes":{"1":{"position":'
    b'{"timeline":3,"lsn":500},"readiness":2,"system_id":77}},"primary":1,"claim":"c","beat":0,'
    b'"is_serving":true,"suspects":[],'
    b'"lease_holder":1,"preferred":0,"settings":{},"settings_of_nodes":{},'
    b'"upgrade":null,"former_system_ids":[],"discarded_system_ids":[]}'
)


def step_of(node, role, record, **signs):
    defaults = {"entry": record.nodes.get(node, ENTRY), "voters": (1, 2, 3), "readiness": Readiness.READY}
    return Election(node).next_step(role, record, Signs(**defaults | signs))


def electing(**votes):
    return replace(SERVING.next_epoch(), votes={int(name[-1]): vote for name, vote in votes.items()})


def test_a_stored_record_is_read_and_one_of_a_later_format_is_refused():
    assert decode_record(STORED) == replace(SERVING, nodes={1: ENTRY})
    assert encode_record(decode_record(STORED)) == STORED
    with pytest.raises(Corrupt, match="format 4"):
        decode_record(STORED.replace(b'"format":1', b'"format":4'))


def test_a_record_has_format_2_only_while_it_is_paused():
    stored = STORED.replace(b'"format":1', b'"format":2')[:-1] + b',"pause":{"until_s":1800000000}}'

    assert encode_record(decode_record(STORED).with_pause(Pause(1_800_000_000))) == stored
    assert [decode_record(stored).is_pause_over(now_s) for now_s in (1.7e9, 1.8e9)] == [False, True]
    assert encode_record(decode_record(stored).with_pause(None)) == STORED


@pytest.mark.parametrize(
    ("node", "role", "signs"),
    [
        (1, FENCED, {"readiness": Readiness.DOWN}),
        (1, LEADING, {"fault": Fault.SHUTTING_DOWN}),
        (2, FENCED, {"readiness": Readiness.DOWN}),
        (2, Following(4), {"suspects_primary": True}),
        (2, Following(4), {"awaits_restart": True}),
    ],
)
def test_during_a_pause_nothing_is_elected_started_or_restarted(node, role, signs):
    paused = SERVING.with_pause(Pause(None))

    assert step_of(node, role, SERVING, **signs) != steps.Wait()
    assert step_of(node, role, paused, **signs) == steps.Wait()
    assert step_of(node, role, paused, **signs, is_pause_over=True).record == SERVING
    assert step_of(node, role, paused, fault=Fault.LOST_FILES).is_immediate


def test_an_election_begins_only_when_a_majority_suspects_the_primary():
    first = step_of(2, Following(4), SERVING, suspects_primary=True).record
    assert (first.epoch, first.suspects) == (4, (2,))
    assert step_of(2, Following(4), first).record == SERVING
    assert step_of(3, Following(4), first, suspects_primary=True).record.epoch == 5


def test_a_single_node_never_suspects_itself():
    record = replace(SERVING, members=(1,))

    assert step_of(1, Leading(4, (1,), is_confirmed=True), record, suspects_primary=True, voters=(1,)) == steps.Wait()


def test_a_running_standby_goes_before_a_primary_in_crash_recovery():
    crashed, running = Vote(Position(4, 950), Readiness.RECOVERING, 77), Vote(END, Readiness.READY, 77)
    role = Fenced(replace(FENCED.copy, position=crashed.position), "old")

    assert step_of(1, role, electing(n1=crashed, n2=running), readiness=Readiness.RECOVERING) == steps.Wait()
    assert step_of(2, FENCED, electing(n1=crashed, n2=running, n3=running)).record.primary == 2
    assert (
        step_of(1, role, electing(n1=crashed, n2=running), readiness=Readiness.RECOVERING, waited_s=0.6).record.primary
        == 1
    )


def test_a_voter_that_has_gone_back_counts_only_if_no_member_is_missing():
    sightings = {1: Position(4, 900), 3: Position(4, 800)}
    witness, reset = Vote(END, Readiness.READY, 77, sightings), Vote(Position(4, 799), Readiness.READY, 77)

    def step(**votes):
        return step_of(2, FENCED, electing(n2=witness, **votes), sightings=sightings, waited_s=5)

    assert step(n3=reset) == steps.Wait()
    assert step(n3=replace(reset, position=sightings[3])).record.primary == 2
    assert step(n1=reset, n3=reset).reason == "claimed the epoch; the nodes [1, 3] have less WAL than they once had"
    assert step(n1=replace(reset, position=Position(4, 950)), n3=reset) == steps.Wait()
    assert electing(n2=witness, n3=replace(reset, system_id=78)).gone_back == ()


def test_no_epoch_is_claimed_whose_timeline_a_promotion_by_hand_has_taken():
    record = replace(electing(), members=(1,))
    role = Fenced(replace(FENCED.copy, position=Position(record.epoch, 950)), "mine")

    later = step_of(1, role, record, voters=(1,)).record

    assert (later.epoch, later.votes) == (record.epoch + 1, {})
    assert step_of(1, role, later, voters=(1,)).record.votes[1].position == role.copy.position


def test_a_record_that_ends_at_a_fork_belongs_to_the_earlier_timeline():
    history = History(7, (Position(1, 100), Position(4, 200)))

    assert [history.position_of(lsn).timeline for lsn in (100, 101, 200, 201)] == [1, 4, 4, 7]


def test_the_wal_of_a_member_that_cannot_run_is_fetched():
    newest = Vote(Position(4, 950), Readiness.DOWN, 77)
    record = electing(n2=newest, n3=Vote(END, Readiness.READY, 77))

    assert step_of(3, FENCED, record) == steps.Wait()
    assert step_of(3, FENCED, record, waited_s=5) == steps.FetchWal(2, newest.position)


@pytest.mark.promise("A copy is given up only to a primary that has won a majority")
def test_no_standby_gives_up_wal_for_a_primary_whose_recovery_has_ended_early():
    role = Fenced(replace(FENCED.copy, position=Position(3, 500)), "mine")

    assert step_of(2, role, SERVING, history=History(4, (Position(3, 400),))) == steps.Wait()
    assert isinstance(step_of(2, role, SERVING, history=History(4, (Position(3, 500),))), steps.Follow)


@pytest.mark.parametrize(
    ("copy", "record"),
    [
        (FENCED.copy, UNFOUNDED),
        (replace(FENCED.copy, secret=""), replace(UNFOUNDED, secret="new")),
        (replace(FENCED.copy, system_id=78), SERVING),
        (replace(FENCED.copy, system_id=78, position=None, has_served=False, secret="other"), SERVING),
        (replace(FENCED.copy, position=Position(9, 1)), SERVING),
    ],
    ids=["record from before the founding", "record lost", "other cluster", "other and damaged", "record rolled back"],
)
@pytest.mark.promise("A copy is given up only to a primary that has won a majority")
def test_data_that_the_record_does_not_know_is_kept_and_stops_a_founding(copy, record):
    role, history = Fenced(copy, "mine"), History(4, (Position(3, 500),))
    record = step_of(2, role, record).record
    assert record.nodes[2].foreign_copy == copy

    assert step_of(2, role, record, entry=ENTRY, readiness=Readiness.DOWN, history=history) == steps.Wait()
    assert step_of(3, Fenced(None, "empty"), record, waited_s=1_000, readiness=Readiness.DOWN) == steps.Wait()


def test_the_founder_takes_the_newest_version_that_all_have_and_never_founds_alone():
    empty, signs = Fenced(None, "empty"), {"readiness": Readiness.DOWN}
    mixed = replace(UNFOUNDED, nodes=UNFOUNDED.nodes | {3: replace(ENTRY, versions=(15, 16))})

    assert step_of(1, empty, mixed, **signs) == steps.Create(15)
    assert step_of(2, empty, mixed, **signs) == steps.Wait()
    assert step_of(1, empty, replace(UNFOUNDED, nodes={1: ENTRY}), waited_s=1_000, **signs) == steps.Wait()


def test_a_copy_of_the_directories_does_not_follow_the_original():
    assert step_of(2, FENCED, SERVING, entry=replace(ENTRY, server="db:9999")).record.primary == 0


def test_the_last_other_copy_is_given_up_only_in_a_cluster_of_one():
    record, role = replace(SERVING, members=(1, 2)), Leading(4, (1, 2), is_confirmed=True)

    assert step_of(1, role, record, removed=(2,), voters=(1, 3)) == steps.Wait()
    assert step_of(1, role, record, removed=(2,), voters=(1,)).record.next_members == (1,)


def test_no_change_begins_that_would_stop_the_commits():
    record = replace(SERVING, leaving=(2,))

    assert step_of(1, LEADING, record, streaming=(2,), current=(2,)) == steps.Wait()
    assert step_of(1, LEADING, record, streaming=(2, 3), current=(2,)) == steps.Wait()
    assert step_of(1, LEADING, record, streaming=(2, 3), current=(3,)).record.next_members == (1, 3)


def test_a_node_becomes_a_member_only_while_a_majority_of_the_new_list_has_replayed_its_wal():
    record = replace(SERVING, nodes=dict.fromkeys((1, 2, 3, 4), ENTRY))
    signs = {"voters": (1, 2, 3, 4), "streaming": (2, 3, 4)}

    assert step_of(1, LEADING, record, current=(2,), **signs) == steps.Wait()
    assert step_of(1, LEADING, record, current=(2, 3), **signs).record.next_members == (1, 2, 3, 4)


def test_a_sixth_node_has_only_a_port():
    record = replace(SERVING, members=(1, 2, 3, 4, 5), nodes=dict.fromkeys(range(1, 7), ENTRY))
    signs = {"voters": tuple(range(1, 7)), "readiness": Readiness.DOWN, "history": History(4, (Position(3, 500),))}

    assert step_of(6, Fenced(None, "empty"), record, **signs) == steps.Wait()
    assert isinstance(step_of(6, Fenced(None, "empty"), record, removed=(5,), **signs), steps.Repair)


@pytest.mark.parametrize("fault", Fault)
@pytest.mark.parametrize("role", [LEADING, Following(4), Following(3), FENCED], ids=repr)
def test_a_server_with_a_fault_is_restarted_before_any_other_step(role, fault):
    step = step_of(1, role, SERVING, fault=fault, suspects_primary=True)

    assert step == steps.Restart(fault.value, is_immediate=fault is Fault.LOST_FILES)


def test_new_settings_restart_a_standby_and_the_only_member_but_no_primary_with_standbys():
    alone = replace(SERVING, members=(1,)), Leading(4, (1,), is_confirmed=True)

    assert isinstance(step_of(2, Following(4), SERVING, awaits_restart=True), steps.Restart)
    assert isinstance(step_of(1, alone[1], alone[0], awaits_restart=True), steps.Restart)
    assert step_of(1, LEADING, SERVING, awaits_restart=True) == steps.Wait()


def test_a_standby_stops_for_a_clone_only_while_the_primary_answers():
    history = History(4, (Position(3, 500),))

    assert step_of(2, Following(4), SERVING, needs_clone=True) == steps.Wait()
    assert isinstance(step_of(2, Following(4), SERVING, needs_clone=True, history=history), steps.Restart)


def test_a_primary_that_still_serves_ends_a_switchover_that_prefers_itself():
    step = step_of(1, LEADING, replace(SERVING, preferred=1), streaming=(2, 3), current=(2, 3))

    assert step == steps.Change(SERVING, "the switchover is called off")


def test_a_primary_hands_over_only_to_a_standby_that_has_replayed_its_wal():
    record, signs = replace(SERVING, preferred=2), {"streaming": (2, 3)}

    assert step_of(1, LEADING, record, current=(3, 2), **signs) == steps.HandOver()
    assert step_of(1, LEADING, record, current=(3,), waited_s=1, **signs) == steps.Wait()
    assert step_of(1, LEADING, record, current=(3,), waited_s=6, **signs).record == SERVING


def test_a_handover_whose_drain_was_abandoned_is_not_tried_again():
    signs = {"streaming": (2, 3), "current": (2, 3), "is_handover_abandoned": True}

    assert step_of(1, LEADING, replace(SERVING, preferred=2), **signs).record == SERVING


def test_a_primary_that_must_leave_chooses_the_most_advanced_standby():
    record = replace(SERVING, leaving=(1,))

    assert step_of(1, LEADING, record, streaming=(2, 3), current=(3, 2)).record.preferred == 3
    assert step_of(1, LEADING, record, streaming=(2, 3)) == steps.Wait()


@pytest.mark.parametrize("node", [1, 3])
def test_the_others_wait_for_the_late_vote_of_the_successor_but_not_forever(node):
    vote = Vote(END, Readiness.READY, 77)
    record = replace(electing(n1=vote, n3=vote), preferred=2)

    assert step_of(node, FENCED, record, waited_s=2) == steps.Wait()
    assert step_of(node, FENCED, record, waited_s=4).record.primary == node


@pytest.mark.parametrize("preferred", [0, 1])
@pytest.mark.parametrize(("slow", "first"), [((), 1), ((1,), 2), ((1, 2), 3), ((1, 2, 3), 1)])
def test_a_member_with_a_slow_disk_gets_no_head_start_before_another(preferred, slow, first):
    vote = Vote(END, Readiness.READY, 77)
    record = replace(electing(n1=vote, n2=vote, n3=vote), preferred=preferred)

    assert [node for node in (1, 2, 3) if step_of(node, FENCED, record, slow=slow) != steps.Wait()] == [first]


def lacking(*counts):
    entries = (replace(ENTRY, lacks=listed([f"the extension e{n}" for n in range(count)])) for count in counts)
    return replace(SERVING, nodes=dict(enumerate(entries, 1)))


def test_what_all_members_lack_stops_no_primary_and_no_switchover():
    record, signs = lacking(1, 1, 1), {"streaming": (2, 3), "current": (2, 3), "are_lacks_settled": True}

    assert step_of(1, LEADING, record, **signs) == steps.Wait()
    assert step_of(1, LEADING, replace(record, is_serving=False), is_examined=True, **signs).record.is_serving
    assert step_of(1, LEADING, replace(record, preferred=2), **signs) == steps.HandOver()


def test_a_successor_that_is_the_first_to_notice_a_lack_keeps_its_place():
    record, signs = replace(lacking(0, 1, 0), preferred=2), {"streaming": (2, 3), "current": (2, 3)}
    votes = dict.fromkeys((1, 2, 3), Vote(FENCED.copy.position, Readiness.READY, record.system_id))
    voted = replace(record.next_epoch(), votes=votes, preferred=2)

    assert step_of(1, LEADING, record, **signs) == steps.Wait()
    assert step_of(1, LEADING, record, are_lacks_settled=True, **signs).record.preferred == 0
    assert step_of(1, FENCED, voted) == steps.Wait()
    assert step_of(2, FENCED, voted).record.primary == 2


@pytest.mark.parametrize("counts", [(1, 1, 0), (2, 2, 1), (17, 17, 8)])
@pytest.mark.parametrize("is_serving", [True, False])
def test_a_primary_yields_to_a_member_that_lacks_less_only_when_all_have_looked(counts, is_serving):
    record = replace(lacking(*counts), is_serving=is_serving)
    signs = {"streaming": (2, 3), "current": (2, 3), "is_examined": True}

    assert step_of(1, LEADING, record, **signs) == steps.Wait()
    assert step_of(1, LEADING, record, are_lacks_settled=True, **signs).record.preferred == 3
