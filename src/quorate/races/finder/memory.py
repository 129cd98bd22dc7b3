"""Keeps the results of searches for later runs, and gives one back only while nothing has changed that it depends on.

Three things must be the same. The *surroundings* of the run: variables, options, and the packages and settings that
the search has used. The *key* of the target: its place, and all that the suite has just recorded of its test, which is
the routes, the statements with their transactions, and the tables. And the code that its search has used; see `needs`.

An outdated verdict stays until a search replaces it. If its key and its own code are the same, it *waits*: a run may
pass without it. So a new package does not fail a pull request whose budget is too short for the whole suite.

The file is JSON, because a CI restores it from a cache. It is only a hint: one that cannot be read, or has an unknown
format, is replaced. The verdicts of format 1 have other keys and no symptoms, so they all wait.
"""

import contextlib
import os
import re
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.races.card import Refutation
from quorate.races.finder.needs import Changes, Needs
from quorate.races.finder.outlines import digest_of
from quorate.races.finder.plans import Ending, SearchResult
from quorate.races.finder.sources import ALL, Sources
from quorate.races.finder.surroundings import PACKAGE, SETTING, libraries_in
from quorate.races.finder.survey import Failure, SurveyCard
from quorate.races.finder.targets import RecordedTest, Target

_FORMAT: Final = 2
_FILE: Final = "verdicts.json"
# The oldest entries go first. Those of tests that no longer exist leave in no other way.
_ENTRY_COUNT_MAX: Final = 20_000
_RECORDING: Final = "the routes, statements or tables of a test"
_SETTINGS: Final = "the settings or the functions of the database"
_PLACE: Final = re.compile(r"(?<![\w./-])([\w./-]++):(\d{1,9})")
_NOT_KEPT: Final = ("failures", "modules", "templates", "cures")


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
    # See `_surroundings_of`; "" in format 1.
    surroundings: str = ""
    # What has changed in the surroundings of a later run, or "".
    outdated_by: str = ""
    # Whether the budget has ended the search that should have replaced it.
    is_cut: bool = False
    # The name of its `Usage.names`.
    names: str = ""


