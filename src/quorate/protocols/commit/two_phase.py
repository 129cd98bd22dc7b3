"""Two-phase commit with presumed abort and cooperative termination.

Theory. A participant may abort alone until it votes yes. The transaction commits when the coordinator has all votes and
has written its decision. A participant that has voted yes and hears nothing asks all nodes. Any node that has not voted
can still abort; if all reachable ones have voted yes, both outcomes are possible, and they must wait.

States      working → prepared → committed or aborted; working → aborted. The coordinator skips prepared.
Messages    Prepare, Yes, Decision, Ask, InDoubt.
Persists    Entered.
Source      Gray 1978; Mohan et al. 1986 (presumed abort); Bernstein et al. 1987, section 7.4 (termination).
Deviations  A machine handles one transaction and never forgets it, so decisions are not acknowledged.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

import msgspec

from quorate.kernel import (
    Called,
    CancelTimer,
    Deliver,
    Duration,
    Event,
    Machine,
    Message,
    NodeId,
    Persist,
    Received,
    Record,
    Send,
    SetTimer,
    Started,
    TimerFired,
    marks,
    milliseconds,
)
from quorate.kernel.errors import ConfigError
from quorate.protocols.commit import messages as m

TIMEOUT: Final = "timeout"


class CommitConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes of one transaction."""

    node: NodeId
    # The coordinator, then the participants; in the same order on all nodes.
    nodes: tuple[NodeId, ...]
    # How long a node waits for a response. Three-phase commit is safe only if every running node responds in time.
    timeout: Duration = milliseconds(100)


class TwoPhase(Machine):
    """The coordinator or a participant of one transaction. Create it when the local work is done."""

    def __init__(self, config: CommitConfig, records: Sequence[Record], _rng: Random) -> None:
        super().__init__()
        self.config = config
        self.peers = tuple(node for node in config.nodes if node != config.node)
        if not 0 < len(set(self.peers)) == len(config.nodes) - 1:
            raise ConfigError(
                f"nodes must list node {config.node} and at least one more, each once, got {config.nodes}"
            )
        self.is_coordinator = config.node == config.nodes[0]
        phases = [record.phase for record in records if isinstance(record, m.Entered)]
        self.phase: m.Phase = phases[-1] if phases else "working"
        self.has_restarted = bool(phases)
        # The request that this node has sent to all peers, and their responses.
        self.request: Message | None = None
        self.responses: dict[NodeId, Message] = {}

    @property
    def outcome(self) -> m.Outcome | None:
        """The outcome, if this node knows it."""
        match self.phase:
            case "committed" | "aborted":
                return self.phase
        return None

    def _on_event(self, event: Event) -> None:
        if self.outcome is not None:
            self._repeat(self.outcome, event)
            return
        match event:
            case Started() if self.has_restarted or not self.is_coordinator:
                self._wait()
            case Called(m.Begin()) if self.is_coordinator:
                self._request(m.Prepare())
            case Called(m.Refuse()) if self.phase == "working" and not self.is_coordinator:
                self._learn("aborted")
            case TimerFired() if self.phase == "working":
                self._learn("aborted")
            case TimerFired():
                self._terminate()
            case Received(sender, message) if sender in self.peers:
                self._on_message(sender, message)

    def _repeat(self, outcome: m.Outcome, event: Event) -> None:
        match event:
            case Started():
                self._emit(Deliver(m.Decided(outcome)))
            case Received(sender, m.Prepare() | m.Ask() | m.Move()):
                self._emit(Send(sender, m.Decision(outcome)))

    def _on_message(self, sender: NodeId, message: Message) -> None:
        match message, self.request:
            case m.Prepare(), _ if self.phase == "working":
                self._enter("prepared")
                self._emit(Send(sender, m.Yes()))
                self._wait()
            case m.Decision(outcome), _:
                self._learn(outcome)
            case m.Ask(), _ if self.phase == "working":
                marks.hit("commit: a node without a record aborts when it is asked")
                self._learn("aborted", tell=(sender,))
            case m.Ask(), _:
                self._emit(Send(sender, m.InDoubt(self.has_restarted)))
            case m.InDoubt(), m.Ask():
                self.responses[sender] = message
            case m.Yes(), m.Prepare():
                self.responses[sender] = message
                if not self._missing():
                    self._on_all_votes()

    def _on_all_votes(self) -> None:
        self._learn("committed")

    def _terminate(self) -> None:
        """Handle a timeout while in doubt."""
        if self.request == m.Ask():
            marks.hit("commit: blocked")
            self._emit(Deliver(m.Blocked(self._missing())))
        self._request(m.Ask())

    def _learn(self, outcome: m.Outcome, *, tell: Sequence[NodeId] = ()) -> None:
        """Adopt the outcome, and send it to some peers. The coordinator sends it to all."""
        self._enter(outcome)
        self.request, self.responses = None, {}
        self._emit(CancelTimer(TIMEOUT))
        self._emit(Deliver(m.Decided(outcome)))
        for peer in self.peers if self.is_coordinator else tell:
            self._emit(Send(peer, m.Decision(outcome)))

    def _enter(self, phase: m.Phase) -> None:
        assert self.outcome is None, "an outcome is final"
        if self._needs_record(phase):
            self._emit(Persist((m.Entered(phase),)))
        self.phase = phase

    def _needs_record(self, phase: m.Phase) -> bool:
        # Presumed abort: a coordinator that restarts without a record counts no votes, so it can only abort again.
        return not (self.is_coordinator and (self.phase, phase) == ("working", "aborted"))

    def _request(self, request: Message) -> None:
        self.request, self.responses = request, {}
        for peer in self.peers:
            self._emit(Send(peer, request))
        self._wait()

    def _missing(self) -> tuple[NodeId, ...]:
        return tuple(peer for peer in self.peers if peer not in self.responses)

    def _wait(self) -> None:
        self._emit(SetTimer(TIMEOUT, self.config.timeout))
