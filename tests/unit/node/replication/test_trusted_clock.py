"""The trusted clock ignores a wrong wall clock, and follows one that is confirmed."""

import struct

import pytest

from quorate.kernel import MILLISECOND, SECOND, Malformed
from quorate.node.replication import Kind, TrustedClock

START = 1_800_000_000 * SECOND
YEAR_S = 365 * 86_400


class Machine:
    call_after = call_soon = None

    def __init__(self, room, node, error_s):
        self.room, self.node, self.error_s = room, node, error_s

    def now(self):
        return self.room.now + self.node * 1_000 * SECOND

    def wall_ns(self):
        return START + self.room.now + round(self.error_s * SECOND)

    def send(self, to, kind, payload):
        if to in self.room.clocks and not {to, self.node} & self.room.cut:
            self.room.frames.append((self.room.now + self.room.delay, self.node, to, kind, payload))


class Room:
    def __init__(self, *errors_s, voters=None):
        self.now, self.delay, self.frames, self.cut, self.machines, self.clocks = 0, 0, [], set(), {}, {}
        self.voters = voters or range(1, len(errors_s) + 1)
        for node, error_s in enumerate(errors_s, 1):
            self.start(node, error_s)

    def start(self, node, error_s, last_ms=0, *, may_hold=True):
        machine = self.machines[node] = Machine(self, node, error_s)
        self.clocks[node] = TrustedClock(machine, node, machine, lambda: self.voters)
        self.clocks[node].resume(last_ms, may_hold=may_hold)

    def set(self, error_s, *nodes):
        for node in nodes or self.machines:
            self.machines[node].error_s = error_s

    def run(self, span_s):
        """Return the errors of the trusted clocks in whole seconds."""
        for _ in range(round(span_s * 5)):
            self.now += 200 * MILLISECOND
            for clock in self.clocks.values():
                clock.look()
            while self.frames and self.frames[0][0] <= self.now:
                _due, sender, to, kind, payload = self.frames.pop(0)
                clock = self.clocks[to]
                (clock.on_question if kind == Kind.CLOCK_QUESTION else clock.on_answer)(sender, payload)
        return [round((clock.wall_ns() - START - self.now) / SECOND) for clock in self.clocks.values()]


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_all_clocks_ahead_count_only_after_the_hold(count):
    room = Room(*[0] * count)
    room.run(1)
    for error_s, span_s in ((YEAR_S, 0), (YEAR_S, 2), (0, 20), (YEAR_S, 9)):
        room.set(error_s)
        assert room.run(span_s) == [0] * count
        assert {clock.is_provisional for clock in room.clocks.values()} == {bool(error_s)}
    assert room.run(3) == [YEAR_S] * count
    assert not any(clock.problem() or clock.is_provisional for clock in room.clocks.values())


@pytest.mark.parametrize("error_s", [YEAR_S, 5, -5, -YEAR_S])
@pytest.mark.parametrize("count", [2, 3, 4])
def test_one_wrong_clock_never_counts(count, error_s):
    room = Room(*[0] * count)
    room.run(11)
    room.set(error_s, 1)
    assert room.run(0) == room.run(1) == room.run(30) == [0] * count
    assert f"{abs(error_s):,} s {'ahead' if error_s > 0 else 'behind'}" in room.clocks[1].problem()
    room.cut = {1}
    assert room.run(30) == [0] * count
    room.cut = set()
    room.start(1, error_s)
    assert room.run(0.2) == room.run(30) == [0] * count
    assert not room.clocks[1].is_provisional


def test_a_clock_that_was_outvoted_loses_against_a_single_new_node():
    room = Room(-3_600, 0, 0)
    room.run(30)
    room.cut = {3}
    room.start(2, 0)
    assert room.run(30) == [0, 0, 0]


def test_of_two_new_clocks_the_earlier_wins_unless_it_is_behind_the_log():
    assert Room(3_600, 0).run(30) == [0, 0]
    room = Room(0, 0)
    room.start(1, -YEAR_S, START // MILLISECOND)
    assert room.run(30) == [0, 0]


def test_a_voter_that_is_cut_off_keeps_its_time_and_an_edge_node_follows_its_clock():
    room = Room(0, 0, 0, 0, 0, voters=[1, 2, 3])
    room.set(60, 5)
    room.run(15)
    room.cut = {1, 4, 5}
    room.run(5)
    room.set(3_600, 1, 4)
    assert room.run(30) == [0, 0, 0, 3_600, 0]


def test_a_step_back_and_its_return_count_at_once():
    room = Room(0)
    for error_s in (-YEAR_S, 0, 0.9):
        room.set(error_s)
        assert room.run(0) == [round(error_s)]


def test_slow_answers_do_not_look_like_slow_clocks():
    room = Room(0, 0, 0)
    room.delay = 1_600 * MILLISECOND
    for _ in range(40):
        assert room.run(0.2) == [0, 0, 0]


def test_a_start_long_after_the_last_entry_is_held_like_a_jump():
    room, last_ms = Room(0), START // MILLISECOND
    for error_s, may_hold in ((86_400, True), (YEAR_S, False)):
        room.start(1, error_s, last_ms, may_hold=may_hold)
        assert room.run(0) == [error_s]
    room.start(1, YEAR_S, last_ms)
    assert (room.run(9), room.run(2)) == ([0], [YEAR_S])


def test_a_pause_between_reading_the_two_clocks_is_not_a_jump():
    class Paused(Machine):
        def wall_ns(self):
            wall_ns = super().wall_ns()
            room.now += pauses.pop() if pauses else 0
            return wall_ns

    room, pauses = Room(), [5 * SECOND, 0]
    machine = Paused(room, 1, 0)
    clock = TrustedClock(machine, 1, machine, lambda: [1])
    assert (clock.wall_ns(), clock.jump_count) == (START + 5 * SECOND, 0)


def test_an_invalid_answer_is_refused():
    with pytest.raises(Malformed):
        Room(0, 0).clocks[1].on_answer(2, struct.pack(">qQQB", 0, 1 << 63, 0, 0))
