"""The text with which a search ends."""

import linecache
import os
import re
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from quorate.races.columns import side_by_side
from quorate.races.finder.coverage import BEYOND_BUDGET, Coverage, Gap, reason_of
from quorate.races.finder.findings import Finding, Sighting, sightings_of
from quorate.races.finder.options import Options
from quorate.races.finder.plans import Ending, SearchResult
from quorate.races.finder.targets import KINDS, Kind
from quorate.races.statement_texts import printable

TITLES: Final = {"race": "races", "crash": "crashes"}
_HARMLESS: Final = "differences that are probably harmless"
_ALIAS_COUNT_MAX: Final = 5
_REASON_COUNT_MAX: Final = 10
_CHANGE_COUNT_MAX: Final = 3
# After each marked step of a run, this many others are shown.
_CONTEXT_COUNT: Final = 2


class Shown(NamedTuple):
    """A finding, and the sighting by which it is told."""

    finding: Finding
    sighting: Sighting


@dataclass
class Report:
    """All that a search has to say."""

    options: Options
    # Returns the lines that tell how to search a finding again.
    replay: Callable[[Shown, Options], list[str]]
    results: Sequence[SearchResult]
    coverage: Mapping[Kind, Coverage]
    new: list[Shown] = field(default_factory=list)
    accepted: list[Shown] = field(default_factory=list)
    harmless: list[Shown] = field(default_factory=list)
    closing_lines: list[str] = field(default_factory=list)
    # What has changed since an earlier run → how many of its results that has outdated.
    changes: Counter[str] = field(default_factory=Counter)
    # How many of those verdicts wait for a later run.
    waiting_count: int = 0
    # The paths of the application's files start from here.
    directory: Path = Path()
    # See `rivals_by_route`.
    rivals: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    # See `Demands`.
    unmet: list[Gap] = field(default_factory=list)
    # Why the search fails the session apart from its findings, or "".
    problem: str = ""
    has_error: bool = False
    is_interrupted: bool = False

    @property
    def failure(self) -> str:
        """Why the search fails the session, or ""."""
        if self.problem or self.options.accepts or not self.new:
            return self.problem
        return "there are new findings"

    def sections(self) -> Iterator[tuple[str, list[str]]]:
        """Yield the title and the lines of each part that has any. The last one has the totals."""
        parts = [("ranked findings", self.ranking())]
        parts += [(f"new findings of {TITLES[kind]}", self._findings(_of_kind(self.new, kind))) for kind in KINDS]
        if self.options.is_verbose:
            parts.append((_HARMLESS, self._findings(self.harmless)))
            parts.append(("all searches", [line for result in self.results for line in _search(result)]))
        else:
            parts.append((_HARMLESS, self.harmless_lines()))
        if self.options.annotates and not self.options.accepts:
            parts.append(("annotations", [_annotation(shown) for shown in self.new]))
        parts.append(("the rivals of each route", self.rival_lines()))
        parts += [("not covered", self.gaps()), ("find-races", [*self.totals(), *self.closing_lines])]
        return ((title, list(map(printable, lines))) for title, lines in parts if lines)

    def ranking(self) -> list[str]:
        """Return one line for each new finding, the most harmful one first."""
        lines = []
        for number, (_, sighting) in enumerate(self.new, 1):
            first_sentence = sighting.failure.card._finding.partition(" One after the other")[0]
            place = f" ({sighting.failure.place})" if sighting.failure.place else ""
            lines.append(f"{number}. {sighting.result.target.title}{place}. {first_sentence}")
        return lines

    def code_lines(self, shown: Shown) -> list[str]:
        """Return the lines of the application that make the statements of a finding."""
        lines = []
        for place in shown.sighting.failure.places:
            path, _, number = place.rpartition(":")
            if text := linecache.getline(str(self.directory / path), int(number)).strip():
                lines.append(f"  {place}  {text}")
        return lines

    def _findings(self, findings: Sequence[Shown]) -> list[str]:
        return [line for shown in findings for line in [*self.finding(shown), "", ""]]

    def harmless_lines(self) -> list[str]:
        """Return one line for each entry that is probably harmless."""
        sightings = [sighting for shown in self.harmless for sighting in shown.finding.sightings]
        sentences = {sighting.entry: sighting.failure.card._finding.removeprefix("Race: ") for sighting in sightings}
        return [f"{entry}: {sentence}" for entry, sentence in sorted(sentences.items())]

    def finding(self, shown: Shown) -> list[str]:
        """Return all lines about one finding."""
        card = shown.sighting.failure.card
        story = next(iter(card.refuted.values())).story
        lines = [card.summary(), *_places(shown), ""]
        if code := self.code_lines(shown):
            lines += [*code, ""]
        if card.kind == "race":
            kept = range(len(story)) if self.options.is_verbose else _telling_steps(story, card._marks)
            lines += [*side_by_side(story, card._marks, card._names, kept), ""]
        return [*lines, *self.replay(shown, self.options)]

    def gaps(self) -> list[str]:
        """Return why some requests and pairs were not searched, with the most frequent reason first."""
        lines: list[str] = []
        told: set[str] = set()
        for kind, coverage in self.coverage.items():
            gaps = [gap for gap in coverage.gaps if gap.reason not in told]
            told.update(gap.reason for gap in gaps)
            lines += self._reasons(gaps, "request", f"not searched for {TITLES[kind]}")
            lines += self._reasons(coverage.untried_pairs, "pair", "not tried")
        return lines

    def rival_lines(self) -> list[str]:
        """Return one line for each route, with the rivals that it has met, and then the others."""
        lines = []
        for route, remarks in self.rivals.items():
            met = ", ".join(rival for rival, remark in remarks.items() if not remark)
            others = [f"{rival}: {remark}" for rival, remark in remarks.items() if remark]
            lines.append("; ".join([f"{route} has met {met or 'no rival'}", *others]))
        return lines

    def unmet_lines(self) -> list[str]:
        """Return which new or changed code has no verdict, and what to do about that."""
        causes = {gap.title: gap.reason.partition("\n")[0] for gap in self.unmet}
        lines = [f"no verdict for {title}: {reason}" for title, reason in sorted(causes.items())]
        if len(lines) > _REASON_COUNT_MAX and not self.options.is_verbose:
            lines[_REASON_COUNT_MAX:] = [f"and for {len(lines) - _REASON_COUNT_MAX} more; see -v"]
        remedy = "Run again to continue" if BEYOND_BUDGET in causes.values() else "Remove these causes"
        return [*lines, f"{remedy}, or accept what is left with --races-accept."]

    def _reasons(self, gaps: Sequence[Gap], noun: str, fate: str) -> Iterator[str]:
        examples = defaultdict(list)
        for gap in gaps:
            examples[gap.reason].append(f"{gap.title} in {gap.test}")
        reasons = sorted(examples, key=lambda reason: -len(examples[reason]))
        count_max = len(reasons) if self.options.is_verbose else _REASON_COUNT_MAX
        for reason in reasons[:count_max]:
            yield f"{counted(len(examples[reason]), noun)} {fate}: {reason}"
            yield f"  such as {examples[reason][0]}"
        if rest := reasons[count_max:]:
            yield f"{counted(sum(len(examples[reason]) for reason in rest), noun)} for other reasons; see -v"

    def totals(self) -> list[str]:
        """Return the totals of each kind of search, with a line of details."""
        lines = []
        for kind, coverage in self.coverage.items():
            covered = f"{coverage.covered_count} of {counted(coverage.request_count, 'writing request')} covered"
            lines.append(f"{TITLES[kind]}: {covered}, {counted(len(_of_kind(self.new, kind)), 'new finding')}")
            details = []
            if searched_count := coverage.covered_count - coverage.needless_count:
                details.append(f"{searched_count} by {counted(coverage.search_count, 'search', 'searches')}")
            if coverage.needless_count:
                details.append(f"{coverage.needless_count} without need of a search")
            if coverage.borrowed_count:
                details.append(f"{counted(coverage.borrowed_count, 'pair')} from different tests")
            if untried_count := len(coverage.untried_pairs):
                details.append(f"{counted(untried_count, 'predicted pair')} not tried")
            if accepted_count := len(_of_kind(self.accepted, kind)):
                details.append(counted(accepted_count, "accepted finding"))
            if harmless_count := len(_of_kind(self.harmless, kind)):
                details.append(counted(harmless_count, "harmless difference"))
            if details:
                lines.append(f"  {'; '.join(details)}")
        remembered_count = sum(1 for result in self.results if result.is_remembered)
        if remembered_count or self.changes.total():
            searches = counted(len(self.results), "search", "searches")
            lines.append(f"memory: {remembered_count} of {searches} remembered")
            causes = self.changes.most_common(None if self.options.is_verbose else _CHANGE_COUNT_MAX)
            lines += [f"  {count} outdated by a change of {cause}" for cause, count in causes if count]
            if self.waiting_count:
                lines.append(
                    f"  {self.waiting_count} of them can wait for a later run, because their own code is the same"
                )
        return lines


