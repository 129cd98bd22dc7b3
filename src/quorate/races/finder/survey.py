"""A search that goes on after a failure, so that an accepted finding does not hide a new one in the same request."""

import dataclasses
import functools
import itertools
import os
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from quorate.races.card import Card
from quorate.races.comparison import Difference, Mismatch
from quorate.races.cures import RacingPair, crash_cure, find_race, title_of
from quorate.races.finder.actions import Role
from quorate.races.finder.cure_checks import Cure, cures_of_crash, cures_of_race
from quorate.races.finder.harmless import (
    is_harmless,
    lists_further_session,
    mixes_up_answers,
    renews_login,
    repeats_oauth_code,
    signs_in,
)
from quorate.races.finder.secrets import UNAUTHENTICATED, is_about_secret
from quorate.races.finder.single_use import are_two_deletes, issues_credential, succeeds_twice
from quorate.races.finder.targets import CACHE, SESSIONS
from quorate.races.forks import NoVerdict
from quorate.races.interleaving import Plan, Trace
from quorate.races.orders import Order, Sleepers
from quorate.races.outcomes import SERVER_ERROR, Outcome, Record, result_of, status_of
from quorate.races.points import Point
from quorate.races.real.access import Login
from quorate.races.requests import Request, _Proof, prove_requests
from quorate.races.source import Scenario
from quorate.races.wording import crash_sentences
from quorate.sim import Unsimulated

RESPONSE: Final = "response"
ERROR: Final = "error"
_WRITE_COUNT_MAX: Final = 3


class Failure(NamedTuple):
    """A run with a wrong outcome, as far as one subject is concerned."""

    card: Card
    # The lines and tables of the statements that explain it; empty if they are not known.
    cause: tuple[str, ...]
    # Whether it gets only one line, and fails a session only with `--races-strict`.
    is_harmless: bool = False
    # Whether it is a serialization failure.
    is_conflict: bool = False
    # The line of the application at which to show it, such as "shop/views.py:12"; or "".
    place: str = ""
    # How the subject is wrong in any run of the search: see `Difference`. For an error, the class of its exception.
    symptoms: frozenset[str] = frozenset()
    # The lines of the application that make the statements of `cause`, and the writes that follow the first of them.
    places: Sequence[str] = ()


@dataclass
class SurveyCard(Card):
    """The card of a whole search. Its own `refuted` stays empty."""

    # For each subject, such as a table or "response", the first run in which it is wrong. If another stale read makes
    # it wrong in another way, that run has a further key; see `subject_of`.
    failures: dict[str, Failure] = field(default_factory=dict)
    is_out_of_time: bool = False
    has_no_effect: bool = False
    # If its last request has written and then rolled back: its status.
    undone_status: int = 0
    # Whether the borrowed or made rival does nothing to the rows of this test.
    is_refused: bool = False
    refusal_status: int = 0
    # The role of the copy of the user that has sent a borrowed rival, if one has.
    other_role: Role = field(default_factory=dict)
    # Or the number of the other user of the test who has.
    other_user: int | None = None
    # For a failure: the cures to check.
    cures: Sequence[Cure] = ()
    # What its first run had to import and compile.
    modules: Sequence[str] = ()
    templates: Sequence[tuple[int, str]] = ()


class Extent(NamedTuple):
    """How much of a search is needed."""

    # A `real_time_s`.
    deadline_s: float
    # Whether one failure is enough. A different response alone is not, because a later run may show wrong rows.
    needs_one_failure: bool
    # Whether both requests are the same, so that it does not matter which one begins.
    are_equal: bool
    # A table to which the first request must write when it runs first, or "".
    first_table: str = ""


def subject_of(key: str) -> str:
    """Return the subject of a key of `SurveyCard.failures`."""
    return key.partition("\t")[0]


def real_time_s() -> float:
    """Return the time of a clock that neither the simulator nor a test's frozen time replaces."""
    return os.times().elapsed


def survey(
    members: Sequence[tuple[Request, str]], scenario: Scenario, extent: Extent, login: Login | None
) -> SurveyCard:
    """Race or crash some requests, which have names. They will probably use `login`.

    Raises:
        NoVerdict, UsageError: they cannot be searched.
    """
    names = [name for _, name in members]
    title = f"{names[0]}, twice" if extent.are_equal and len(names) > 1 else " and ".join(names)
    make_proof = functools.partial(_Survey, extent, names)
    requests = [request for request, _ in members]
    card = prove_requests(title, requests, scenario, None, make_proof=make_proof, likely_login=login)
    if not isinstance(card, SurveyCard):
        raise NoVerdict(card.obstacle)
    return card


