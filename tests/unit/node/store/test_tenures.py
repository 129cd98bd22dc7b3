"""Tenures: places for a few holders, a queue for the others, and epochs that never repeat."""

import asyncio

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from quorate.kernel import LogIndex
from quorate.node.store import Command, Hold, KeyValueStore, Limits, MemoryBase, ReplyError, transaction
from tests.searches import sized

NAMES = st.sampled_from([b"a", b"b", b"c", b"d", b"e"])


def held_put(epoch: int, value: bytes = b"v") -> Command:
    return transaction(0, [], [Command(0, [b"SET", b"k", value])], [Hold(b"lock", epoch)])


def test_a_write_of_a_former_holder_is_refused(driven) -> None:
    """The write is refused at its place in the log, whatever the former holder still believes."""
    first = driven.do("QUORATE.TAKE lock ann 1000")
    assert driven.do("QUORATE.TAKE lock bob 1000") == 0
    assert not isinstance(driven.send(held_put(first)), ReplyError)

    driven.do("QUORATE.RELEASE lock ann")
    second = driven.do("QUORATE.TAKE lock bob 1000")

    refused = driven.send(held_put(first, b"late"))
    assert isinstance(refused, ReplyError) and refused.code == "FENCED"
    assert driven.do("GET k") == b"v"
    assert second > first
    assert not isinstance(driven.send(held_put(second)), ReplyError)


def test_the_end_of_a_lease_has_no_effect_after_a_newer_renewal(driven) -> None:
    """The leader proposes the end before it sees the renewal; the renewal comes first in the log."""
    epoch = driven.do("QUORATE.TAKE lock ann 1000")
    ((_, (_, seen)),) = driven.store.renewals.items()
    assert driven.do("QUORATE.TAKE lock ann 1000") == epoch
    assert driven.do(f"QUORATE.RELEASE lock ann {seen}") == 0
    assert driven.do("QUORATE.HOLDERS lock") == [[b"ann", epoch, 1000]]


def test_a_client_that_waits_is_told_when_it_gets_the_lock(driven) -> None:
    """Otherwise it would have to ask again and again."""
    driven.do("QUORATE.TAKE lock ann 1000")
    driven.do("QUORATE.TAKE lock bob 1000")
    changes = []
    driven.store.on_change = changes.append
    driven.do("QUORATE.RELEASE lock ann")
    assert b"quorate:tenure:bob" in [change.key for change in changes]


def test_tenures_survive_a_restart(driven) -> None:
    """They are part of the replicated state; epochs do not begin again."""
    epoch = driven.do("QUORATE.TAKE lock ann 1000")
    driven.do("QUORATE.RELEASE lock ann")
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    assert driven.do("QUORATE.TAKE lock bob 1000") > epoch


@pytest.mark.parametrize(
    "line",
    [
        "lock ann 0",
        "lock ann -5",
        "lock ann 999",
        "lock ann 1000 0",
        "lock ann x",
        "lock ann",
        "~ ann 1000",
        "lock ~ 1000",
    ],
)
def test_invalid_leases_and_slots_are_refused(driven, line) -> None:
    """A lease that no client can renew in time protects nothing."""
    assert isinstance(driven.do(f"QUORATE.TAKE {line}"), ReplyError)
    assert driven.do("QUORATE.HOLDERS lock") == []


class Places(RuleBasedStateMachine):
    """A few places, whose number changes, against two plain lists."""

    def __init__(self) -> None:
        super().__init__()
        self.store = KeyValueStore(MemoryBase(), Limits(database_count=2, system_database=1))
        self.holders: list[bytes] = []
        self.waiting: list[bytes] = []
        self.epochs: dict[bytes, int] = {}
        self.last_epoch = 0
        self.slot_count = 1

    def do(self, *args: bytes) -> object:
        (reply,) = self.store.apply(LogIndex(self.store.applied_index + 1), 1, [Command(0, list(args))])
        return reply

    def grant(self) -> None:
        while self.waiting and len(self.holders) < self.slot_count:
            self.holders.append(self.waiting.pop(0))

    @rule(name=NAMES, slot_count=st.integers(1, 3))
    def take(self, name: bytes, slot_count: int) -> None:
        """Ask, or renew. The number of places is fixed while anyone uses them."""
        if self.holders and slot_count != self.slot_count:
            assert isinstance(self.do(b"QUORATE.TAKE", b"places", name, b"1000", b"%d" % slot_count), ReplyError)
            return
        if name not in self.holders + self.waiting:
            self.waiting.append(name)
        self.slot_count = slot_count
        self.grant()
        epoch = self.do(b"QUORATE.TAKE", b"places", name, b"1000", b"%d" % slot_count)
        assert bool(epoch) == (name in self.holders)

    @rule(name=NAMES)
    def release(self, name: bytes) -> None:
        """Leave, from a place or from the queue."""
        assert self.do(b"QUORATE.RELEASE", b"places", name) == (name in self.holders + self.waiting)
        for names in (self.holders, self.waiting):
            if name in names:
                names.remove(name)
        self.grant()

    @invariant()
    def first_come_first_served(self) -> None:
        """An epoch never changes while a place is held, and never returns."""
        holders = self.do(b"QUORATE.HOLDERS", b"places")
        assert isinstance(holders, list)
        epochs = {name: epoch for name, epoch, _lease in holders}
        assert list(epochs) == self.holders
        for name, epoch in epochs.items():
            if self.epochs.get(name) != epoch:
                assert epoch > self.last_epoch
                self.last_epoch = epoch
        self.epochs = epochs


TestPlaces = Places.TestCase
TestPlaces.settings = settings(max_examples=sized(quick=20, soak=60), stateful_step_count=40, deadline=None)
