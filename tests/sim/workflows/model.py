"""What the manual promises, as rules over a plan and over what was seen of its run. It knows nothing of histories."""

from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.sim.workflows.plans import ERRORS, TIMEOUT_S, walk

# A step may be on its way while a cancel arrives, and the clocks of hosts differ.
SLACK_S = 1.5
_STEPS = ("plain", "undoable", "rows")
_BUGS = ("typo", "unknown name")


class Call(NamedTuple):
    """The beginning of an attempt."""

    name: str
    key: str
    at: float


@dataclass
class Facts:
    """What was seen of one run. Times are in seconds since 1970."""

    started_at: float
    status: str = ""
    # Of the run and its children, before a person has cancelled what was left.
    paused_count: int = 0
    undone_while_paused: list[str] = field(default_factory=list)
    cancelled_at: float | None = None
    calls: list[Call] = field(default_factory=list)
    undone: list[str] = field(default_factory=list)
    # By the name of the step: 1 for each charge, and -1 for each refund.
    rows: dict[str, list[int]] = field(default_factory=dict)
    succeeded_children: set[str] = field(default_factory=set)
    # By the name of the wait.
    sent_at: dict[str, float] = field(default_factory=dict)
    waits_began_at: dict[str, float] = field(default_factory=dict)


def violations(plan, facts, faults):
    """Yield the name of each broken rule, and what has happened."""
    for rule in (_ending, _rows, _undo, _cancel, _patches, _times, _attempts):
        yield from rule(plan, facts, faults)


def _ending(plan, facts, _faults):
    error = next((one.kind for one, _ in walk(plan.actions) if one.kind in ERRORS), None)
    allowed = {"succeeded" if error is None else "cancelled" if error in _BUGS else "failed"}
    if plan.has_timeout:
        allowed.add("failed")
    if plan.cancel_at is not None:
        allowed.add("cancelled")
    if facts.status not in allowed:
        yield "end", f"it is {facts.status}"
    is_undisturbed = not plan.has_timeout and plan.cancel_at is None
    if is_undisturbed and (facts.paused_count != (error in _BUGS) or facts.undone_while_paused):
        yield "typo", f"{facts.paused_count} runs have paused, and {facts.undone_while_paused} were undone"


def _rows(plan, facts, _faults):
    for action, child in walk(plan.actions):
        stays = facts.status == "succeeded" or child in facts.succeeded_children
        allowed = [[1]] if stays else [[], [-1, 1]]
        if action.kind == "rows" and _has_ended(facts) and (rows := facts.rows.get(action.name, [])) not in allowed:
            yield "receipt", f"{action.name} has the rows {rows}, and the run is {facts.status}"


def _undo(plan, facts, _faults):
    called = {call.name for call in facts.calls}
    for action, child in walk(plan.actions):
        stays = facts.status == "succeeded" or child in facts.succeeded_children
        if action.kind in _STEPS and stays and (action.name not in called or action.name in facts.undone):
            yield "undo", f"{action.name} was left out or undone"
        is_due = action.kind == "undoable" and action.name in called and _has_ended(facts) and not stays
        if is_due and action.name not in facts.undone:
            yield "undo", f"{action.name} was not undone"


def _cancel(_plan, facts, _faults):
    if facts.cancelled_at and (late := _calls_after(facts, facts.cancelled_at)):
        yield "cancel of a paused run" if facts.paused_count else "cancel", f"{late} began after the cancel"


def _patches(plan, facts, _faults):
    for action, _ in walk(plan.actions):
        count = len({call.key for call in facts.calls if call.name == f"{action.name} bill"})
        if action.kind == "patch" and (count > 1 or (facts.status == "succeeded" and not count)):
            yield "patch", f"{action.name} has billed {count} times"


def _times(plan, facts, faults):
    # The cluster counts a delay from its commit, and not while it is down.
    is_exact = "cluster" not in faults
    if plan.has_timeout and is_exact and (late := _calls_after(facts, facts.started_at + TIMEOUT_S)):
        yield "deadline", f"{late} began after the timeout"
    called = {call.name for call in facts.calls}
    for action, _ in walk(plan.actions):
        if action.name in facts.waits_began_at and action.name in facts.sent_at:
            late_s = facts.sent_at[action.name] - facts.waits_began_at[action.name] - action.seconds
            if late_s < -SLACK_S and f"{action.name} missed" in called:
                yield "signal", f"{action.name} was sent {-late_s:.1f} s before its timer, and lost"
            if late_s > SLACK_S and is_exact and f"{action.name} arrived" in called:
                yield "signal", f"{action.name} was sent {late_s:.1f} s after its timer, and won"


def _attempts(plan, facts, faults):
    counts, keys = Counter(call.name for call in facts.calls), {(call.name, call.key) for call in facts.calls}
    for action, _ in walk(plan.actions):
        if action.kind in _STEPS and sum(name == action.name for name, _ in keys) > 1:
            yield "key", f"{action.name} had several keys"
        keeps_workers = set(faults) <= {"postgresql", "full worker"}
        if keeps_workers and action.kind in {"plain", "undoable"} and counts[action.name] > 1 + action.is_flaky:
            yield "outage", f"{action.name} was called {counts[action.name]} times, although no worker has stopped"


def _has_ended(facts):
    return facts.status in {"succeeded", "failed", "cancelled"}


def _calls_after(facts, moment):
    return sorted({call.name for call in facts.calls if call.at > moment + SLACK_S})
