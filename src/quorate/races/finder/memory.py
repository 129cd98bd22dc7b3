"""Keeps the results of searches for later runs, and gives one back only while nothing has changed that it depends on.

Three things must be the same. The *surroundings* of the run: packages, variables and options. The *key* of the target:
its place, and all that the suite has just recorded of its test, which is the statements with their transactions and
values, the schema and the settings. And the code that its search has used; see `needs`.

The file is JSON, because a CI restores it from a cache. It is only a hint: one that cannot be read, or has
another format, is replaced.
"""

import contextlib
import os
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.races.card import Refutation
from quorate.races.finder.needs import Changes, Needs
from quorate.races.finder.outlines import digest_of
from quorate.races.finder.plans import Ending, SearchResult
from quorate.races.finder.prediction import RecordedTest, Target
from quorate.races.finder.sources import Sources
from quorate.races.finder.survey import Failure, SurveyCard

_FORMAT: Final = 1
_FILE: Final = "verdicts.json"
# The oldest entries go first. Those of tests that no longer exist leave in no other way.
_ENTRY_COUNT_MAX: Final = 20_000
_RECORDING: Final = "the statements, the schema or the settings"
_PLACE: Final = re.compile(r"(?<![\w./-])([\w./-]++):(\d{1,9})")
_NOT_KEPT: Final = ("failures", "modules", "templates")


class _Entry(msgspec.Struct):
    key: str
    ending: Ending
    reason: str
    # See `_encoded`.
    card: str
    # The name of its `Usage.common`.
    common: str
    own: Needs
    # Whether a later run may use it in place of a search.
    is_final: bool


class _Content(msgspec.Struct):
    format: int
    surroundings: dict[str, str]
    # By the place of each target.
    entries: dict[str, _Entry] = {}
    commons: dict[str, Needs] = {}


class Memory:
    """See the module. The paths in it start from `directory`, in which the second process runs."""

    def __init__(self, folder: Path, directory: Path, surroundings: dict[str, str], *, is_fresh: bool) -> None:
        self._folder = folder
        self._directory = directory
        self._content = _Content(_FORMAT, surroundings)
        self._tests: Mapping[str, RecordedTest] = {}
        # What has changed → how many results that has outdated.
        self.changes: Counter[str] = Counter()
        # The numbers of the targets at which the budget of the previous run has ended.
        self.cut_numbers: set[int] = set()
        self._sources: dict[tuple[str, ...], Sources] = {}
        # By the name of each `Usage.common`.
        self._changes: dict[str, Changes] = {}
        if not is_fresh:
            self._read()

    def _read(self) -> None:
        try:
            content = msgspec.json.decode((self._folder / _FILE).read_bytes(), type=_Content)
        except (OSError, msgspec.DecodeError):
            return
        now, then = self._content.surroundings, content.surroundings
        if changed := [name for name in now | then if now.get(name) != then.get(name)]:
            self.changes[min(changed)] = len(content.entries)
        elif content.format == _FORMAT:
            self._content = content

    def recall(self, tests: Mapping[str, RecordedTest], targets: Sequence[Target]) -> list[SearchResult]:
        """Return the results that still hold, and forget the others of these targets."""
        self._tests = tests
        entries = self._content.entries
        results = []
        for number, target in enumerate(targets):
            if (entry := entries.get(place := _place_of(target))) is None:
                continue
            if change := self._change_of(entry, target):
                self.changes[change] += 1
                del entries[place]
            elif entry.ending is Ending.OUT_OF_TIME:
                self.cut_numbers.add(number)
            elif entry.is_final:
                card = _decoded(self._with_present_lines(entry.card, entry))
                results.append(SearchResult(number, target, entry.ending, entry.reason, card, is_remembered=True))
        return results

    def add(self, result: SearchResult) -> None:
        """Keep the result of a search. One without a verdict may be due to chance, so it is final when it repeats."""
        if result.usage is None or result.ending is Ending.ERROR:
            return
        target = result.target
        former = self._content.entries.pop(_place_of(target), None)
        is_repeated = former is not None and (former.ending, former.reason) == (result.ending, result.reason)
        is_refused = result.card is not None and result.card.is_refused
        common = digest_of(msgspec.json.encode(result.usage.common, order="sorted"))
        self._content.commons[common] = result.usage.common
        self._content.entries[_place_of(target)] = _Entry(
            self._key_of(target),
            result.ending,
            result.reason,
            _encoded(result.card),
            common,
            result.usage.own,
            is_final=result.ending.is_verdict or is_repeated or is_refused,
        )

    def save(self) -> str:
        """Replace the file at once, since another run may read it. Return why that has failed, or ""."""
        entries = dict(list(self._content.entries.items())[-_ENTRY_COUNT_MAX:])
        commons = {entry.common: self._content.commons[entry.common] for entry in entries.values()}
        temporary = self._folder / f"{_FILE}.{os.getpid()}"
        try:
            if not self._folder.exists():
                self._folder.mkdir(parents=True, exist_ok=True)
                (self._folder / ".gitignore").write_text("*\n")
            temporary.write_bytes(msgspec.json.encode(_Content(_FORMAT, self._content.surroundings, entries, commons)))
            temporary.replace(self._folder / _FILE)
        except OSError as error:
            with contextlib.suppress(OSError):
                temporary.unlink()
            return f"The verdicts could not be kept in {self._folder}: {error.strerror}. Choose a --races-memory."
        return ""

    def _key_of(self, target: Target) -> str:
        parts: list[object] = [self._tests[target.test].digest]
        if rival := target.borrowed:
            message = rival.message
            parts += [self._tests[rival.test].digest, message.method, sorted(message.values()), message.copies]
        return digest_of(repr(parts))

    def _change_of(self, entry: _Entry, target: Target) -> str:
        """Return what outdates an entry, or ""."""
        if entry.common not in self._content.commons:
            return "the memory itself"
        if entry.common not in self._changes:
            common = self._content.commons[entry.common]
            self._changes[entry.common] = Changes(self._sources_of(common), common)
        change = self._changes[entry.common].first(entry.own)
        return change or ("" if entry.key == self._key_of(target) else _RECORDING)

    def _sources_of(self, needs: Needs) -> Sources:
        return self._sources.setdefault(tuple(needs.roots), Sources(self._directory, needs.roots))

    def _with_present_lines(self, card: str, entry: _Entry) -> str:
        """Renumber the lines of the functions that have moved."""
        sources = self._sources_of(entry.own)
        for path, need in entry.own.files.items():
            if card and sources.digest(path) != need.digest:
                shifts = {
                    line: sources.outline(path).functions[name].first_line - function.first_line
                    for name, function in need.functions.items()
                    for line in range(function.first_line, function.last_line + 1)
                }
                card = _shifted(card, os.path.basename(path) if path.startswith("..") else path, shifts)
        return card


