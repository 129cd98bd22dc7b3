"""Turns the end of a run, at any level, into an `Outcome`: the kind of failure, a message and counts."""

import time
import traceback
from collections.abc import Callable, Mapping
from typing import Final

from quorate.check import History, check
from quorate.kernel import SECOND, Duration, NodeId, marks
from quorate.kernel.errors import QuorateError
from quorate.lab.campaigns.aims import Aimer
from quorate.lab.campaigns.options import Failed, Kind, Outcome, SimOptions
from quorate.node.store import DEFECT
from quorate.protocols.ordering import InvariantBroken
from quorate.sim import FaultSchedule, Mix, Nemesis, ProgramFailed, SimulationError, World

_CHECK_BUDGET: Final = 600_000


def require_linearizable(history: History) -> None:
    """Raise Failed unless the operations of a run have a valid order."""
    finding = check(history, "kv", budget=_CHECK_BUDGET)
    if finding.verdict == "invalid":
        raise Failed("not linearizable", str(finding))
    if finding.verdict == "unknown":
        raise Failed("undecided", finding.explanation)


class FaultyRun:
    """What the runs of all levels have in common."""

    options: SimOptions
    world: World
    nemesis: Nemesis

    def run(self) -> None:
        """Run all phases and the checks; raise Failed, or the world's own error."""
        raise NotImplementedError

    def _aim(self, aims: dict[str, float], nodes: list[NodeId], leader: Callable[[], NodeId | None]) -> None:
        """Aim faults at their moments. A replay follows the faults of its options instead."""
        shares, dice = aims if self.options.faults is None else {}, self.world.choices.stream("aims")
        self.aimer = Aimer(self.nemesis, shares, nodes=nodes, leader=leader, dice=dice)
        if self.options.faults is not None:
            self.nemesis.follow(self.options.faults)

    def _draw_faults(self, nodes: list[int], span: Duration, mix: Mix) -> None:
        if self.options.faults is None:
            self.nemesis.follow(FaultSchedule.drawn(self.world.choices.stream("schedule"), nodes, span, mix))


def conclude(
    run: FaultyRun,
    operations: Mapping[str, int],
    node_count: int,
    *,
    began: float,
    broken: Callable[[], Failed | None] = lambda: None,
) -> Outcome:
    """Make a run to its end and return its outcome; never raises for a failure of the system.

    Args:
        run: the run, which has not begun.
        operations: counts by outcome, complete when the run has ended.
        node_count: as it was drawn.
        began: processor time at the start of the run, seconds.
        broken: a failure that a watcher has already recorded.
    """
    world, nemesis = run.world, run.nemesis
    kind: Kind = ""
    sentence = ""
    try:
        run.run()
    except (Failed, SimulationError, AssertionError) as cause:
        kind, sentence = explain(cause, broken(), now_ns=world.now)
    if not kind and marks.counts[DEFECT]:
        kind, sentence = "exception", DEFECT
    return Outcome(
        options=run.options,
        node_count=node_count,
        kind=kind,
        sentence=sentence,
        applied=FaultSchedule(tuple(nemesis.applied)),
        fault_counts=dict(nemesis.counts) | world.buggified,
        operations=dict(operations),
        marks=dict(marks.counts),
        trace_hash=world.trace_hash,
        simulated_ns=world.now,
        wall_s=time.process_time() - began,
    )


def explain(cause: BaseException, broken: Failed | None, *, now_ns: int = 0) -> tuple[Kind, str]:
    """Return the kind and the message of the error that ended a run; an error in a node's code names node and time."""
    if broken is not None:
        return broken.kind, broken.sentence
    inner = cause.__cause__ if isinstance(cause, ProgramFailed) else cause
    if isinstance(inner, Failed):
        return inner.kind, inner.sentence
    if isinstance(inner, InvariantBroken):
        return "invariant", str(inner)
    node = _node_of(cause)
    if inner is None or node == 0:
        return "exception", f"{type(cause).__name__}: {cause}"
    where = f"node {node} at {now_ns / SECOND:.6f} s"
    if isinstance(inner, QuorateError) and not isinstance(inner, SimulationError):
        return "node stopped", f"{where}: {inner.code.lower()}: {inner}"
    if isinstance(inner, AssertionError):
        return "node stopped", f"{where}: assertion: {inner}"
    return "exception", f"{where}: {type(inner).__name__}: {inner}"


def _node_of(cause: BaseException) -> int:
    """Return the number of the host whose code was running, by the scheduler's and the machine's frames; 0: none."""
    node = 0
    for error in (cause, cause.__cause__):
        for frame, _ in traceback.walk_tb(error.__traceback__ if error is not None else None):
            found = frame.f_locals
            # A world's event, such as the arrival of a snapshot, can step a machine: then only its host has a gate.
            gate = found.get("gate") or getattr(found.get("self"), "gate", None)
            node = getattr(gate, "number", 0) or node
    return node
