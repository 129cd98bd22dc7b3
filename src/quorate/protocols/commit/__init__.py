"""Atomic commit: all participants of a transaction commit, or none does. The store uses `protocols.transactions`.

A lost request for a vote is not repeated; the transaction aborts.
"""

from quorate.protocols.commit.messages import Begin, Blocked, Decided, Entered, Refuse
from quorate.protocols.commit.replicated import ReplicatedTwoPhase
from quorate.protocols.commit.three_phase import ThreePhase
from quorate.protocols.commit.two_phase import TIMEOUT, CommitConfig, TwoPhase


def protocols() -> dict[str, type[TwoPhase]]:
    """Return the machines by name."""
    return {"2pc": TwoPhase, "2pc-replicated": ReplicatedTwoPhase, "3pc": ThreePhase}
