"""Single rules of the health machine. `tests/sim/health` runs it together with the election."""

import pytest
from msgspec.structs import replace

from quorate.postgresql.health import facts, limits
from quorate.postgresql.health.chores import Lane, OfNode, OfPrimary, OfStandby, OwnLane
from quorate.postgresql.health.machine import Health
from quorate.postgresql.health.room import Space
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import Entry, Record
from quorate.postgresql.steps import Fault, Following, Leading, Signs

RECORD = Record(secret="", primary=2, system_id=7, members=(1, 2, 3), is_serving=True, has_served=True)
DISKS = {
    level: facts.Disk(int(margins * limits.MARGIN_BYTES_MAX), 1 << 40)
    for level, margins in {Space.ENOUGH: 900, Space.TIGHT: 2.75, Space.SHORT: 1.5, Space.FULL: 0.25}.items()
}
SEEN = Signs(entry=Entry("", ""), voters=(1, 2, 3))


def new_health(record=RECORD, *, node=1, suspect_after_s=2):
    return Health(0, record, DISKS[Space.ENOUGH], node=node, suspect_after_s=suspect_after_s, free_bytes_min=0)


class Node:
    """`results` has the fact that a chore reports, or its error, and `spans_s` how long it takes."""

    def __init__(self, role):
        self.now_s, self.health, self.results, self.spans_s = 0.0, new_health(), {}, {}
        self.note(facts.View(RECORD, run=1), facts.Became(role))

    def note(self, *found):
        for fact in found:
            self.health.note(self.now_s, fact)

    def round(self, after_s=limits.LOOK_S, lane=Lane.MAIN):
        self.now_s = round_s = self.now_s + after_s
        done = []
        while chore := self.health.take_chore(self.now_s, lane, round_s):
            self.now_s += self.spans_s.get(chore, 0)
            result = self.results.get(chore, "")
            self.note(
                *[facts.ChoreEnded(chore, result)] if isinstance(result, str) else [result, facts.ChoreEnded(chore)]
            )
            done.append(chore)
        self.health.check_invariants()
        return done

    def signs(self):
        return self.health.signs(self.now_s, SEEN)

    def is_short_at(self, level, *, after_s=0.05):
        self.note(DISKS[level])
        self.round(after_s)
        return self.signs().entry.is_short_of_space

    def see_primary_work(self):
        number, flushed = self.health.suspicion.number, Position(RECORD.epoch, int(self.now_s * 100))
        asked = facts.Asked(number, facts.Answer.GIVEN, system_id=7, flushed=flushed)
        self.note(asked, asked._replace(is_new_connection=True), facts.HistoryRead(number, History(RECORD.epoch)))


@pytest.fixture
def primary():
    return Node(Leading(RECORD.epoch, RECORD.members))


@pytest.fixture
def standby():
    return Node(Following(RECORD.epoch))


@pytest.mark.parametrize("levels", [[Space.SHORT], [Space.TIGHT, Space.SHORT]])
def test_a_cancelled_statement_gets_time_to_delete_its_files(primary, levels):
    """A switchover would end all other sessions."""
    primary.results[OfNode.CANCEL_LARGEST_WRITER] = facts.WriterCancelled()

    assert not any(primary.is_short_at(level) for level in levels)
    assert not primary.is_short_at(Space.ENOUGH, after_s=1)


def test_a_server_that_is_stopped_for_its_disk_is_not_blamed_with_the_last_line_of_its_log(primary):
    primary.note(DISKS[Space.FULL], facts.ServerEnded("checkpoint complete", may_be_in_copy=True))

    assert primary.health.own_failures(primary.now_s) == ["the server was stopped, because its disk was nearly full"]


def test_further_cancels_do_not_hide_a_disk_that_stays_short(primary):
    primary.results[OfNode.CANCEL_LARGEST_WRITER] = facts.WriterCancelled()

    assert not primary.is_short_at(Space.SHORT)
    assert not primary.is_short_at(Space.FULL, after_s=2)
    assert primary.is_short_at(Space.FULL, after_s=2)


