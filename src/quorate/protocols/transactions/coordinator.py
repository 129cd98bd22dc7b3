"""Coordinator: the rounds of a commit, without I/O. A gateway and the explorer send its questions to the ranges.

Rounds      Prepare (in a recovery: Query), then Resolve, then after a commit Forget. In a joint commit, unanimous votes
            are not the outcome: the caller gets it from the group, and passes it to `conclude`.
Invariants  Any number of coordinators may work on one transaction, and each may stop at any time.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from quorate.base.common.range_messages import Commit, Forget, Keys, Prepare, Query, Resolve, Vote, with_group
from quorate.protocols.transactions.machine import decide


@dataclass(slots=True)
class Coordinator:
    """One attempt to finish a transaction."""

    id: bytes
    keys: Keys
    # None in a recovery.
    commit: Commit | None = None
    outcome: Vote | None = None
    is_cut: bool = False
    is_resolved: bool = False
    # The shared group that decides a joint commit; otherwise 0.
    group: int = 0
    is_undecided: bool = False

    def question(self, start: bytes, end: bytes) -> Prepare | Query | Resolve | Forget:
        """Return the request of this round for the range between two bounds."""
        assert not self.is_undecided, "the votes alone do not commit a joint transaction"
        if self.outcome is not None:
            return Forget([self.id]) if self.is_resolved else Resolve(self.id, self.outcome.time)
        if self.commit is None:
            return Query(self.id)
        if not self.group and self.keys.is_within(start, end):
            return Prepare(self.commit, None)
        self.is_cut = True
        return Prepare(self.commit.within(start, end), with_group(self.keys, self.group) if self.group else self.keys)

    def advance(self, votes: Sequence[Vote]) -> bool:
        """End a round with the responses of all ranges, or with one conflict. Return whether another round follows."""
        if self.outcome is None:
            self.outcome = decide(votes)
            self.is_undecided = bool(self.group) and all(vote.kind == "prepared" for vote in votes)
            return self.is_cut or self.commit is None
        was_resolved, self.is_resolved = self.is_resolved, True
        return not was_resolved and self.outcome.kind == "committed"

    def conclude(self, time: int) -> None:
        """Set the outcome of a joint commit: its time, or 0 if it is aborted."""
        self.outcome, self.is_undecided = Vote("committed", time) if time else Vote("conflict"), False
