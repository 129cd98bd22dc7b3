"""Two-phase commit with a replicated decision: it does not block while a majority of its nodes can communicate.

Theory. The coordinator proposes its decision to Paxos instead of writing it to its own disk. A node in doubt proposes
abort. Paxos chooses one of the two, so this is safe even if the coordinator is only slow. Commit is proposed only after
all votes, so a node that has not voted may still abort alone.

Source      Mohan, Strong & Finkelstein 1983; Gray & Lamport 2006, section 4.2.
Deviations  One instance of Paxos chooses the outcome. Paxos Commit has one per vote, which saves a message delay.
"""

from collections.abc import Sequence
from random import Random

from quorate.kernel import Called, Deliver, Event, Received, Record, Send, TimerFired, marks
from quorate.protocols import paxos
from quorate.protocols.commit import messages as m
from quorate.protocols.commit.two_phase import CommitConfig, TwoPhase


class ReplicatedTwoPhase(TwoPhase):
    """The coordinator or a participant of one transaction. Each is also an acceptor."""

    def __init__(self, config: CommitConfig, records: Sequence[Record], rng: Random) -> None:
        super().__init__(config, records, rng)
        self.paxos = paxos.Paxos(config.node, config.nodes, records, rng, timeout=config.timeout, first=config.nodes[0])
        self._has_proposed = False
        if self.is_coordinator and records:
            # It may have proposed commit, so it cannot presume abort.
            self.phase, self.has_restarted = "prepared", True

    def _on_event(self, event: Event) -> None:
        is_message = isinstance(event, Received) and isinstance(event.message, paxos.PaxosMessage)
        if self.outcome is None and (is_message or event == TimerFired(paxos.RETRY)):
            self._to_paxos(event)
        else:
            super()._on_event(event)

    def _on_all_votes(self) -> None:
        self.phase, self.request = "prepared", None
        self._propose(b"commit")

    def _terminate(self) -> None:
        if self.request is None or 2 * len(self._missing()) >= len(self.config.nodes):
            super()._terminate()
            return
        # Keep asking, because nodes that know the outcome no longer act as acceptors.
        self._request(m.Ask())
        if not self._has_proposed:
            marks.hit("commit: a node in doubt proposes abort")
            self._propose(b"abort")

    def _propose(self, value: bytes) -> None:
        self._has_proposed = True
        self._to_paxos(Called(paxos.Decide(value)))

    def _to_paxos(self, event: Event) -> None:
        for effect in self.paxos.step(event, now=self.now):
            match effect:
                case Deliver(paxos.Decided(value)):
                    self._learn("committed" if value == b"commit" else "aborted", tell=self.peers)
                case Send() if self.outcome is not None:
                    pass  # `Decision` replaces the announcement of Paxos
                case _:
                    self._emit(effect)

    def _needs_record(self, phase: m.Phase) -> bool:
        return not self.is_coordinator