def test_a_cancel_that_has_made_room_does_not_hide_the_next_shortage(primary):
    """A copy of a table can fill the disk within the time that the sort had for its files."""
    primary.results[OfNode.CANCEL_LARGEST_WRITER] = facts.WriterCancelled()
    assert not primary.is_short_at(Space.SHORT)
    assert not primary.is_short_at(Space.ENOUGH, after_s=0.5)
    del primary.results[OfNode.CANCEL_LARGEST_WRITER]

    assert primary.is_short_at(Space.SHORT, after_s=0.5)


def test_without_such_a_statement_the_disk_is_short_at_once_and_the_writers_are_stopped(primary):
    assert primary.is_short_at(Space.SHORT)
    assert primary.health.is_read_only
    assert OwnLane.QUIT_SERVER not in primary.round(lane=Lane.DISK)

    primary.note(DISKS[Space.FULL])
    assert OwnLane.QUIT_SERVER in primary.round(lane=Lane.DISK)

    primary.note(DISKS[Space.ENOUGH])
    assert OfPrimary.MAKE_WRITABLE in primary.round(0.05)
    assert not primary.health.is_read_only


def test_a_chore_fails_alone_and_is_a_problem_from_its_second_failure_until_it_succeeds(primary):
    primary.results[OfPrimary.KEEP_SLOTS] = "no ledger"

    def problems_after_a_round():
        assert OfPrimary.BEAT in primary.round()
        return primary.health.own_failures(primary.now_s)

    assert problems_after_a_round() == []
    assert problems_after_a_round() == ["it cannot keep the replication slots: no ledger"]
    primary.results.clear()
    assert problems_after_a_round() == []


def test_beside_a_frozen_server_a_round_waits_for_one_timeout_and_all_chores_get_their_turn(primary):
    primary.results = dict.fromkeys(OfPrimary, "timed out")
    primary.spans_s = dict.fromkeys(OfPrimary, limits.STATEMENT_S)

    rounds = [primary.round(0) for _ in OfPrimary]

    assert {sum(isinstance(chore, OfPrimary) for chore in done) for done in rounds} == {1}
    assert {OfPrimary.BEAT, OfNode.RENEW_CERTIFICATES} <= {chore for done in rounds for chore in done}


@pytest.mark.parametrize(
    ("look", "span_s", "fault"),
    [
        (facts.Replayed(5, is_streaming=True), 60, None),
        (facts.Replayed(5, idle_s=1), 60, None),
        (facts.Replayed(0, idle_s=99), 60, None),
        (facts.Replayed(5, idle_s=99), 16, Fault.STUCK),
        (facts.Replayed(5, is_streaming=True, is_paused=True), 0.5, Fault.STUCK),
        (facts.Replayed(5, is_streaming=True, segment=facts.Segment.MISSING), 0.5, Fault.STUCK),
        (facts.Replayed(5, is_streaming=True, segment=facts.Segment.BLANK), 4, Fault.STUCK),
        (facts.StandbyFailed(""), 15.5, Fault.STUCK),
        (facts.StandbyFailed("division by zero"), 4, Fault.REFUSES_SESSIONS),
    ],
)
def test_a_standby_is_restarted_only_when_its_limit_has_passed(standby, look, span_s, fault):
    standby.results[OfStandby.LOOK_AT_REPLAY] = look
    while standby.now_s < span_s:
        assert standby.signs().fault is None
        standby.see_primary_work()
        standby.round()

    assert standby.signs().fault is fault


def test_a_stalled_standby_is_cloned_if_the_primary_has_removed_its_wal(standby):
    standby.results = {OfStandby.LOOK_AT_REPLAY: facts.Replayed(5), OfStandby.ASK_FOR_WAL: facts.WalRemoved()}
    while not standby.signs().needs_clone:
        assert standby.now_s < limits.STANDBY_STUCK_S
        standby.see_primary_work()
        standby.round()

    assert standby.now_s > limits.STANDBY_IDLE_S


