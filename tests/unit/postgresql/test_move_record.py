"""Every order of switches, crashes and repairs. A command holds both locks, and loses them when it dies."""

from typing import NamedTuple

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.postgresql.moves.record import Phase, Plan, Record, Scope, Step, decode_record, encode_record, repair_of

TURN_COUNT = 4
START = Record("0123456789ab", Phase.WRITES, 0, "the other", Scope())


class State(NamedTuple):
    steps: tuple = (Step(Phase.WRITES, 0), Step(Phase.FOLLOWS, 0))
    # Whether each side lacks a commit of the other.
    is_behind: tuple = (False, False)
    # The side that a running command switches from, and what it has done.
    command: tuple = ()


def with_side(values, side, value):
    return (value, values[1]) if side == 0 else (values[0], value)


def successors(state, repair, *, drains=True):
    records = [replace(START, phase=step.phase, turn=step.turn) for step in state.steps]
    repairs = [repair(records[side], records[1 - side]) for side in (0, 1)]
    for side, step in enumerate(state.steps):
        if step.phase is Phase.WRITES:
            yield state._replace(is_behind=with_side(state.is_behind, 1 - side, True))
        yield state._replace(is_behind=with_side(state.is_behind, side, False))
        if not state.command and repairs[side]:
            yield state._replace(steps=with_side(state.steps, side, repairs[side]))
        if not state.command and not any(repairs) and step.phase is Phase.WRITES and step.turn < TURN_COUNT:
            yield state._replace(steps=with_side(state.steps, side, Step(Phase.PAUSED, step.turn)), command=(side, 1))
    if state.command:
        side, done_count = state.command
        turn = state.steps[side].turn
        yield state._replace(command=())
        if done_count == 1 and not (drains and state.is_behind[1 - side]):
            yield state._replace(steps=with_side(state.steps, side, Step(Phase.FOLLOWS, turn + 1)), command=(side, 2))
        if done_count == 2:
            yield state._replace(steps=with_side(state.steps, 1 - side, Step(Phase.WRITES, turn)), command=())


def violations(repair=repair_of, **options):
    seen, waiting, found = {State()}, [State()], set()
    while waiting:
        state = waiting.pop()
        writers = [side for side, step in enumerate(state.steps) if step.phase is Phase.WRITES]
        following = set(successors(state, repair, **options))
        if len(writers) > 1:
            found.add("two writers")
        elif any(state.is_behind[side] for side in writers):
            found.add("a writer lacks a commit")
        elif not writers and not state.command and all(later.steps == state.steps for later in following):
            found.add("no side ever opens")
        else:
            waiting += following - seen
            seen |= following
    assert found or max(step.turn for state in seen for step in state.steps) == TURN_COUNT
    return found


def test_at_most_one_side_writes_and_it_has_all_commits():
    assert violations() == set()


def opens_the_target_of_a_pause(own, other):
    return Step(Phase.WRITES, own.turn) if other.phase is Phase.PAUSED else repair_of(own, other)


def never_completes_a_switch(own, other):
    return None if own.turn < other.turn else repair_of(own, other)


def never_undoes_a_pause(own, other):
    return None if own.phase is Phase.PAUSED else repair_of(own, other)


@pytest.mark.parametrize(
    ("options", "violation"),
    [
        ({"repair": opens_the_target_of_a_pause}, "two writers"),
        ({"repair": never_completes_a_switch}, "no side ever opens"),
        ({"repair": never_undoes_a_pause}, "no side ever opens"),
        ({"drains": False}, "a writer lacks a commit"),
    ],
)
def test_a_planted_bug_is_found(options, violation):
    assert violation in violations(**options)


def test_a_side_shuts_when_the_other_was_forced_or_has_a_later_turn():
    assert repair_of(START, replace(START, phase=Phase.ALONE)) == Step(Phase.FOLLOWS, 0)
    assert repair_of(START, replace(START, turn=1)) == Step(Phase.FOLLOWS, 1)
    assert repair_of(replace(START, phase=Phase.RESTORED), replace(START, phase=Phase.FOLLOWS, turn=1)) is None


FORMAT_1 = (
    '{"id":"0123456789ab","phase":"follows","turn":2,"peer":"shop at db","scope":{"excluded_schemas":["provider"],'
    '"excluded_extensions":[],"empty_tables":["public.log"]},"redirects":true,"is_ending":false,"plan":'
    '{"wal_bytes_max":1048576,"way_back":{"host":"a,b"},"accepted":["00ff"],"is_copied":true,"compared":"ab"},'
    '"format":1}'
)


def test_format_1_is_read_and_written():
    scope, plan = Scope(("provider",), (), ("public.log",)), Plan(1 << 20, {"host": "a,b"}, ("00ff",), True, "ab")
    record = Record("0123456789ab", Phase.FOLLOWS, 2, "shop at db", scope, redirects=True, plan=plan)
    assert decode_record(FORMAT_1) == record
    assert encode_record(record) == FORMAT_1


@pytest.mark.parametrize(
    "text", ["", "our own schema", FORMAT_1.replace(":1}", ":2}"), FORMAT_1.replace("0123", "'; ")]
)
def test_another_comment_is_refused(text):
    with pytest.raises(Refused):
        decode_record(text)
