"""Single-decree Paxos; every node is proposer, acceptor and learner.

Theory. A value is chosen when a majority votes for it in one ballot. Before a proposer asks for votes, a majority
promises to ignore lower ballots and reports its last votes. Any two majorities overlap, so if a lower ballot can have
chosen a value, the highest reported vote has that value. The proposer adopts it.

Source      Lamport 2001, "Paxos made simple", sections 2.2 to 2.4.
Deviations  1. Only the proposer counts votes, and announces the result. 2. Random delays replace an elected proposer.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

from quorate.kernel import (
    MILLISECOND,
    Call,
    Called,
    CancelTimer,
    Deliver,
    Duration,
    Event,
    Machine,
    Message,
    NodeId,
    Output,
    Persist,
    Received,
    Record,
    Send,
    SetTimer,
    TimerFired,
)
from quorate.protocols.paxos.messages import Accept, Accepted, Acceptor, Ballot, Chosen, Prepare, Promise, Rejected

RETRY: Final = "retry"
"""Timer: a proposer without a result starts a higher ballot."""
_TIMEOUT: Final = Duration(100 * MILLISECOND)


class Decide(Call, frozen=True, tag=True):
    """Propose a value, and retry until this node has delivered `Decided`."""

    value: bytes


class Decided(Output, frozen=True, tag=True):
    """The chosen value, which may be another node's; delivered at most once per life."""

    value: bytes


class Paxos(Machine):
    """One node of one decision.

    Args:
        nodes: all nodes, including this one.
        timeout: T; a ballot is given up after a random time in [T, 2T). It must exceed two round trips.
        first: the node that owns the lowest ballot, which needs no phase 1; the same on all nodes.
    """

    def __init__(
        self,
        node: NodeId,
        nodes: tuple[NodeId, ...],
        records: Sequence[Record],
        rng: Random,
        *,
        timeout: Duration = _TIMEOUT,
        first: NodeId | None = None,
    ) -> None:
        super().__init__()
        self.node, self.nodes, self.rng, self.timeout, self.first = node, nodes, rng, timeout, first
        self.acceptor = next((record for record in reversed(records) if isinstance(record, Acceptor)), Acceptor())
        self.chosen: bytes | None = None
        # The proposer: its own value, its current request, and the vote in each answer to it.
        self._wish = b""
        self._request: Prepare | Accept | None = None
        self._answers: dict[NodeId, tuple[Ballot, bytes] | None] = {}
        self._rejected_for: Ballot = (0, 0)

    def _on_event(self, event: Event) -> None:
        match event:
            case Called(Decide(value)) if self.chosen is None:
                self._wish = value
                self._begin_ballot()
            case TimerFired() if self.chosen is None:
                self._begin_ballot()
            case Received(sender, message) if sender in self.nodes:
                self._on_message(sender, message)

    def _begin_ballot(self) -> None:
        self._emit(SetTimer(RETRY, Duration(self.rng.randrange(self.timeout, 2 * self.timeout))))
        if self.node == self.first and self.acceptor == Acceptor():
            self._ask(Accept((0, self.node), self._wish))
        else:
            self._ask(Prepare((max(self.acceptor.promised, self._rejected_for)[0] + 1, self.node)))

    def _ask(self, request: Prepare | Accept) -> None:
        self._request, self._answers = request, {}
        self._broadcast(request)

    def _broadcast(self, message: Message) -> None:
        # This node comes first. The others wait for its write, so a ballot is never used again after a crash.
        for node in sorted(self.nodes, key=lambda node: node != self.node):
            self._send(node, message)

    def _send(self, to: NodeId, message: Message) -> None:
        if to == self.node:
            self._on_message(to, message)
        else:
            self._emit(Send(to, message))

    def _on_message(self, sender: NodeId, message: Message) -> None:
        request = self._request
        match message:
            case Prepare(ballot) | Accept(ballot) if ballot < self.acceptor.promised:
                self._send(sender, Rejected(self.acceptor.promised))
            case Prepare(ballot):
                self._store(Acceptor(ballot, self.acceptor.vote))
                self._send(sender, Promise(ballot, self.acceptor.vote))
            case Accept(ballot, value):
                self._store(Acceptor(ballot, (ballot, value)))
                self._send(sender, Accepted(ballot))
            case Promise(ballot, vote) if request == Prepare(ballot):
                self._answers[sender] = vote
                if 2 * len(self._answers) > len(self.nodes):
                    self._ask(Accept(ballot, self._safe_value()))
            case Accepted(ballot) if isinstance(request, Accept) and request.ballot == ballot:
                self._answers[sender] = None
                if 2 * len(self._answers) > len(self.nodes):
                    self._broadcast(Chosen(request.value))
            case Rejected(promised) if request is not None:
                self._rejected_for = max(self._rejected_for, promised)
            case Chosen(value) if self.chosen is None:
                self.chosen, self._request, self._answers = value, None, {}
                self._emit(CancelTimer(RETRY))
                self._emit(Deliver(Decided(value)))

    def _store(self, acceptor: Acceptor) -> None:
        self.acceptor = acceptor
        self._emit(Persist((acceptor,)))

    def _safe_value(self) -> bytes:
        """Return the value of the highest reported vote, or this node's own if there is none (P2c)."""
        votes = [vote for vote in self._answers.values() if vote is not None]
        return max(votes)[1] if votes else self._wish
