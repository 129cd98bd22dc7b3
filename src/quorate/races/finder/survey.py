"""A search that goes on after a failure, so that an accepted finding does not hide a new one in the same request."""

import dataclasses
import functools
import itertools
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.races.card import Card
from quorate.races.comparison import Mismatch
from quorate.races.cures import crash_cure, find_race
from quorate.races.forks import NoVerdict
from quorate.races.interleaving import Plan, Trace
from quorate.races.points import Point
from quorate.races.requests import Request, _Proof, prove_requests
from quorate.races.source import Scenario
from quorate.sim import Unsimulated


class OutsideEffect(UsageError):
    """The request has tried to use the network, a file or a child process, and was stopped."""


class Failure(NamedTuple):
    """A run with a wrong outcome."""

    card: Card
    # The lines and tables of the statements that explain it; empty if they are not known.
    cause: tuple[str, ...]


@dataclass
class SurveyCard(Card):
    """The card of a whole search. Its own `refuted` stays empty."""

    # For each subject, such as a table or "response", the first run in which it is wrong.
    failures: dict[str, Failure] = field(default_factory=dict)
    is_out_of_time: bool = False
    has_no_effect: bool = False


class Extent(NamedTuple):
    """When a search ends early."""

    # A `real_time_s`.
    deadline_s: float
    # Whether one failure is enough. A different response alone is not, because a later run may show wrong rows.
    needs_one_failure: bool


def real_time_s() -> float:
    """Return the time of a clock that neither the simulator nor a test's frozen time replaces."""
    return os.times().elapsed


def survey(name: str, requests: Sequence[Request], scenario: Scenario, extent: Extent) -> SurveyCard:
    """Race or crash some requests. Raise OutsideEffect, NoVerdict or UsageError."""
    card = prove_requests(name, requests, scenario, None, make_proof=functools.partial(_Survey, extent))
    if not isinstance(card, SurveyCard):
        raise NoVerdict(card.obstacle)
    return card


class _Survey(_Proof):
    def __init__(self, extent: Extent, card: Card, *args: Any) -> None:
        self._extent = extent
        self._whole = SurveyCard(card.target, card.kind, dict(card.tested))
        self._calm: Trace | None = None
        super().__init__(self._whole, *args)

    def _run(self, plan: Plan) -> Trace:
        if real_time_s() >= self._extent.deadline_s:
            self._whole.is_out_of_time = True
            raise NoVerdict("the budget has ended")
        if self._extent.needs_one_failure and self._whole.failures.keys() - {"response"}:
            raise NoVerdict("the search has ended at its first failure")
        trace = super()._run(plan)
        if not self._has_effect and not trace.errors:
            self._whole.has_no_effect = True
            raise NoVerdict(f"the request writes nothing; {self._ending}")
        self._calm = self._calm or trace
        return trace

    def _perform(self, plan: Plan) -> Trace:
        try:
            return super()._perform(plan)
        except NoVerdict as obstacle:
            if self._stage.points.has_outside_effect:
                raise OutsideEffect(str(obstacle)) from None
            # The simulator itself refuses child processes and `open` for writing.
            refusal = getattr(obstacle.__context__, "__cause__", None)
            if isinstance(refusal, PermissionError):
                raise OutsideEffect(f"the code writes to {refusal.filename}") from None
            if isinstance(refusal, Unsimulated):
                raise OutsideEffect(str(refusal)) from None
            raise

    def _judge(self, trace: Trace, wrong: Mismatch | None, schedule: str) -> bool:
        # An `assert` of a view is an error like any other here, and not the invariant of a test.
        trace.violation = ""
        known = {*self._whole.failures, *self._scenario.ignore}
        new = {
            name: text
            for name, text in (wrong.differences if wrong else {}).items()
            if _subject(name, trace) not in known
        }
        if wrong and new:
            failure = self._failure(trace, wrong._replace(differences=new), schedule)
            self._whole.failures.update({_subject(name, trace): failure for name in new})
        return super()._judge(trace, Mismatch({}, trace.outcome), schedule)

    def _failure(self, trace: Trace, wrong: Mismatch, schedule: str) -> Failure:
        """Make the card that a search would have if it ended at this run."""
        assert self._calm is not None, "a run has been made"
        whole = self._whole
        card = dataclasses.replace(whole, tested=dict(whole.tested), refuted={}, faults=whole.faults.copy())
        self._card = card
        super()._judge(trace, wrong, schedule)
        if card.kind == "race":
            self._explain(trace, wrong)
            pair = find_race(trace, wrong.differences)
            points = [pair.first.point, pair.second.point] if pair else []
        else:
            victim = next(one.actor for one in trace.events if one.remark == "crash")
            events = [one for one in self._calm.events if not self._is_ignored_commit(one.point)]
            card._remarks.append(("cure", crash_cure(events, victim, has_retry=False)))
            # What would have followed differs between the routes that share a commit, such as that of a middleware.
            before = itertools.takewhile(lambda one: one.remark != "crash", trace.events)
            points = [one.point for one in before if one.point.committed and not self._is_ignored_commit(one.point)]
        self._card = whole
        return Failure(card, tuple(dict.fromkeys(f"{one.line} {sorted(one.subjects)}" for one in points)))

    def _is_ignored_commit(self, point: Point) -> bool:
        tables = [one[1] for one in point.committed if isinstance(one, tuple)]
        return bool(tables) and all(map(self._comparison.is_ignored, tables))


def _subject(name: str, trace: Trace) -> str:
    """Return a name that does not depend on which of the two requests has lost."""
    kind, _, actor = name.partition(" ")
    if kind != "result" or not actor:
        return name
    fields = [one for record in trace.outcome if record.subject == name for one in record.fields]
    if actor in trace.errors or (".status", "500") in fields:
        return "error"
    return "response"