class _Content(msgspec.Struct):
    format: int
    surroundings: dict[str, str]
    # By the place of each target.
    entries: dict[str, _Entry] = {}
    commons: dict[str, Needs] = {}
    names: dict[str, frozenset[str]] = {}

    def names_of(self, entry: _Entry) -> frozenset[str]:
        return self.names.get(entry.names, frozenset([ALL]))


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
        # Candidates and witnesses whose verdicts wait, and those whose own code has changed since their verdicts.
        self.waiting: set[str] = set()
        self.changed: set[str] = set()
        self._waiting_numbers: set[int] = set()
        self._sources: dict[tuple[str, ...], Sources] = {}
        # By the name of each `Usage.common`.
        self._changes: dict[str, Changes] = {}
        if not is_fresh:
            self._read()

    def _read(self) -> None:
        try:
            content = msgspec.json.decode((self._folder / _FILE).read_bytes(), type=_Content)
        except OSError, msgspec.DecodeError, RecursionError:
            return
        if content.format not in (1, _FORMAT):
            return
        now, then = self._content.surroundings, content.surroundings
        # Each with the libraries through which it acts.
        changed = {
            name: {*libraries_in(now.get(name)), *libraries_in(then.get(name))} if name.startswith(PACKAGE) else {ALL}
            for name in sorted(now | then)
            if now.get(name) != then.get(name)
        }
        if content.format != _FORMAT:
            changed = {"the format of the memory": {ALL}}
        for entry in content.entries.values():
            used = content.names_of(entry)
            causes = (name for name, own in changed.items() if ALL in own or ALL in used or not used.isdisjoint(own))
            entry.outdated_by = entry.outdated_by or next(causes, "")
        self._content = msgspec.structs.replace(content, format=_FORMAT, surroundings=now)

    def recall(
        self,
        tests: Mapping[str, RecordedTest],
        targets: Sequence[Target],
        accepted_among: Callable[[list[SearchResult]], Collection[int]] = lambda _: (),
    ) -> list[SearchResult]:
        """Return the results that still hold, and sort the other verdicts into `waiting` and `changed`.

        `accepted_among` returns the numbers of the results that have no new finding.
        """
        self._tests = tests
        entries = self._content.entries
        results, outdated_findings = [], []
        for number, target in enumerate(targets):
            if (entry := entries.get(place := _place_of(target))) is None:
                continue
            if entry.common not in self._content.commons:
                del entries[place]
            elif change := (own_change := self._own_change_of(entry, target)) or self._change_of(entry, target):
                self.changes[change] += 1
                if not entry.is_final:
                    del entries[place]
                if own_change or (entry.ending is Ending.FOUND and not entry.surroundings):
                    self.changed |= target.settles
                elif entry.ending is Ending.FOUND:
                    outdated_findings.append(SearchResult(number, target, entry.ending, "", _decoded(entry.card)))
                elif entry.is_final:
                    self._let_wait(number, target)
                if entry.is_cut:
                    self.cut_numbers.add(number)
            elif entry.ending is Ending.OUT_OF_TIME:
                self.cut_numbers.add(number)
            elif entry.is_final:
                card = _decoded(self._with_present_lines(entry.card, entry))
                results.append(SearchResult(number, target, entry.ending, entry.reason, card, is_remembered=True))
        accepted = accepted_among([*results, *outdated_findings]) if outdated_findings else ()
        for result in outdated_findings:
            if result.number in accepted:
                self._let_wait(result.number, result.target)
            else:  # a finding must not pass because its search has to wait
                self.changed |= result.target.settles
        return results

    def _let_wait(self, number: int, target: Target) -> None:
        self.waiting |= target.settles
        self._waiting_numbers.add(number)

    def waiting_count(self, results: Sequence[SearchResult]) -> int:
        """Return how many verdicts still wait after the searches of this run."""
        return len(
            self._waiting_numbers - {result.number for result in results if result.ending is not Ending.OUT_OF_TIME}
        )

    def add(self, result: SearchResult) -> None:
        """Keep the result of a search. One without a verdict may be due to chance, so it is final when it repeats."""
        if result.usage is None or result.ending is Ending.ERROR:
            return
        target = result.target
        former = self._content.entries.get(_place_of(target))
        if former is not None and former.is_final and result.ending is Ending.OUT_OF_TIME:
            former.is_cut = True
            return
        self._content.entries.pop(_place_of(target), None)
        is_repeated = former is not None and (former.ending, former.reason) == (result.ending, result.reason)
        is_refused = result.ending is Ending.NO_RIVAL or (result.card is not None and result.card.is_refused)
        common = digest_of(msgspec.json.encode(result.usage.common, order="sorted"))
        self._content.commons[common] = result.usage.common
        names = digest_of(repr(sorted(used := frozenset(result.usage.names))))
        self._content.names[names] = used
        self._content.entries[_place_of(target)] = _Entry(
            self._key_of(target),
            result.ending,
            result.reason,
            _encoded(result.card),
            common,
            result.usage.own,
            is_final=result.ending.is_verdict or is_repeated or is_refused,
            surroundings=self._surroundings_of(target, used),
            names=names,
        )

    def save(self) -> str:
        """Replace the file at once, since another run may read it. Return why that has failed, or ""."""
        entries = dict(list(self._content.entries.items())[-_ENTRY_COUNT_MAX:])
        commons = {entry.common: self._content.commons[entry.common] for entry in entries.values()}
        names = {entry.names: self._content.names_of(entry) for entry in entries.values()}
        content = _Content(_FORMAT, self._content.surroundings, entries, commons, names)
        temporary = self._folder / f"{_FILE}.{os.getpid()}"
        try:
            if not self._folder.exists():
                self._folder.mkdir(parents=True, exist_ok=True)
                (self._folder / ".gitignore").write_text("*\n")
            temporary.write_bytes(msgspec.json.encode(content))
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
            parts += [self._tests[rival.test].digest, message.method, message.copies, rival.role]
        return digest_of(repr(parts))

    def _own_change_of(self, entry: _Entry, target: Target) -> str:
        """Return what has changed in the code or the key of an entry, or ""."""
        has_other_key = bool(entry.surroundings) and entry.key != self._key_of(target)
        return self._changes_of(entry).first_of_code(entry.own) or (_RECORDING if has_other_key else "")

    def _change_of(self, entry: _Entry, target: Target) -> str:
        """Return what else outdates an entry, or ""."""
        change = entry.outdated_by or self._changes_of(entry).first(entry.own)
        is_same = entry.surroundings == self._surroundings_of(target, self._content.names_of(entry))
        return change or ("" if is_same else _SETTINGS)

    def _surroundings_of(self, target: Target, used: frozenset[str]) -> str:
        """Return a digest of the functions of the database, and of the present values of the settings among some."""
        test, uses_all = self._tests[target.test], ALL in used or SETTING + ALL in used
        settings = [setting for setting in test.settings.items() if uses_all or SETTING + setting[0] in used]
        return digest_of(repr((test.surroundings, sorted(settings))))

    def _changes_of(self, entry: _Entry) -> Changes:
        if entry.common not in self._changes:
            common = self._content.commons[entry.common]
            self._changes[entry.common] = Changes(self._sources_of(common), common)
        return self._changes[entry.common]

    def _sources_of(self, needs: Needs) -> Sources:
        sources = Sources(self._directory, needs.roots, needs.settings_module)
        return self._sources.setdefault((needs.settings_module, *needs.roots), sources)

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
    made = target.made and target.made.kind
    return digest_of(repr((target.kind, target.test, target.position, target.earlier, target.rewound, rival or made)))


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
        failure = Failure(cards[number], tuple(cause), *rest)
        cards[0].failures[subject] = failure._replace(symptoms=frozenset(failure.symptoms))
    return cards[0]


def _card_of(fields: dict[str, Any]) -> SurveyCard:
    card = SurveyCard("", "", {})
    vars(card).update(fields)
    card.refuted = msgspec.convert(card.refuted, dict[str, Refutation])
    card.faults = Counter(card.faults)
    card._remarks = [(label, text) for label, text in card._remarks]
    card._marks = {int(index): mark for index, mark in card._marks.items()}
    return card
