"""Decides when the answers of the standbys renew the lease of a primary. It does no I/O, and is told the time.

A barrier queues behind all WAL, so it renews no lease while the standbys receive a large index. The primary therefore
also asks each standby a question, which waits for no WAL. The standby *grants* the lease if it still follows the epoch,
and its WAL advances.

A member stops following before it votes. So a member that grants had not voted when the question was asked. A majority
of such members, with the primary itself, has one member in common with the votes of any successor. That successor
claims its epoch after the question, and then waits for the length of a lease. So the lease counts from the question,
however late the answer comes. Safety does not need the advancing WAL. That condition keeps a port from accepting
sessions whose commits would wait forever.

Unlike a barrier, a grant does not prove that a majority has any commit; see `port/gate.py`.
`lab/explore/lease_model.py` checks these rules together with the election.
"""

import math
from collections.abc import Collection, Mapping
from typing import Final

STALL_S: Final = 5.0
"""A standby whose WAL has not advanced for this long grants no lease. A slow disk may need seconds for one flush."""


class Progress:
    """Whether the WAL of one standby advances."""

    def __init__(self) -> None:
        self._position = ""
        self._advanced_at = -math.inf

    def is_advancing(self, position: str, now: float) -> bool:
        """Handle the position in an answer. The first one shows no advance."""
        if self._position and position != self._position:
            self._advanced_at = now
        self._position = position
        return now < self._advanced_at + STALL_S


def lease_start(primary: int, members: Collection[int], granted: Mapping[int, float]) -> float:
    """Return the moment from which a lease counts; minus infinity if the grants give none.

    Args:
        primary: it must still lead its epoch after the last of the questions.
        members: those for whose majority its commits wait now. The only member has barriers that wait for no standby.
        granted: for each standby, when the last question that it has granted was asked.
    """
    moments = sorted((granted.get(node, -math.inf) for node in members if node != primary), reverse=True)
    return moments[len(members) // 2 - 1] if primary in members and moments else -math.inf
