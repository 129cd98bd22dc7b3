"""Merges equal findings, and tells which of them are accepted."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.races.finder.accepted import Accepted, line_of
from quorate.races.finder.plans import SearchResult
from quorate.races.finder.survey import ERROR, RESPONSE, Failure, subject_of
from quorate.races.finder.targets import CACHE, SESSIONS, Target

# These modules load the session or the user of a request, so unrelated routes share their lines.
_LOGIN_MODULES: Final = (
    "django/contrib/sessions/",
    "django/contrib/auth/backends.py",
    "/authentication.py",
)
# Wrong rows and errors tell more than these, and each of these more than the next.
_SIDE_EFFECTS: Final = ("cache", "mail", "mock", RESPONSE)
# In the list of findings, wrong rows come before these, and each of these before the next.
_LESSER_HARMS: Final = (*_SIDE_EFFECTS, "task", ERROR)


class Sighting(NamedTuple):
    """One wrong subject of one target."""

    result: SearchResult
    subject: str
    failure: Failure
    # The other routes that run the same write. The search could as well have chosen one of them.
    aliases: Mapping[str, Target] = {}

    @property
    def entry(self) -> str:
        """Its kind, routes and subject."""
        return self._entry_of(self.result.target.title, self.subject)

    @property
    def line(self) -> str:
        """Its line in the file of accepted findings."""
        return line_of(self.entry, self.result.target.operation_on(self.subject), self.failure.symptoms)

    def _entry_of(self, title: str, subject: str) -> str:
        return f"{self.result.target.kind} {title} -> {subject}".strip()

    @property
    def cause(self) -> tuple[str, ...]:
        """Its kind and its statements, or else its routes.

        A race is cured at its stale read, so that is its cause, whichever write has overtaken it.
        """
        target = self.result.target
        statements = self.failure.cause[:1] if target.kind == "race" else self.failure.cause
        return target.kind, *(statements or [target.title])

    @property
    def group(self) -> tuple[str, ...]:
        """Equal for the sightings of one finding. The read of a login does not tell which code relies on it."""
        target = self.result.target
        has_no_line = self.cause[1].startswith(" ")  # the search itself has loaded an object of the test
        if target.kind == "race" and (has_no_line or any(module in self.cause[1] for module in _LOGIN_MODULES)):
            return target.kind, target.title
        return self.cause

    @property
    def symptoms(self) -> set[tuple[str, str]]:
        """Each of them with its subject."""
        return {(self.subject, symptom) for symptom in self.failure.symptoms}

    def is_accepted(self, accepted: Accepted) -> bool:
        """Return whether a line accepts it."""
        return bool(self.accepting_lines(accepted))

    def accepting_lines(self, accepted: Accepted) -> set[str]:
        """Return the lines of a file that accept it, for its own route or for an alias.

        A token that works twice is listed under a mock until a rule recognizes that this mock only asks. So such an
        entry accepts the response too.
        """
        subjects = [self.subject]
        if self.subject == RESPONSE and self.result.card is not None:
            failures = self.result.card.failures
            subjects += [name for name in failures if name.startswith("mock ") and failures[name].is_harmless]
        return {
            line
            for target in [self.result.target, *self.aliases.values()]
            for subject in subjects
            for line in accepted.lines_for(
                self._entry_of(target.title, subject), target.operation_on(subject), self.failure.symptoms
            )
        }


@dataclass
class Finding:
    """Sightings of one `Sighting.group`. Those of the first search have the symptoms of all others."""

    sightings: list[Sighting]
    # Those of the pairs that only repeat a double click.
    implied: list[Sighting] = field(default_factory=list)

    @property
    def most_telling(self) -> Sighting:
        """The sighting by which it is told."""
        return min(self.sightings, key=_rank_of)

    def share_cure(self) -> None:
        """Give a double click the cure of the same race with another user. A lock of one user's row cures only one."""
        route = self.most_telling.result.target.name
        for other in self.implied:
            target = other.result.target
            if target.name == route and target.made is not None and target.made.kind == "another user":
                cures = [row for row in other.failure.card._remarks if row[0] == "cure"]
                card = self.most_telling.failure.card
                card._remarks = [row for row in card._remarks if row[0] != "cure"] + cures

    @property
    def rank(self) -> tuple[bool, int]:
        """Lower for a finding that does more harm. Races come before crashes."""
        kinds = [sighting.subject.partition(" ")[0] for sighting in self.sightings]
        harm = min(_LESSER_HARMS.index(kind) if kind in _LESSER_HARMS else -1 for kind in kinds)
        return self.sightings[0].result.target.kind == "crash", harm


def _rank_of(sighting: Sighting) -> int:
    kind = sighting.subject.partition(" ")[0]
    return _SIDE_EFFECTS.index(kind) if kind in _SIDE_EFFECTS else -1


def sightings_of(results: Iterable[SearchResult], targets: Sequence[Target] = ()) -> list[Sighting]:
    """Return all that has turned out wrong, with its aliases among some targets."""
    return [
        Sighting(result, subject_of(key), failure, _aliases_of(result.target, failure, targets))
        for result in results
        for key, failure in (result.card.failures.items() if result.card else ())
    ]


def _aliases_of(target: Target, failure: Failure, targets: Sequence[Target]) -> dict[str, Target]:
    writes = set(failure.cause[-1:])
    if any(map(_is_of_session, writes)):  # all views write it through the same lines
        writes = {write for write in target.writes if not _is_of_session(write) and not write.endswith(str([CACHE]))}
    found: dict[str, Target] = {}
    for other in targets:
        if other.kind != target.kind or other.title == target.title or other.candidates.isdisjoint(target.candidates):
            continue
        has_same_write = other.candidates == target.candidates or not writes.isdisjoint(other.writes)
        if has_same_write and (other.title not in found or other.witness == target.witness):
            found[other.title] = other
    return found


def _is_of_session(write: str) -> bool:
    return write.endswith(str([SESSIONS]))


def merged(sightings: Iterable[Sighting]) -> list[Finding]:
    """Return the findings among some sightings.

    A route may have several. Otherwise one race in a middleware would merge the findings of all routes. What a search
    has found at one read joins another finding only if that has all its symptoms, so the story of a finding tells all
    that its lines accept.
    """
    by_search = defaultdict(list)
    for sighting in sightings:
        by_search[sighting.group, sighting.result.number, sighting.result.target.title].append(sighting)
    by_group: defaultdict[tuple[str, ...], list[Finding]] = defaultdict(list)
    for own in sorted(by_search.values(), key=lambda own: (own[0].result.target.is_pair, -len(_symptoms_of(own)))):
        findings = by_group[own[0].group]
        known = next((finding for finding in findings if _symptoms_of(own) <= _symptoms_of(finding.sightings)), None)
        if known is None:
            findings.append(Finding(own))
        elif _is_implied(own[0].result.target, known):
            known.implied += own
        else:
            known.sightings += own
    return [finding for findings in by_group.values() for finding in findings]


def _symptoms_of(sightings: Iterable[Sighting]) -> set[tuple[str, str]]:
    return {symptom for sighting in sightings for symptom in sighting.symptoms}


def _is_implied(target: Target, finding: Finding) -> bool:
    """Return whether a pair only repeats the double click of one of its routes, and so needs no line.

    Many views may share a read, as in a helper that loads their row. A pair of other views is news then.
    """
    singles = [sighting for sighting in finding.sightings if not sighting.result.target.is_pair]
    routes = {route for sighting in singles for route in (sighting.result.target.name, *sighting.aliases)}
    return target.is_pair and not routes.isdisjoint((target.name, target.earlier_name))
