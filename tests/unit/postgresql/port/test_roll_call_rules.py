"""Roll calls, alone and in a model without any clock, which stands for a lease that never ends."""

import random

import pytest

from quorate.postgresql.channel import Roll
from quorate.postgresql.port.roll_calls import Answers, Questions, RollCalls


def calls_of(ports, count):
    calls = RollCalls()
    calls.change_roll(Roll(1, tuple(ports), count))
    return calls


def test_a_reply_passes_when_enough_different_ports_have_answered_its_roll_call_or_a_later_one():
    calls = calls_of("abcd", 2)
    calls.hold("first", calls.ask())
    calls.hold("second", calls.ask())

    assert calls.note_answer("a", 1) + calls.note_answer("a", 2) == []
    assert calls.note_answer("b", 1) == ["first"]
    assert calls.note_answer("c", 2) == ["second"]


def test_the_only_member_asks_nothing_and_holds_no_reply():
    calls = calls_of("a", 1)
    calls.hold("reply", calls.next_number)

    assert calls.change_roll(Roll(1)) == ["reply"]
    assert calls.next_number <= calls.answered_count


def test_only_the_port_that_was_asked_can_answer_and_not_in_advance():
    answers = Answers("password", 7, "db2:5432")
    questions, guesses = Questions(answers), Questions(answers)
    others = [Answers("other", 7, "db2:5432"), Answers("password", 6, "db2:5432"), Answers("password", 7, "db3:5432")]

    assert questions.number_of(answers.answer(questions.question(5))) == 5
    assert [questions.number_of(other.answer(questions.question(5))) for other in others] == [0, 0, 0]
    assert questions.number_of(answers.answer(guesses.question(6))) == 0
    assert questions.number_of(questions.question(5)) == 0


def run(calls, seed):
    """A primary never learns that members vote. Messages take any time. Return the number of replies that pass."""
    rng = random.Random(seed)
    members = list("Pabcd"[: rng.choice([3, 5])])
    voted, messages, passed = set(), [], []

    def has_successor():
        return 2 * len(voted) > len(members)

    def request():
        if calls.next_number > calls.answered_count:
            calls.hold(has_successor(), calls.next_number)
        else:
            deliver([has_successor()])

    def ask():
        number = calls.ask()
        messages.extend((question, port, number) for port in members[1:])

    def question(port, number):
        if port not in voted:
            messages.append((answer, port, number))

    def answer(port, number):
        deliver(calls.note_answer(port, number))

    def transmit():
        if messages:
            step, *arguments = messages.pop(rng.randrange(len(messages)))
            step(*arguments)

    def deliver(replies):
        assert not any(replies), "a successor may have committed before this request"
        passed.extend(replies)

    calls.change_roll(Roll(1, tuple(members[1:]), len(members) // 2))
    steps = [request, ask, transmit, lambda: voted.add(rng.choice(members[1:]))]
    for step in rng.choices(steps, [4, 3, 16, 1], k=200):
        step()
    return len(passed)


class UsesTheRunningRollCall(RollCalls):
    @property
    def next_number(self):
        return self.asked_count


class OneAnswerIsEnough(RollCalls):
    def note_answer(self, port, number):
        return self.note_majority(number)


class AnAnswerCoversLaterQuestions(RollCalls):
    def note_answer(self, port, number):
        return super().note_answer(port, self.asked_count)


def test_no_reply_passes_for_a_request_after_an_election():
    assert sum(run(RollCalls(), seed) for seed in range(200)) > 200


@pytest.mark.parametrize("bug", [UsesTheRunningRollCall, OneAnswerIsEnough, AnAnswerCoversLaterQuestions])
def test_the_model_finds_a_planted_bug(bug):
    with pytest.raises(AssertionError, match="a successor"):
        sum(run(bug(), seed) for seed in range(200))
