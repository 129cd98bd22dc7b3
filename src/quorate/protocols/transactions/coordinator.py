"""Coordinator: the rounds of a commit, without I/O. A gateway and the explorer send its questions to the ranges.

Rounds      Prepare (in a recovery: Query), then Resolve, then after a commit Forget.
Invariants  Any number of coordinators may work on one transaction, and each may stop at any time.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from quorate.protocols.transactions.machine import decide
from quorate.protocols.transactions.messages import Commit, Forget, Keys, Prepare, Query, Resolve, Vote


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

    def question(self, start: bytes, end: bytes) -> Prepare | Query | Resolve | Forget:
        """Return the request of this round for the range between two bounds."""
        if self.outcome is not None:
            return Forget([self.id]) if self.is_resolved else Resolve(self.id, self.outcome.time)
        if self.commit is None:
            return Query(self.id)
        if self.keys.is_within(start, end):
            return Prepare(self.commit, None)
        self.is_cut = True
        return Prepare(self.commit.within(start, end), self.keys)

    def advance(self, votes: Sequence[Vote]) -> bool:
        """End a round with the responses of all ranges, or with one conflict. Return whether another round follows."""
        if self.outcome is None:
            self.outcome = decide(votes)
            return self.is_cut or self.commit is None
        was_resolved, self.is_resolved = self.is_resolved, True
        return not was_resolved and self.outcome.kind == "committed"
