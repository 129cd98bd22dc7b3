"""The rules of votes, time, splits and merges that random faults rarely reach."""

import pytest

from quorate.node.storage import MemoryBase, Table
from quorate.protocols.transactions import (
    CATALOG,
    EXPIRING,
    SECOND_US,
    STATES,
    Absorb,
    Batch,
    Change,
    Commit,
    Forget,
    Freeze,
    Keys,
    Prepare,
    Query,
    RangeMachine,
    RangeState,
    Require,
    Resolve,
    Split,
    Thaw,
    Versions,
    Vote,
    decide,
    expired_keys,
    make_id,
)

ONE, TWO = make_id(1, 1), make_id(1, 2)
NOTHING = Keys()


class Range(RangeMachine):
    def __init__(self, state: RangeState | None = None) -> None:
        super().__init__(state or RangeState(1, time=10), Versions(Table(MemoryBase()), b""))

    def do(self, change: Change) -> Vote:
        vote = self.apply(self.state.epoch, change)
        assert vote is not None
        return vote

    def prepare(self, transaction: bytes, *keys: bytes, compared: Keys = NOTHING, since: int = 0) -> Vote:
        return self.do(Prepare(Commit(transaction, since, compared, dict.fromkeys(keys, b"v")), Keys([b"a", b"z"])))


def test_a_query_without_a_vote_aborts_for_good() -> None:
    one = Range()
    assert [one.do(Query(ONE)).kind, one.prepare(ONE, b"a").kind] == ["conflict"] * 2
    one.advance(Batch(60 * SECOND_US, 0, 0, []))
    assert (one.prepare(ONE, b"a").kind, one.state.outcomes) == ("forgotten", {})


@pytest.mark.parametrize("compared", [Keys([b"a"]), Keys(spans=[(b"a", b"b")])])
def test_compared_keys_are_locked_and_a_refusal_is_remembered(compared: Keys) -> None:
    one = Range()
    one.prepare(ONE, compared=compared)
    assert one.prepare(TWO, b"a").kind == "conflict"
    one.do(Resolve(ONE, 0))
    assert one.prepare(TWO, b"a").kind == "conflict"


def test_a_commit_is_known_until_all_parts_are_resolved() -> None:
    one = Range()
    one.do(Resolve(ONE, one.prepare(ONE, b"a").time))
    one.advance(Batch(60 * SECOND_US, 0, 0, []))
    assert decide([Vote("forgotten"), one.do(Query(ONE))]) == Vote("committed", 11)
    one.do(Forget([ONE]))
    assert one.do(Query(ONE)).kind == "forgotten"


def test_votes_are_later_than_snapshots_commits_and_the_ceiling_of_the_last_leader() -> None:
    one = Range()
    assert one.prepare(ONE, b"a", since=20).time == 21
    assert [one.locked(Keys([b"a"]), at) for at in (20, 21)] == [None, b"a"]
    one.do(Resolve(ONE, decide([Vote("prepared", 21), Vote("prepared", 30)]).time))
    assert [one.versions.lookup([b"a"], at, 0).rows[0][2] for at in (29, 30)] == [None, b"v"]
    assert one.prepare(TWO, b"a").time == 31
    one.advance(Batch(0, 50, 0, []))
    child = Range(one.split(Split(b"m", 2)))
    child.begin_term()
    assert child.prepare(make_id(1, 3), b"z").time == 51


def test_both_halves_of_a_split_keep_votes_and_outcomes() -> None:
    left = Range()
    vote, _ = left.prepare(ONE, b"a", b"z"), left.do(Query(TWO))
    for half, key in ((Range(left.split(Split(b"m", 2))), b"z"), (left, b"a")):
        assert half.apply(1, Query(ONE)) is None
        assert (half.do(Query(ONE)), half.locked(Keys([b"a", b"z"]), 99)) == (vote, key)
        assert half.prepare(TWO).kind == "conflict"


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_merge_takes_times_and_outcomes_or_gives_up_beside_a_prepared_part(is_busy: bool) -> None:
    left = Range()
    right = Range(left.split(Split(b"m", 2)))
    right.prepare(ONE, b"z")
    right.do(Freeze(2))  # ignored, because a part is prepared
    right.do(Resolve(ONE, 11))
    right.do(Forget([ONE]))
    right.advance(Batch(0, 50, 5, []))
    right.do(Freeze(2))
    assert right.apply(2, Thaw(1)) is None
    if is_busy:
        left.prepare(TWO, b"a")
    left.absorb(Absorb(STATES.encode(right.state), []))
    assert (left.state.epoch, left.state.right) == (3, 2 if is_busy else 0)
    if not is_busy:
        assert (left.state.time, left.state.floor, left.state.written_at, left.do(Query(ONE)).time) == (50, 5, 11, 11)


def test_a_merge_keeps_the_newer_catalog() -> None:
    left = Range()
    right = Range(left.split(Split(b"m", 2)))
    right.do(Require(1))
    right.do(Freeze(2))
    left.absorb(Absorb(STATES.encode(right.state), []))
    assert left.prepare(ONE, b"z").key == CATALOG


def test_a_compared_key_is_locked_until_its_last_reader_is_resolved() -> None:
    one = Range()
    for reader in (ONE, TWO):
        one.prepare(reader, compared=Keys([b"a"]))
    for number, (reader, kind) in enumerate([(ONE, "conflict"), (TWO, "prepared")]):
        one.do(Resolve(reader, 0))
        assert one.prepare(make_id(2, number), b"a").kind == kind


def test_expiry_arrives_with_a_snapshot_and_leaves_with_its_rows() -> None:
    source, target = Range().versions, Range().versions
    source.put(b"a", 1, EXPIRING + (5).to_bytes(8) + b"\0")
    target.load(source.export(b"", b"z"))
    assert [list(expired_keys(target.table, now_ms)) for now_ms in (4, 5)] == [[], [[b"a"]]]
    target.table.put(b"ka", None)
    assert [list(expired_keys(target.table, 5)) for _ in range(2)] == [[[]], []]
