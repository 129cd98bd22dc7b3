"""Decides when the requests and replies of readers on a standby may pass. It does no I/O, and is told the time.

The standby's port asks the primary's port one kind of *question*. The *answer* is the position of a barrier that began
after the question had arrived, and that a majority has acknowledged. No answer is sent during the cut of a backup. An
answer counts only for the bytes that were held before its question was asked.

A request passes when the server has replayed the position. Each commit that was acknowledged before the request was
sent is before that position, also one with `synchronous_commit = off`. No later primary had acknowledged any, or no
majority would have acknowledged the barrier. The position is the end of a record, so replay always reaches it.

A reply passes with the answer itself. It shows only WAL that the primary had written before the barrier, so a majority
has its rows. A lease would not do: with five members, a standby replays commits that only two of them have.

All of this holds only while the server follows the primary that answers. So a gate belongs to one epoch.
`lab/explore/readers_model.py` checks these rules together with cuts and a failover.
"""

import math
from collections import deque
from typing import Generic, NamedTuple, TypeVar

Held = TypeVar("Held")


class _Question(NamedTuple, Generic[Held]):
    asked_at: float
    requests: tuple[Held, ...]
    replies: tuple[Held, ...]


class _Position(NamedTuple, Generic[Held]):
    """An answer that the server has not replayed yet."""

    lsn: int
    asked_at: float
    requests: tuple[Held, ...]


class ReadGate(Generic[Held]):
    """The held requests and replies of one epoch. One question is open at a time. Each kind passes in its order."""

    def __init__(self) -> None:
        # Those that no question covers yet.
        self._requests: list[Held] = []
        self._replies: list[Held] = []
        self._question: _Question[Held] | None = None
        self._positions: deque[_Position[Held]] = deque()
        # From the last question whose position was replayed, until that replay.
        self._last_lag_s = math.inf

    @property
    def needs_question(self) -> bool:
        """Whether something waits for the next question."""
        return bool(self._requests or self._replies)

    @property
    def is_asking(self) -> bool:
        """Whether a question is open."""
        return self._question is not None

    @property
    def awaits_replay(self) -> bool:
        """Whether `note_replay` can achieve anything."""
        return bool(self._positions)

    def lag_s(self, now: float) -> float:
        """Return how long a request would probably wait; infinite before the first position is replayed."""
        unfinished = self._positions[0] if self._positions else self._question
        return self._last_lag_s if unfinished is None else max(self._last_lag_s, now - unfinished.asked_at)

    def hold_request(self, request: Held) -> None:
        """Keep bytes of a client until `note_replay` returns them."""
        self._requests.append(request)

    def hold_reply(self, reply: Held) -> None:
        """Keep bytes of the server until `note_answer` returns them."""
        self._replies.append(reply)

    def ask(self, now: float) -> None:
        """Handle a question that is about to be sent."""
        assert self._question is None, "one question is open at a time"
        self._question = _Question(now, tuple(self._requests), tuple(self._replies))
        self._requests, self._replies = [], []

    def abandon_question(self) -> None:
        """Handle a question whose answer will not arrive. The next one covers its bytes."""
        assert self._question is not None, "a question is open"
        self._requests[:0], self._replies[:0] = self._question.requests, self._question.replies
        self._question, self._last_lag_s = None, math.inf

    def note_answer(self, lsn: int) -> list[Held]:
        """Handle the answer to the open question. Return the replies that pass."""
        question, self._question = self._question, None
        assert question is not None, "a question is open"
        # A position without requests only measures the lag. One of those is enough while replay stands still.
        if question.requests or not self._positions:
            self._positions.append(_Position(lsn, question.asked_at, question.requests))
        return list(question.replies)

    def note_replay(self, lsn: int, now: float) -> list[Held]:
        """Handle a position that the server has replayed. Return the requests that pass."""
        requests: list[Held] = []
        while self._positions and self._positions[0].lsn <= lsn:
            position = self._positions.popleft()
            self._last_lag_s = now - position.asked_at
            requests += position.requests
        return requests

    def check_invariants(self) -> None:
        """Assert what must hold between calls."""
        moments = [position.asked_at for position in self._positions]
        assert moments == sorted(moments), "no request overtakes an earlier one"
        assert all(position.requests for position in list(self._positions)[1:]), "the positions are bounded"
