"""Salvage of ranges: the keys of a keyspace, from the copies that stopped nodes hold.

Of each range, the copy counts that would win an election, with its whole log applied. Then prepared transactions end as
a recovery would end them. If the nodes include a majority of each range and group, and none ran after another one was
read, this is a state that the old cluster could have reached, and it has all acknowledged commits.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple, cast

import msgspec

from quorate.kernel import GroupId, NodeId
from quorate.node.server.journals import Logged
from quorate.node.server.ranges.copies import FIRST_RANGE, Copies
from quorate.node.storage import Base, WriteAheadLog
from quorate.protocols.transactions import END, SECOND_US, RangeState, born_at, split_group


class SavedRange(msgspec.Struct, frozen=True, array_like=True):
    """A copy after its last entry, without its keys."""

    # Of its keyspace.
    group: GroupId
    state: RangeState
    # Term and index of that entry.
    position: tuple[int, int]
    voters: tuple[NodeId, ...]
    # The node that held it, which may no longer be a voter.
    node: NodeId


class Chosen(NamedTuple):
    """The newest copies of the ranges of a keyspace, in the order of their keys."""

    ranges: list[SavedRange]
    # The first key of each span that has no copy.
    gaps: list[bytes]
    # The number of ranges of which fewer than a majority of the copies were seen.
    doubtful_count: int


def saved_ranges(
    node: NodeId, base: Base, group: GroupId, logged: Logged
) -> list[tuple[SavedRange, Iterator[tuple[bytes, bytes]]]]:
    """Return the copies of a stopped node, each with its keys and stored values. Nothing is written."""
    copies = Copies(base, cast("WriteAheadLog", None), group, logged=logged)
    copies.apply_all()

    def pairs(range_id: int) -> Iterator[tuple[bytes, bytes]]:
        yield from copies.newest(range_id)

    found = []
    for range_id, copy in copies.held.items():
        last = copy.applied
        found.append(
            (SavedRange(group, copy.state, (last.epoch, last.index), last.configuration.voters, node), pairs(range_id))
        )
    return found


def choose_ranges(copies: Sequence[SavedRange]) -> Chosen:
    """Follow the ranges from left to right. Copies that no range points to are left over from splits and merges."""
    by_id: dict[int, list[SavedRange]] = {}
    for copy in copies:
        by_id.setdefault(copy.state.id, []).append(copy)
    ranges, gaps, doubtful_count, start, range_id = [], [], 0, b"", FIRST_RANGE
    while start < END:
        if range_id not in by_id:
            gaps.append(start)
            later = [(one.state.start, one.state.id) for one in copies if one.state.start > start]
            start, range_id = min(later, default=(END, 0))
            continue
        ranges.append(best := max(by_id[range_id], key=lambda one: one.position))
        doubtful_count += 2 * sum(one.node in best.voters for one in by_id[range_id]) <= len(best.voters)
        start, range_id = best.state.end, best.state.right
    return Chosen(ranges, gaps, doubtful_count)


def unresolved_writes(ranges: Sequence[SavedRange], decided: Collection[bytes]) -> dict[bytes, bytes | None]:
    """Return the writes of the prepared parts that are committed. `decided` has the ids in the groups' records."""
    writes: dict[bytes, bytes | None] = {}
    states = [one.state for one in ranges]
    for state in states:
        for transaction, prepared in state.prepared.items():
            keys, group = split_group(prepared.everything)
            involved = [one for one in states if keys.within(one.start, one.end)]
            is_agreed = transaction in decided if group else all(transaction in one.prepared for one in involved)
            if is_agreed or any(_has_committed(one, transaction) for one in involved):
                writes |= prepared.part.writes
    return writes


def _has_committed(state: RangeState, transaction: bytes) -> bool:
    outcomes = state.outcomes.get(born_at(transaction) // SECOND_US, {})
    return transaction in state.unsettled or bool(outcomes.get(transaction))