def _place_of(target: Target) -> str:
    """Return a name that a target keeps when the code changes."""
    rival = target.borrowed and (target.borrowed.test, target.borrowed.position, target.borrowed.table)
    return digest_of(repr((target.kind, target.test, target.position, target.earlier, target.rewound, rival)))


def _shifted(text: str, path: str, shifts: Mapping[int, int]) -> str:
    def shift(place: re.Match[str]) -> str:
        line = int(place[2])
        return f"{path}:{line + shifts.get(line, 0)}" if place[1] == path else place[0]

    return _PLACE.sub(shift, text)


def _encoded(whole: SurveyCard | None) -> str:
    """Return the card of a search as JSON, with those of its failures. Several subjects may share one of these."""
    if whole is None:
        return ""
    cards = list({id(card): card for card in [whole, *(own.card for own in whole.failures.values())]}.values())
    numbers = {id(card): number for number, card in enumerate(cards)}
    failures = {subject: [numbers[id(own.card)], *own[1:]] for subject, own in whole.failures.items()}
    fields = [{name: value for name, value in vars(card).items() if name not in _NOT_KEPT} for card in cards]
    return msgspec.json.encode([fields, failures]).decode()


def _decoded(text: str) -> SurveyCard | None:
    if not text:
        return None
    fields, failures = msgspec.json.decode(text)
    cards = [_card_of(own) for own in fields]
    for subject, (number, cause, *rest) in failures.items():
        cards[0].failures[subject] = Failure(cards[number], tuple(cause), *rest)
    return cards[0]


def _card_of(fields: dict[str, Any]) -> SurveyCard:
    card = SurveyCard("", "", {})
    vars(card).update(fields)
    card.refuted = msgspec.convert(card.refuted, dict[str, Refutation])
    card.faults = Counter(card.faults)
    card._remarks = [(label, text) for label, text in card._remarks]
    card._marks = {int(index): mark for index, mark in card._marks.items()}
    return card
