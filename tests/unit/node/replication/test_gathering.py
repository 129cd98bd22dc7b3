"""When a batch waits for more requests."""

from quorate.node.replication.requests import Gathering


def test_a_lone_request_never_waits() -> None:
    """A single client is served at once."""
    gathering = Gathering(turn_max=8)
    gathering.took(1)

    assert not gathering.waits(1)


def test_a_batch_waits_while_every_turn_brings_more() -> None:
    """The first turn without a new request ends the wait; the next batch waits again."""
    gathering = Gathering(turn_max=8)
    gathering.took(64)

    assert [gathering.waits(count) for count in (1, 20, 40, 40)] == [True, True, True, False]
    assert gathering.waits(5)


def test_no_batch_waits_longer_than_its_turns() -> None:
    """An endless stream of requests cannot delay a batch."""
    gathering = Gathering(turn_max=3)

    assert [gathering.waits(count) for count in (2, 3, 4, 5)] == [True, True, True, False]
