"""Bugs of commit protocols: transactions that commit on some nodes and abort on others."""

from functools import partial

from quorate.kernel import Event, Message, NodeId, Started
from quorate.lab.museum.bug import exhibit
from quorate.protocols.commit import ReplicatedTwoPhase, ThreePhase, TwoPhase
from quorate.protocols.commit.messages import InDoubt, Phase

_exhibit = partial(exhibit, layer="commit", level="core", design="2pc", caught_by=("invariant",), seeds_max=500)


@_exhibit(
    name="vote-only-in-memory",
    first_seed=2,
    story="A participant votes yes without writing its work. After a crash it cannot commit what it promised.",
    source="MartinKalema/horizontal-scaling-convex issue 101",
)
class _VolatileVote(TwoPhase):
    def _needs_record(self, phase: Phase) -> bool:
        return phase != "prepared" and super()._needs_record(phase)


@_exhibit(
    name="coordinator-forgets",
    first_seed=6,
    story="The coordinator announces commit without writing it. After a restart it presumes abort.",
    source="MartinKalema/horizontal-scaling-convex issue 101",
)
class _VolatileDecision(TwoPhase):
    def _needs_record(self, phase: Phase) -> bool:
        return not self.is_coordinator


@_exhibit(
    name="heuristic-abort",
    first_seed=6,
    story="A participant in doubt aborts after a timeout to release its locks. The coordinator had committed.",
    source="X/Open XA: heuristic completion",
)
class _HeuristicAbort(TwoPhase):
    def _terminate(self) -> None:
        self._learn("aborted")


@_exhibit(
    name="abort-if-all-are-in-doubt",
    first_seed=6,
    story="All participants are in doubt, so they agree to abort. The coordinator had already reported the commit.",
    source="Bernstein et al. 1987, section 7.4: cooperative termination cannot prevent blocking",
)
class _AbortTogether(TwoPhase):
    def _on_message(self, sender: NodeId, message: Message) -> None:
        super()._on_message(sender, message)
        if isinstance(message, InDoubt) and self._missing() == self.config.nodes[:1]:
            self._learn("aborted")


@_exhibit(
    name="abort-presumed-after-a-proposal",
    first_seed=17,
    story="A coordinator restarts without a decision and presumes abort. Paxos has chosen its proposal to commit.",
    source="Gray & Lamport 2006, section 4.2: a new leader must run phase 1",
    design="2pc-replicated",
)
class _PresumesAbort(ReplicatedTwoPhase):
    def _on_event(self, event: Event) -> None:
        if isinstance(event, Started) and self.is_coordinator:
            self.phase = "working"
        super()._on_event(event)


@_exhibit(
    name="three-phases-by-timeouts",
    first_seed=3,
    story="After a timeout, a precommitted node commits and a prepared one aborts. One crash splits the outcome.",
    source="Skeen & Stonebraker 1983: timeout rules suffice only for two nodes",
    design="3pc",
)
class _NoTermination(ThreePhase):
    def _terminate(self) -> None:
        self._finish()


@_exhibit(
    name="backup-decides-at-once",
    first_seed=265,
    story="A backup coordinator decides without moving the others to its phase, and crashes. The next one disagrees.",
    source="Skeen 1981: the first phase of the backup protocol",
    design="3pc",
)
class _NoMove(ThreePhase):
    def _take_over(self) -> None:
        self._finish()


@_exhibit(
    name="restarted-node-takes-over",
    first_seed=93,
    story="A restarted node decides from the phase on its disk. The others decided differently while it was down.",
    source="Skeen 1985, Determining the last process to fail",
    design="3pc",
)
class _TrustsItsDisk(ThreePhase):
    def _backup(self) -> NodeId | None:
        self.has_restarted = False
        return super()._backup()
