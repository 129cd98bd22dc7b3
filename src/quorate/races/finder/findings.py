"""Merges equal findings, and keeps the accepted ones in a file.

An *entry* of that file names a kind of search, a route, and one subject that turns out wrong. It has no line number
and no test, so it stays valid when code moves, and when another test is the first to reach the route.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from quorate.races.finder.plans import KINDS, SearchResult
from quorate.races.finder.survey import Failure

_HEADER: Final = "# Findings that pytest --find-races accepts, format 1"


class Sighting(NamedTuple):
    """One wrong subject of one request."""

    result: SearchResult
    subject: str
    failure: Failure

    @property
    def entry(self) -> str:
        """Its line in the file."""
        return f"{self.result.kind} {self.result.target.name} -> {self.subject}".strip()


@dataclass
class Finding:
    """The sightings that have the same statements as their cause; if those are not known, the same route."""

    sightings: list[Sighting]

    def first_new(self, accepted: Collection[str]) -> Sighting | None:
        """Return a sighting that is not accepted. Wrong rows and errors tell more than a different response."""
        new = [one for one in self.sightings if one.entry not in accepted]
        return min(new, key=lambda one: one.subject == "response", default=None)


def sightings_of(results: Iterable[SearchResult]) -> list[Sighting]:
    """Return all that has turned out wrong."""
    return [Sighting(one, *item) for one in results if one.card for item in one.card.failures.items()]


def merged(sightings: Iterable[Sighting]) -> list[Finding]:
    """Return the findings of one kind of search.

    A route may have several. Otherwise one race in a middleware would merge the findings of all routes.
    """
    by_cause = defaultdict(list)
    for one in sightings:
        by_cause[one.failure.cause or one.result.target.name].append(one)
    return [Finding(own) for own in by_cause.values()]


def read_accepted(path: Path) -> set[str]:
    """Return the entries of a file, which need not exist. Raise pytest.UsageError."""
    try:
        lines = [line.strip() for line in path.read_text(encoding="utf-8").splitlines()]
    except FileNotFoundError:
        return set()
    except (OSError, UnicodeError) as error:
        raise pytest.UsageError(f"cannot read the accepted findings in {path}: {error}") from None
    if lines and lines[0] != _HEADER:
        raise pytest.UsageError(f"{path} must begin with {_HEADER!r}, got {lines[0]!r}")
    entries = {line for line in lines if line and not line.startswith("#")}
    for entry in sorted(entries):
        if entry.split()[0] not in KINDS or " -> " not in entry:
            raise pytest.UsageError(f"a line of {path} must look like 'race POST /buy -> shop_order', got {entry!r}")
    return entries


def add_accepted(path: Path, entries: Iterable[str]) -> None:
    """Append entries. Old ones stay, because this session may not have reached their requests."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a", encoding="utf-8") as file:
        if not file.tell():
            file.write(f"{_HEADER}\n")
        file.writelines(f"{line}\n" for line in ["", *sorted(entries)])