def _annotation(shown: Shown) -> str:
    """Return a command of GitHub Actions, whose paths start from the root of the repository."""

    def escaped(text: str, special: str = "") -> str:
        return "".join(f"%{ord(letter):02X}" if letter in f"%\r\n{special}" else letter for letter in text)

    sighting = shown.sighting
    fields = {"title": sighting.entry}
    path, _, line = sighting.failure.place.rpartition(":")
    if os.path.isfile(path):
        fields = {"file": os.path.relpath(path, os.environ.get("GITHUB_WORKSPACE") or "."), "line": line, **fields}
    properties = ",".join(f"{name}={escaped(value, ':,')}" for name, value in fields.items())
    return f"::error {properties}::{escaped(sighting.failure.card.summary())}"


def counted(count: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun."""
    return f"{count} {singular if count == 1 else plural or singular + 's'}"


def _of_kind(findings: Sequence[Shown], kind: Kind) -> list[Shown]:
    return [shown for shown in findings if shown.sighting.result.target.kind == kind]


def _search(result: SearchResult) -> Iterator[str]:
    target = result.target
    runs = f", in {counted(result.card.run_count, 'run')}" if result.card and result.ending.is_verdict else ""
    source = " (remembered)" if result.is_remembered else ""
    yield f"{target.kind} {target.title} in {target.test}: {result.ending.value}{runs}{source}"
    if result.ending is Ending.UNKNOWN:
        yield f"  because {reason_of(result)}"
    for what in result.card._left_out if result.card else ():
        yield f"  left out: {what}"


def _places(shown: Shown) -> Iterator[str]:
    yield f"  test      {shown.sighting.result.target.test}"
    sightings = shown.finding.sightings
    routes = {sighting.result.target.title for sighting in sightings}
    if aliases := sorted({alias for sighting in sightings for alias in sighting.aliases} - routes):
        more = ", …" if len(aliases) > _ALIAS_COUNT_MAX else ""
        yield f"  same code {', '.join(aliases[:_ALIAS_COUNT_MAX])}{more}"
    for index, entry in enumerate(sorted({sighting.line for sighting in sightings})):
        yield f"  {'' if index else 'listed as':<10}{entry}"


def _telling_steps(story: Sequence[tuple[float, str, str, str]], marks: Mapping[int, str]) -> set[int]:
    """Return the marked steps, and some that follow. Of each actor, also the step after a switch, and its end."""
    ends = {actor: index for index, (_, actor, _, _) in enumerate(story)}
    resumed = {
        index for index in range(min(marks, default=0) + 1, len(story)) if story[index][1] != story[index - 1][1]
    }
    near = {index + distance for index in marks for distance in range(_CONTEXT_COUNT + 1)}
    return {*ends.values(), *resumed, *near} if marks else set(range(len(story)))


def pytest_replay(shown: Shown, options: Options) -> list[str]:
    """Return a test that fails for this finding, and not for another one of the same target."""
    result = shown.sighting.result
    target = result.target
    arguments = ["test", f"{target.position.series}={target.position.number}"]
    if target.position.fixture:
        arguments.append(f"fixture={target.position.fixture!r}")
    if earlier := target.earlier:
        arguments.append(f"earlier_{earlier.series}={earlier.number}")
        if earlier.fixture:
            arguments.append(f"earlier_fixture={earlier.fixture!r}")
    if target.rewound:
        arguments.append(f"rewind={target.rewound!r}")
    if target.made is not None:
        arguments.append(f"rival={msgspec.to_builtins(target.made)!r}")
    if target.borrowed is not None:
        message = msgspec.to_builtins(target.borrowed.message, builtin_types=[bytes])
        arguments.append(f"other_request={message!r}")
        if result.card is not None and result.card.other_role:
            arguments.append(f"other_role={result.card.other_role!r}")
        if result.card is not None and result.card.other_user is not None:
            arguments.append(f"other_user={result.card.other_user}")
    if target.kind == "race" and options.switch_count_max != 1:
        arguments.append(f"switches={options.switch_count_max}")
    if shown.sighting.failure.is_conflict:
        arguments.append("retry_conflicts=False")
    if ignored := sorted({other.subject for other in sightings_of([result])} - _own_subjects(shown)):
        arguments.append(f"ignore={ignored!r}")
    if options.redis:
        arguments.append(f"redis={options.redis!r}")
    if options.databases:
        arguments.append(f"allow_database={options.databases!r}")
    words = re.findall(r"[a-z0-9]+", re.sub(r"<[^<>]*+>|\{[^{}]*+\}", "", target.title.lower()))
    # A route may have several findings, whose tests need different names.
    digest = zlib.crc32(repr((target.test, arguments)).encode()) % 0x10000
    return [
        f"def test_{target.kind}_{'_'.join(words)}_{digest:04x}(quorate_replay):",
        f"    test = {target.test!r}",
        f"    quorate_replay.{target.kind}({', '.join(arguments)}).check()",
    ]


def _own_subjects(shown: Shown) -> set[str]:
    """Return the new subjects of a finding in the target that shows it, and the harmless ones of the same run."""
    result, card = shown.sighting.result, shown.sighting.failure.card
    own = {sighting.subject for sighting in shown.finding.sightings if sighting.result is result}
    return own | {other.subject for other in sightings_of([result]) if other.failure.card is card}
