"""Merges equal findings, and keeps the accepted ones in a file.

An *entry* of that file names a kind of search, one or two routes, and one subject that turns out wrong. It has no line
number and no test, so it stays valid when code moves, and when another test is the first to reach the route.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.races.finder.plans import SearchResult
from quorate.races.finder.prediction import CACHE, KINDS, SESSIONS, Target
from quorate.races.finder.survey import RESPONSE, Failure

_HEADER: Final = "# Findings that pytest --find-races accepts, format 1"
# These modules load the session or the user of a request, so unrelated routes share their lines.
_LOGIN_MODULES: Final = (
    "django/contrib/sessions/",
    "django/contrib/auth/backends.py",
    "/authentication.py",
)
# Wrong rows and errors tell more than these, and each of these more than the next.
_SIDE_EFFECTS: Final = ("cache", "mail", "mock", RESPONSE)


class Sighting(NamedTuple):
    """One wrong subject of one target."""

    result: SearchResult
    subject: str
    failure: Failure
    # The other routes that run the same write. The search could as well have chosen one of them.
    aliases: frozenset[str] = frozenset()

    @property
    def entry(self) -> str:
        """Its line in the file."""
        return self._entry_of(self.result.target.title, self.subject)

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
        if target.kind == "race" and any(module in self.cause[1] for module in _LOGIN_MODULES):
            return target.kind, target.title
        return self.cause

    def is_accepted(self, accepted: Collection[str]) -> bool:
        """Return whether the file has its entry, or that of an alias.

        A token that works twice is listed under a mock until a rule recognizes that this mock only asks. So such an
        entry accepts the response too.
        """
        subjects = [self.subject]
        if self.subject == RESPONSE and self.result.card is not None:
            failures = self.result.card.failures
            subjects += [name for name in failures if name.startswith("mock ") and failures[name].is_harmless]
        titles = [self.result.target.title, *self.aliases]
        return any(self._entry_of(title, subject) in accepted for title in titles for subject in subjects)


@dataclass
class Finding:
    """The sightings of one `Sighting.group`."""

    sightings: list[Sighting]

    def first_new(self, accepted: Collection[str]) -> Sighting | None:
        """Return the sighting that tells the most among those that are not accepted."""
        new = [sighting for sighting in self.sightings if not sighting.is_accepted(accepted)]
        return min(new, key=_rank_of, default=None)


def _rank_of(sighting: Sighting) -> int:
    kind = sighting.subject.partition(" ")[0]
    return _SIDE_EFFECTS.index(kind) if kind in _SIDE_EFFECTS else -1


def sightings_of(results: Iterable[SearchResult], targets: Sequence[Target] = ()) -> list[Sighting]:
    """Return all that has turned out wrong, with its aliases among some targets."""
    return [
        Sighting(result, subject, failure, _aliases_of(result.target, failure, targets))
        for result in results
        for subject, failure in (result.card.failures.items() if result.card else ())
    ]


def _aliases_of(target: Target, failure: Failure, targets: Sequence[Target]) -> frozenset[str]:
    writes = set(failure.cause[-1:])
    if any(map(_is_of_session, writes)):  # all views write it through the same lines
        writes = {write for write in target.writes if not _is_of_session(write) and not write.endswith(str([CACHE]))}
    found = set()
    for other in targets:
        if other.kind != target.kind or other.candidates.isdisjoint(target.candidates):
            continue
        if other.candidates == target.candidates or not writes.isdisjoint(other.writes):
            found.add(other.title)
    return frozenset(found - {target.title})


def _is_of_session(write: str) -> bool:
    return write.endswith(str([SESSIONS]))


def merged(sightings: Iterable[Sighting]) -> list[Finding]:
    """Return the findings among some sightings.

    A route may have several. Otherwise one race in a middleware would merge the findings of all routes. If a request
    races with itself at a read, its races with others at that read add nothing, and need no entries.
    """
    by_group = defaultdict(list)
    for sighting in sightings:
        by_group[sighting.group].append(sighting)
    return [Finding(_without_implied_pairs(own)) for own in by_group.values()]


def _without_implied_pairs(sightings: list[Sighting]) -> list[Sighting]:
    """Many views may share a read, as in a helper that loads their row. A pair of other views is news then."""
    singles = [sighting for sighting in sightings if not sighting.result.target.is_pair]
    routes = {route for sighting in singles for route in (sighting.result.target.name, *sighting.aliases)}
    pairs = [sighting for sighting in sightings if sighting.result.target.is_pair]
    return singles + [
        pair for pair in pairs if routes.isdisjoint((pair.result.target.name, pair.result.target.earlier_name))
    ]


def read_accepted(path: Path) -> set[str]:
    """Return the entries of a file, which need not exist. Raise UsageError."""
    try:
        # Editors of Windows begin a file with a byte order mark.
        lines = [line.strip() for line in path.read_text(encoding="utf-8-sig").splitlines()]
    except FileNotFoundError:
        return set()
    except (OSError, UnicodeError) as error:
        raise UsageError(f"cannot read the accepted findings in {path}, which must be in UTF-8: {error}") from None
    if lines and lines[0] != _HEADER:
        raise UsageError(f"{path} must begin with {_HEADER!r}, got {lines[0]!r}")
    entries = {line for line in lines if line and not line.startswith("#")}
    for entry in sorted(entries):
        if entry.split()[0] not in KINDS or " -> " not in entry:
            raise UsageError(f"a line of {path} must look like 'race POST /buy -> shop_order', got {entry!r}")
    return entries


def add_accepted(path: Path, entries: Iterable[str]) -> None:
    """Append entries. Old ones stay, because this session may not have reached their requests."""
    path.parent.mkdir(parents=True, exist_ok=True)
    has_header = path.exists() and bool(path.read_text(encoding="utf-8-sig"))
    with path.open("a", encoding="utf-8") as file:
        if not has_header:
            file.write(f"{_HEADER}\n")
        file.writelines(f"{line}\n" for line in ["", *sorted(entries)])
