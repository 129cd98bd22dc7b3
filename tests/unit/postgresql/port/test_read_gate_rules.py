"""When the requests and replies of a reader pass, and when its standby counts as lagging."""

import math

import pytest

from quorate.postgresql.port.reads.gate import ReadGate


def answered(gate, lsn, *, asked_at=0.0):
    gate.ask(asked_at)
    return gate.note_answer(lsn)


@pytest.mark.promise("A report on a standby is never stale")
def test_a_request_waits_for_the_answer_and_then_for_its_replay():
    gate = ReadGate()
    gate.hold_request("select")
    assert gate.note_replay(1_000, 0.0) == []
    assert answered(gate, 100) == []
    assert gate.note_replay(99, 0.0) == []
    assert gate.note_replay(100, 0.0) == ["select"]


def test_a_reply_waits_for_no_replay():
    gate = ReadGate()
    gate.hold_reply("rows")
    assert answered(gate, 100) == ["rows"]


def test_an_answer_does_not_count_for_bytes_that_came_after_its_question():
    gate = ReadGate()
    gate.ask(0.0)
    gate.hold_request("select")
    gate.hold_reply("rows")
    assert gate.note_answer(100) + gate.note_replay(500, 0.0) == []
    assert gate.needs_question
    assert answered(gate, 200) + gate.note_replay(500, 0.0) == ["rows", "select"]


def test_the_bytes_of_a_lost_question_stay_first():
    gate = ReadGate()
    gate.hold_request(1)
    gate.hold_reply("a")
    gate.ask(0.0)
    gate.hold_request(2)
    gate.hold_reply("b")
    gate.abandon_question()
    assert answered(gate, 100) + gate.note_replay(100, 0.0) == ["a", "b", 1, 2]


def test_later_questions_do_not_starve_a_request_behind_a_steady_lag():
    gate = ReadGate()
    for number in range(1, 4):
        gate.hold_request(number)
        answered(gate, 100 * number)
    assert [gate.note_replay(lsn, 0.0) for lsn in (100, 250, 300)] == [[1], [2], [3]]


def test_idle_questions_take_no_memory_while_replay_stands_still():
    gate = ReadGate()
    for second in range(100):
        answered(gate, 100 + second, asked_at=second)
        gate.check_invariants()
    gate.note_replay(100, 100.0)
    assert not gate.awaits_replay


def test_the_lag_is_that_of_the_last_question_or_of_an_older_one_that_still_waits():
    gate = ReadGate()
    assert gate.lag_s(0.0) == math.inf
    answered(gate, 100, asked_at=0.0)
    gate.note_replay(100, 0.5)
    assert gate.lag_s(9.0) == 0.5
    gate.ask(10.0)
    assert (gate.lag_s(10.25), gate.lag_s(12.0)) == (0.5, 2.0)
    gate.note_answer(200)
    assert gate.lag_s(13.0) == 3.0
    gate.note_replay(200, 14.0)
    answered(gate, 300, asked_at=14.0)
    assert gate.lag_s(14.0) == 4.0  # a steady lag does not look small after each new question