def test_a_silence_counts_neither_while_cut_off_nor_afterwards_nor_for_the_next_primary_or_authority(standby):
    def suspects_now_and_later(view):
        standby.note(view)
        now = standby.signs().suspects_primary
        standby.now_s += 100
        return now, standby.signs().suspects_primary

    assert suspects_now_and_later(facts.View(RECORD, is_cut_off=True)) == (False, False)
    assert suspects_now_and_later(facts.View(RECORD)) == (False, True)
    assert suspects_now_and_later(facts.View(RECORD)) == (True, True)
    assert suspects_now_and_later(facts.View(RECORD, certificate_count=1)) == (False, True)
    later = replace(RECORD.next_epoch(), primary=2)
    assert suspects_now_and_later(facts.View(later, certificate_count=1)) == (False, True)


def test_a_late_answer_of_an_earlier_watch_counts_for_nothing(standby):
    late = facts.Asked(standby.health.suspicion.number, facts.Answer.GIVEN, is_new_connection=True)
    standby.note(facts.View(replace(RECORD.next_epoch(), primary=3)))
    standby.now_s += 3
    standby.note(late)

    assert standby.signs().suspects_primary


LACKING = replace(RECORD, nodes={2: Entry("", "", lacks="the extension vector")})


def test_a_standby_looks_soon_for_what_another_node_lacks_although_its_server_was_stopped(standby):
    standby.results[OwnLane.TAKE_INVENTORY] = facts.InventoryFailed("", has_lost_shared_memory=False)
    standby.note(facts.View(LACKING))

    assert [bool(standby.round(after_s, Lane.INVENTORY)) for after_s in (0.05, 0.5, 0.6)] == [True, False, True]
    standby.note(facts.Became(Following(RECORD.epoch)))
    assert standby.round(0.05, Lane.INVENTORY)


@pytest.mark.parametrize(("is_serving", "wait_s"), [(True, limits.SETTLING_S), (False, limits.LAG_S_MAX)])
def test_a_standby_that_returns_gets_the_time_to_look_for_what_the_primary_lacks(is_serving, wait_s):
    primary, record = Node(Leading(RECORD.epoch, RECORD.members)), replace(LACKING, is_serving=is_serving)
    settled = []
    for after_s, current in [(0, (2,)), (60, (2,)), (1, (3, 2)), (wait_s - 0.1, (2, 3)), (0.2, (3,))]:
        primary.now_s += after_s
        primary.note(facts.View(record, current=current))
        settled.append(primary.signs().are_lacks_settled)

    assert settled == [False, True, False, False, True]


def test_a_new_primary_serves_only_after_an_inventory_that_has_begun_since_its_promotion(standby):
    assert standby.health.take_chore(9, Lane.INVENTORY, 9) is OwnLane.TAKE_INVENTORY
    standby.now_s = 9
    standby.note(facts.Became(Leading(RECORD.epoch, RECORD.members)), facts.Findings())
    assert not standby.signs().is_examined

    standby.results[OwnLane.TAKE_INVENTORY] = facts.Findings(lacks=("the extension vector",))
    standby.round(0.05, Lane.INVENTORY)
    assert (standby.signs().is_examined, standby.signs().entry.lacks) == (True, "the extension vector")


@pytest.mark.parametrize(
    "result", [facts.InventoryFailed("", has_lost_shared_memory=True), facts.Findings(needs_restart=True)]
)
def test_what_only_a_restart_ends_concerns_only_that_run_of_the_server(standby, result):
    standby.results[OwnLane.TAKE_INVENTORY] = result
    standby.round(9, Lane.INVENTORY)

    def needs_restart(run):
        standby.note(facts.View(RECORD, run=run, lag_bytes={1: 0, 3: 0}))
        return standby.signs().fault is Fault.LOST_SHARED_MEMORY or standby.signs().awaits_restart

    assert [needs_restart(run) for run in (1, 0, 2)] == [True, False, False]
