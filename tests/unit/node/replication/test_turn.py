"""A turn of the loop runs its stages in order and measures its duration."""

from typing import Any

import pytest

from quorate.kernel import milliseconds
from quorate.node.replication import Turn


def test_the_longest_turn_counts_from_the_first_request_to_its_end(bench: Any) -> None:
    """It shows operators how long a node handled no messages, for example after a leader was lost."""
    turn, heard = Turn(bench.clock), []
    turn.add(lambda: heard.append("first"))
    turn.add(lambda: setattr(bench.clock, "time", bench.clock.time + 30_000_000))
    turn.add(lambda: heard.append("last"))

    for work_ms in (50, 10):
        turn.ask()
        bench.clock.time += work_ms * 1_000_000
        turn.ask()
        bench.clock.advance(0)
    assert heard == ["first", "last"] * 2
    assert turn.longest == milliseconds(80)


@pytest.mark.parametrize(("wanted", "expected"), [(0, [0, 1, 2] * 2), (1, [0, 1, 2] * 2), (2, [0, 1, 2])])
def test_only_a_stage_that_has_begun_needs_another_turn(bench: Any, wanted: int, expected: list[int]) -> None:
    turn, heard = Turn(bench.clock), []

    def middle() -> None:
        if 1 not in heard:
            turn.ask_for(stages[wanted])
        heard.append(1)

    stages = [lambda: heard.append(0), middle, lambda: heard.append(2)]
    for stage in stages:
        turn.add(stage)
    turn.ask_for(stages[2])
    bench.clock.advance(0)
    assert heard == expected


def test_a_stage_that_an_exception_skipped_gets_a_turn_when_it_asks(bench: Any) -> None:
    turn, heard, divisors = Turn(bench.clock), [], [1, 0]
    turn.add(lambda: 1 / divisors.pop())
    turn.add(last := lambda: heard.append("last"))
    turn.ask()
    with pytest.raises(ZeroDivisionError):
        bench.clock.advance(0)
    turn.ask_for(last)
    bench.clock.advance(0)
    assert heard == ["last"]