class _Survey(_Proof):
    def __init__(self, extent: Extent, names: Sequence[str], card: Card, *args: Any) -> None:
        self._extent = extent
        self._names = {title_of(str(number)): name for number, name in enumerate(names, 1)}
        self._whole = SurveyCard(card.target, card.kind, dict(card.tested))
        self._calm: Trace | None = None
        self._serial_runs: list[Trace] = []
        # The subjects whose failure has a statement that waits for a lock.
        self._with_waits: set[str] = set()
        self._symptoms: defaultdict[str, set[str]] = defaultdict(set)
        super().__init__(self._whole, *args)
        self._stage.deliveries.clear()  # the tasks of the requests that have reached a limit still wait

    def _warm_up(self) -> Trace:
        trace = super()._warm_up()
        self._whole.modules = trace.modules
        self._whole.templates = trace.templates
        # FastAPI and Starlette run a plain view in another thread, such as "1.2".
        first = [event.point for event in trace.events if event.actor.partition(".")[0] == "1"]
        tables = {place[1] for point in first for place in point.committed if isinstance(place, tuple)}
        if any(point.verb == "write" for point in first):
            tables.add(CACHE)
        if (table := self._extent.first_table) and table not in tables:
            self._whole.is_refused = True
            self._whole.refusal_status = max(point.status for point in first)
            raise NoVerdict(f"the rival from another test does not write to {table} here: it {first[-1].text}")
        return trace

    def _reference(self, beginning: Order, sleepers: Sleepers, absent: tuple[str, ...] = ()) -> Trace:
        trace = super()._reference(beginning, sleepers, absent)
        if not absent:
            self._serial_runs.append(trace)
        return trace

    def _run(self, plan: Plan) -> Trace:
        if real_time_s() >= self._extent.deadline_s:
            self._whole.is_out_of_time = True
            raise NoVerdict("the budget has ended")
        serious = {subject for subject, failure in self._whole.failures.items() if not failure.is_harmless}
        if self._extent.needs_one_failure and serious - {RESPONSE}:
            raise NoVerdict("the search has ended at its first failure")
        trace = super()._run(plan)
        if not self._has_effect and not trace.errors:
            self._whole.has_no_effect = True
            self._whole.undone_status = _undone_status(trace, str(len(self._names)))
            raise NoVerdict(f"the request writes nothing; {self._ending}")
        self._calm = self._calm or trace
        return trace

    def _perform(self, plan: Plan) -> Trace:
        try:
            return super()._perform(plan)
        except NoVerdict as obstacle:
            # The simulator itself refuses child processes and `open` for writing.
            refusal = getattr(obstacle.__context__, "__cause__", None)
            if isinstance(refusal, PermissionError):
                raise NoVerdict(f"the request writes to {refusal.filename}; mock that call") from None
            if isinstance(refusal, Unsimulated):
                raise NoVerdict(str(refusal)) from None
            raise

    def _lack_of_rivals(self) -> str:
        """The finder chooses the rivals, and one that the application refuses at once is no race."""
        return ""

    def _is_mirrored(self, beginning: Order) -> bool:
        return self._extent.are_equal and beginning[:1] == ("2",)

    def _is_known(self, trace: Trace, differences: Mapping[str, Difference]) -> bool:
        found = _symptoms_of(trace, _without_effects_of_exhausted_mocks(trace, differences))
        return all(
            subject in self._scenario.ignore or (subject in self._whole.failures and own <= self._symptoms[subject])
            for subject, own in found.items()
        )

    def _judge(self, trace: Trace, wrong: Mismatch | None, schedule: str) -> bool:
        # An `assert` of a view is an error like any other here, and not the invariant of a test.
        trace.violation = ""
        if wrong is not None and wrong.differences:
            differences = _without_effects_of_exhausted_mocks(trace, wrong.differences)
            self._add_failures(trace, wrong := wrong._replace(differences=differences), schedule)
            failures = self._whole.failures
            for subject, symptoms in _symptoms_of(trace, differences).items():
                if subject in failures:
                    key = self._key_for(subject, symptoms, trace, wrong, schedule)
                    others = [
                        own.symptoms for name, own in failures.items() if subject_of(name) == subject and name != key
                    ]
                    known = self._symptoms[subject] if key == subject else failures[key].symptoms
                    failures[key] = failures[key]._replace(symptoms=frozenset(known | symptoms).difference(*others))
                self._symptoms[subject] |= symptoms
        return super()._judge(trace, Mismatch({}, trace.outcome), schedule)

    def _key_for(self, subject: str, symptoms: set[str], trace: Trace, wrong: Mismatch, schedule: str) -> str:
        """Return the failure that tells of a run. Other symptoms after another stale read get one of their own."""
        failures, known = self._whole.failures, self._symptoms[subject]
        if self._card.kind != "race" or failures[subject].is_harmless or not known or not known.isdisjoint(symptoms):
            return subject
        told = {name: text for name, text in wrong.differences.items() if _subject(name, trace) in (subject, RESPONSE)}
        if (pair := find_race(trace, told)) is None or self._incidental({subject}, trace, wrong.expected):
            return subject
        read = _cause_of([pair.first.point])
        keys = [key for key in failures if subject_of(key) == subject]
        key = next((key for key in keys if failures[key].cause[:1] == read), f"{subject}\t{len(keys)}")
        if key not in failures:
            failures[key] = self._failure(trace, wrong._replace(differences=told), schedule)
        return key

    def _add_failures(self, trace: Trace, wrong: Mismatch, schedule: str) -> None:
        """Keep a run for each subject that has none yet, or only a harmless one.

        A run without waits is easier to read, so it replaces one with the same cause that has some.
        """
        failures = self._whole.failures
        subjects = {name: _subject(name, trace) for name in wrong.differences}
        pair = find_race(trace, wrong.differences) if self._card.kind == "race" else None
        incidental = self._incidental(set(subjects.values()), trace, wrong.expected)
        are_rows_right = set(subjects.values()) - {SESSIONS, *incidental} == {RESPONSE}
        works_twice = are_rows_right and self._works_twice(trace, wrong.expected, pair)
        harmless = incidental | ({SESSIONS} if works_twice else {SESSIONS, RESPONSE})
        new = {
            subject
            for subject in set(subjects.values()) - set(self._scenario.ignore)
            if subject not in failures or (failures[subject].is_harmless and subject not in harmless)
        }
        has_waits = any(event.remark == "waits" for event in trace.events)
        if pair is not None and not has_waits:
            cause = _cause_of([pair.first.point, pair.second.point])
            told_alike = [
                subject
                for subject in self._with_waits.intersection(subjects.values())
                if (failures[subject].cause, failures[subject].is_harmless) == (cause, subject in harmless)
            ]
            new.update(told_alike)
        if not new:
            return
        self._with_waits = self._with_waits | new if has_waits else self._with_waits - new
        # The answers belong to the story of each failure.
        told = {name: text for name, text in wrong.differences.items() if subjects[name] in (*new, RESPONSE)}
        if works_twice:
            told.pop(SESSIONS, None)
        if new - harmless:  # the first sentence has room for two symptoms
            names = [name for name in told if works_twice or name not in incidental]
            told = {name: told[name] for name in sorted(names, key=lambda name: name == SESSIONS)}
        failure = self._failure(trace, wrong._replace(differences=told), schedule)
        failures.update({subject: failure._replace(is_harmless=subject in harmless) for subject in new})

    def _incidental(self, subjects: set[str], trace: Trace, expected: Outcome) -> set[str]:
        """Return the subjects whose differences do no harm."""
        found = trace.outcome
        incidental = {subject for subject in subjects if is_harmless(subject, found, expected, trace.points)}
        if self._card.kind != "race":
            return incidental
        if repeats_oauth_code(found, expected) or mixes_up_answers(trace.events, trace.errors):
            return subjects
        if renews_login(self._stage.before, found):
            incidental.update(subject for subject in subjects if lists_further_session(subject, found, expected))
        return incidental

    def _works_twice(self, trace: Trace, expected: Outcome, pair: RacingPair | None) -> bool:
        """Return whether both requests succeed with something that is meant for one."""
        if self._card.kind != "race" or not succeeds_twice(trace, self._serial_runs):
            return False
        names, before = list(self._names.values()), self._stage.before
        statuses = {status_of(result) for result in _results(expected)}
        if renews_login(before, trace.outcome):  # both delete the old session, and the later one only has its key
            statuses.discard(UNAUTHENTICATED)
        elif (
            not are_two_deletes(trace, names, pair)
            or signs_in(before, trace.outcome)
            or issues_credential(trace, before)
        ):
            return True
        read, write = (pair.first.point, pair.second.point) if pair is not None else (None, None)
        return is_about_secret(" ".join(names), read, statuses, write)

    def _failure(self, trace: Trace, wrong: Mismatch, schedule: str) -> Failure:
        """Make the card that a search would have if it ended at this run."""
        assert self._calm is not None, "a run has been made"
        whole = self._whole
        card = dataclasses.replace(
            whole, tested=dict(whole.tested), refuted={}, faults=whole.faults.copy(), failures={}
        )
        card._names = self._names
        self._card = card
        super()._judge(trace, wrong, schedule)
        if card.kind == "race":
            self._explain(trace, wrong)
            pair = find_race(trace, wrong.differences)
            points = [pair.first.point, pair.second.point] if pair else []
            card.cures = cures_of_race(pair, trace.told_events) if pair else []
            shown = [*points[:1], *_later_writes(pair, trace)[:_WRITE_COUNT_MAX], *points[1:]] if pair else []
        else:
            victim = next(one.actor for one in trace.events if one.remark == "crash")
            events = [one for one in self._calm.events if not self._is_ignored_commit(one.point)]
            card._finding = crash_sentences(trace, wrong)
            card._remarks.append(("cure", crash_cure(events, victim, has_retry=False)))
            # What would have followed differs between the routes that share a commit, such as that of a middleware.
            before = itertools.takewhile(lambda one: one.remark != "crash", trace.events)
            points = [one.point for one in before if one.point.committed and not self._is_ignored_commit(one.point)]
            card.cures = cures_of_crash()
            shown = points
        self._card = whole
        card._remarks = [(label, f"not checked: {text}" if label == "cure" else text) for label, text in card._remarks]
        place = next((point.place for point in [*points, *trace.points] if point.place), "")
        places = list(dict.fromkeys(point.place for point in shown if point.place))
        return Failure(card, _cause_of(points), is_conflict=bool(trace.conflicts), place=place, places=places)

    def _is_ignored_commit(self, point: Point) -> bool:
        tables = [one[1] for one in point.committed if isinstance(one, tuple)]
        return bool(tables) and all(map(self._comparison.is_ignored, tables))


