"""Log records are reduced to the state for a restart, with or without the oldest ones."""

import random

import pytest

from quorate.kernel import GroupId, LogIndex
from quorate.kernel.errors import Corrupt
from quorate.node.server.raft_recovery import canonical, initial_records
from quorate.protocols.ordering import COMMAND, Configuration, Entry, SnapshotMarker
from quorate.protocols.raft import Append, HardState

VOTERS = Configuration((1, 2, 3))  # type: ignore[arg-type]


def entry(index: int, term: int = 1) -> Entry:
    return Entry(index, term, COMMAND, b"%d" % index)  # type: ignore[arg-type]


def append(first: int, last: int, term: int = 1) -> Append:
    return Append(tuple(entry(index, term) for index in range(first, last + 1)))


def marker(index: int, term: int = 1) -> SnapshotMarker:
    return SnapshotMarker(index, term, VOTERS)  # type: ignore[arg-type]


def held(records: list[object]) -> list[tuple[int, int]]:
    return [(one.index, one.epoch) for record in records if isinstance(record, Append) for one in record.entries]


def test_no_records_give_no_state() -> None:
    assert canonical([]) == []


def test_the_last_hard_state_wins() -> None:
    assert canonical([HardState(1, None), HardState(2, 3), HardState(2, 1)]) == [HardState(2, 1)]  # type: ignore[arg-type]


def test_later_entries_replace_all_from_their_first_index() -> None:
    found = canonical([marker(0, 0), append(1, 5), append(3, 4, 2)])
    assert held(found) == [(1, 1), (2, 1), (3, 2), (4, 2)]


def test_a_marker_within_the_log_keeps_what_follows() -> None:
    assert held(canonical([append(1, 5), marker(3)]))[-2:] == [(4, 1), (5, 1)]


def test_a_marker_of_another_log_drops_all_entries() -> None:
    """A snapshot from a leader replaced the log."""
    assert held(canonical([append(1, 5), marker(3, 2)])) == []
    assert held(canonical([append(1, 5), marker(9, 2), append(10, 11, 2)])) == [(10, 2), (11, 2)]


def test_the_result_is_the_same_without_the_oldest_files() -> None:
    """After a release, everything that a restart needs is in the files that are kept."""
    dice = random.Random(7)
    for _ in range(200):
        records: list[object] = [HardState(1, None), marker(0, 0)]
        last = 0
        term = 1
        for _ in range(dice.randrange(2, 12)):
            if dice.random() < 0.3 and last > 1:
                term += 1
                last = dice.randrange(last // 2, last)
            size = dice.randrange(1, 5)
            records.append(append(last + 1, last + size, term))
            last += size
        whole = canonical(records)  # type: ignore[arg-type]
        entries = held(whole)
        index, index_term = entries[dice.randrange(len(entries))]
        end = [HardState(term, None), marker(index, index_term)]
        # Kept from the oldest append with an entry after the marker's.
        keep = (
            min(
                place
                for place, record in enumerate(records)
                if isinstance(record, Append) and record.entries[-1].index > index
            )
            if entries[-1][0] > index
            else len(records)
        )
        cut = canonical([*records[keep:], *end])  # type: ignore[list-item]
        behind = [pair for pair in entries if pair[0] > index]
        assert [pair for pair in held(cut) if pair[0] > index] == behind
        again = canonical([*end, Append(tuple(entry(*pair) for pair in entries))])  # type: ignore[list-item]
        assert [pair for pair in held(again) if pair[0] > index] == behind


def test_missing_log_files_are_noticed_before_the_machine_is_made() -> None:
    """Regression: the doctor called the directory sound, and the node failed with an assertion."""
    marker = SnapshotMarker(LogIndex(10), 1, VOTERS)
    assert initial_records(GroupId(1), [marker, append(11, 12)], None, LogIndex(10))
    with pytest.raises(Corrupt, match="continues from index 10, but its next entry is 14, so log files are missing"):
        initial_records(GroupId(1), [marker, append(14, 15)], None, LogIndex(10))