def _without_effects_of_exhausted_mocks(trace: Trace, differences: Mapping[str, Difference]) -> dict[str, Difference]:
    """A test gives a mock answers for one request. A call too many is a finding, but the error that it gets is not."""
    exhausted = {point.exhausted_mock for point in trace.points}
    return {name: text for name, text in differences.items() if name in exhausted} or dict(differences)


def _later_writes(pair: RacingPair, trace: Trace) -> list[Point]:
    own = [event.point for event in trace.told_events if event.actor == pair.first.actor]
    later = itertools.dropwhile(lambda point: point is not pair.first.point, own)
    return [point for point in later if point.verb in ("insert", "update", "delete", "write")]


def _symptoms_of(trace: Trace, differences: Mapping[str, Difference]) -> dict[str, set[str]]:
    """Return `Failure.symptoms` for each subject of one run."""
    found = defaultdict(set)
    for name, difference in differences.items():
        subject = _subject(name, trace)
        if subject == ERROR:
            found[subject].add(trace.errors.get(name.partition(" ")[2], "status 500").partition(":")[0])
        elif subject == RESPONSE:
            found[subject].add("answer")
        else:
            found[subject] |= difference.symptoms or {"value"}
    return found


def _undone_status(trace: Trace, request: str) -> int:
    points = [event.point for event in trace.events if event.actor.partition(".")[0] == request]
    has_written = any(point.verb in ("insert", "update", "delete") and not point.error for point in points)
    result = result_of(trace.outcome, request)
    return status_of(result) if result is not None and has_written else 0


def _cause_of(points: Sequence[Point]) -> tuple[str, ...]:
    """A line that uses a key has the same race with every key, so only the tables of statements count."""
    names = (f"{point.line} {sorted(point.subjects) if point.kind == 'statement' else []}" for point in points)
    return tuple(dict.fromkeys(names))


def _results(outcome: Outcome) -> list[Record]:
    return list(filter(None, (result_of(outcome, request) for request in ("1", "2"))))


def _subject(name: str, trace: Trace) -> str:
    """Return a name that does not depend on which of the two requests has lost."""
    kind, _, actor = name.partition(" ")
    if kind != "result" or not actor:
        return name
    result = result_of(trace.outcome, actor)
    if actor in trace.errors or (result is not None and status_of(result) == SERVER_ERROR):
        return ERROR
    return RESPONSE
