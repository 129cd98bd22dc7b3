"""Decides whether a run has the outcome of a reference, such as a serial order.

It has if its records can be paired with those of the reference under one renaming of new ids and tokens, with times
that differ by no more than the runs took. So a row that refers to the wrong new row is a difference, and so is a mail
with a token that is no longer stored. What can be compared in none of these ways is collected in `left_out`.
"""

import fnmatch
import functools
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from quorate.races.forks import NoVerdict
from quorate.races.outcomes import Outcome, Record, text_of
from quorate.races.templates import Gap, Spans, Template

_RETREAT_COUNT_MAX: Final = 500
# A repetition has its records in nearly the same order, so only this many are searched for the most similar one.
_NEIGHBOUR_COUNT: Final = 30
# Chance does not give a text of this length twice.
_UNIQUE_LENGTH: Final = 6
_CONTEXT_LENGTH: Final = 15
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")

_Filling: TypeAlias = list[tuple[str, Gap, str]]
"""For each gap of a record: the name of its field, the gap, and what another run has in it."""
# The columns of this many wrong rows name the symptoms.
_COMPARED_COUNT_MAX: Final = 10
TOO_MANY: Final = "too many"
TOO_FEW: Final = "too few"


class Observation(NamedTuple):
    """The outcome of a run, and when it took place."""

    outcome: Outcome
    spans: Spans


class Difference(str):
    """A sentence about a wrong subject."""

    # `TOO_MANY`, `TOO_FEW`, or the names of the wrong columns. Unlike the sentence, they have no values.
    symptoms: frozenset[str] = frozenset()

    @classmethod
    def of(cls, sentence: str, symptoms: Iterable[str]) -> "Difference":
        """Return a sentence with its symptoms."""
        difference = cls(sentence)
        difference.symptoms = frozenset(symptoms)
        return difference


class Mismatch(NamedTuple):
    """How a run differs from the nearest right outcome."""

    # Subject → a sentence that begins with it. Empty if the run is right.
    differences: dict[str, Difference]
    expected: Outcome

    def detail(self, subject: str) -> str:
        """Return the sentence about a subject, without that subject."""
        return self.differences[subject].removeprefix(f"{subject}: ")


@dataclass(eq=False)
class _Expected:
    """A record of a reference that has gaps."""

    record: Record
    # By their places in `_texts_of`.
    templates: dict[int, Template]

    @property
    def symbols(self) -> list[tuple[str, str]]:
        return [(gap.family, gap.text) for one in self.templates.values() for gap in one.gaps if gap.family]


@dataclass
class Reference:
    """A right outcome."""

    observations: Sequence[Observation]
    exact: Outcome
    varying: list[_Expected] = field(default_factory=list)
    # The groups whose records differ in number or in form between repetitions, with the number of these records.
    irregular: dict[str, set[int]] = field(default_factory=dict)
    # See `Template`.
    is_paced: bool = False

    @property
    def has_varying_fractions(self) -> bool:
        """Whether the application stores a number that may follow the clock."""
        stored = [expected for expected in self.varying if not expected.record.subject.startswith("result ")]
        return any(gap.is_fraction for expected in stored for own in expected.templates.values() for gap in own.gaps)


def _group_of(record: Record) -> str:
    """The subject of a key follows from its name, which may have a token."""
    kind = record.subject.partition(" ")[0]
    return kind if kind in ("key", "cache") else record.subject


def _texts_of(record: Record) -> list[str]:
    """The name of a field can have gaps too, if it is a key of a dictionary."""
    return [text for pair in record.fields for text in pair]


def _words_of(record: Record) -> set[tuple[int, int, str]]:
    texts = enumerate(_texts_of(record))
    return {(place, at, word) for place, text in texts for at, word in enumerate(re.findall(r"\w+", text))}


def _name_at(record: Record, place: int) -> str:
    return record.subject + record.fields[place // 2][0]


def _outline(record: Record, gaps: Iterable[int]) -> tuple[str, ...]:
    texts = _texts_of(record)
    return (_group_of(record), *("" if place in gaps else text for place, text in enumerate(texts)))


def _paired(runs: Sequence[list[Record]]) -> Iterator[list[Record]]:
    """Yield each record of the first run with its counterparts in the others."""
    words = {record: _words_of(record) for run in runs for record in run}
    steady = set.intersection(*({word for record in run for word in words[record]} for run in runs))
    first, *others = (sorted(run, key=lambda one: (len(one.fields), sorted(words[one] & steady))) for run in runs)
    for record in first:
        versions = [record]
        for run in others:
            near = [one for one in run[:_NEIGHBOUR_COUNT] if len(one.fields) == len(record.fields)]
            likeness = [len(words[one] & words[record]) for one in near]
            versions.append(run.pop(likeness.index(max(likeness))))
        yield versions


class _Renaming:
    """A one-to-one map from the ids and tokens of a reference to those of a run."""

    def __init__(self) -> None:
        self.forward: dict[tuple[str, str], str] = {}
        self._taken: set[tuple[str, str]] = set()

    def extend(self, filling: _Filling) -> bool:
        """Add the gaps of a record, unless they contradict the map."""
        size = len(self.forward)
        for _, gap, text in filling:
            if not gap.family or self.forward.get((gap.family, gap.text)) == text:
                continue
            if (gap.family, gap.text) in self.forward or (gap.family, text) in self._taken:
                self.cut(size)
                return False
            self.forward[gap.family, gap.text] = text
            self._taken.add((gap.family, text))
        return True

    def cut(self, size: int) -> None:
        while len(self.forward) > size:
            (family, _), text = self.forward.popitem()
            self._taken.remove((family, text))


class _Pairing:
    """Pairs the records with gaps of a reference with records of a run. The others stay in `surplus` and `missing`."""

    def __init__(self, wanted: list[_Expected], found: Observation, fixtures: dict[str, str]) -> None:
        self.surplus = Counter(found.outcome)
        self.missing: list[_Expected] = []
        self.fillings: dict[_Expected, _Filling] = {}
        self._spans = found.spans
        self._fixtures = fixtures
        self._renaming = _Renaming()
        self._fill = functools.cache(self._fill_record)
        outlines: dict[tuple[int, ...], defaultdict[object, list[Record]]] = {}
        self._candidates: dict[_Expected, list[Record]] = {}
        for one in wanted:
            if (gaps := tuple(one.templates)) not in outlines:
                outlines[gaps] = defaultdict(list)
                for record in self.surplus:
                    outlines[gaps][_outline(record, gaps)].append(record)
            self._candidates[one] = outlines[gaps][_outline(one.record, gaps)]

    def pair(self, wanted: list[_Expected]) -> None:
        """Pair as many as possible."""
        demands = Counter(id(self._candidates[one]) for one in wanted)
        supplies = {id(own): own for own in self._candidates.values()}
        is_possible = all(sum(self.surplus[one] for one in supplies[key]) >= n for key, n in demands.items())
        groups = self._connected(wanted)
        rest = [one for group in groups for one in group]
        if is_possible:
            try:
                if self._search(rest):
                    return
            except NoVerdict:  # it has tried to exchange equal groups, which cannot help
                rest = [one for group in groups if not self._search(group) for one in group]
        for one in rest:
            if not next(self._choices(one), False):
                self.missing.append(one)

    def _connected(self, wanted: list[_Expected]) -> list[list[_Expected]]:
        """Return the groups of records that share ids or tokens; large ones first, since a small one may fit in them.

        Each begins with a record that leaves few choices, and follows its ids, so that a wrong choice soon shows.
        """
        ranked = sorted(wanted, key=lambda one: (len(self._candidates[one]), -len(one.symbols)))
        users = defaultdict(list)
        for one in ranked:
            for symbol in one.symbols:
                users[symbol].append(one)
        groups = []
        seen = set()
        for first in ranked:
            group = []
            waiting = [first]
            while waiting:
                if (one := waiting.pop()) not in seen:
                    seen.add(one)
                    group.append(one)
                    waiting += [user for symbol in one.symbols for user in reversed(users.pop(symbol, ()))]
            groups.append(group)
        return sorted(filter(None, groups), key=len, reverse=True)

    def _search(self, wanted: list[_Expected]) -> bool:
        """Pair all or none, by backtracking. Raise NoVerdict if that takes too long."""
        if not all(any(self._fill(one, record) is not None for record in self._candidates[one]) for one in wanted):
            return False
        chosen: list[Iterator[bool]] = []
        retreat_count = 0
        surplus = self.surplus.copy()
        size = len(self._renaming.forward)
        while len(chosen) < len(wanted):
            chosen.append(self._choices(last := wanted[len(chosen)]))
            while not next(chosen[-1], False):
                chosen.pop()
                if not chosen:
                    return False
                retreat_count += 1
                if retreat_count > _RETREAT_COUNT_MAX + len(wanted):
                    self.surplus = surplus
                    self._renaming.cut(size)
                    raise NoVerdict(
                        f"the new rows of {last.record.subject} are too alike to be paired with those of a serial "
                        "order; use fewer rows, or `ignore` them and use an invariant"
                    )
        return True

    def _choices(self, one: _Expected) -> Iterator[bool]:
        """Pair a record with each candidate in turn."""
        size = len(self._renaming.forward)
        for record in self._candidates[one]:
            if not self.surplus[record]:
                continue
            filling = self._fill(one, record)
            if filling is not None and self._renaming.extend(filling):
                self.surplus[record] -= 1
                self.fillings[one] = filling
                yield True
                self.surplus[record] += 1
                self._renaming.cut(size)

    def _fill_record(self, one: _Expected, record: Record) -> _Filling | None:
        filling: _Filling = []
        for place in one.templates:
            if (part := self._fill_text(one, place, record.fields[place // 2][place % 2])) is None:
                return None
            filling += part
        return filling

    def _fill_text(self, one: _Expected, place: int, text: str) -> _Filling | None:
        filled = one.templates[place].fill(text, self._spans)
        if filled is None:
            return None
        name = _name_at(one.record, place)
        old = self._fixtures.get(name, "")
        for gap, part in filled:
            # A token or a time of the fixtures is not a new one, however much it looks like one.
            must_be_new = not gap.family.startswith("ids") and len(gap.text) >= _UNIQUE_LENGTH and gap.text not in old
            if must_be_new and (f"\n{text}\n" in old or (len(part) >= _UNIQUE_LENGTH and part in old)):
                return None
        return [(name, gap, part) for gap, part in filled]

    def wrong_fields(self, one: _Expected, record: Record) -> set[str]:
        """Return the fields in which a record is not as expected."""
        values = dict(record.fields)
        wrong = {path for path, _ in set(record.fields) ^ set(one.record.fields)}
        size = len(self._renaming.forward)
        for index, (path, _) in enumerate(one.record.fields):
            if (place := 2 * index + 1) in one.templates and path in values:
                filling = self._fill_text(one, place, values[path])
                if filling is not None and self._renaming.extend(filling):
                    wrong.discard(path)
                else:
                    wrong.add(path)
        self._renaming.cut(size)
        return wrong


class Comparison:
    """Compares outcomes, without the subjects and fields that match a pattern."""

    def __init__(self, patterns: Sequence[str], fixtures: Outcome) -> None:
        # The names of the fields that were not compared in full, and of those that were compared by each kind of gap.
        self.left_out: set[str] = set()
        self.loose: defaultdict[str, set[str]] = defaultdict(set)
        # The fields in which an id was renamed, although it may not come from a sequence.
        self.chosen_ids: set[str] = set()
        self._patterns = [form for one in patterns for form in (one, f"{one}[. ]*")]
        self.is_ignored = functools.cache(lambda name: any(fnmatch.fnmatchcase(name, one) for one in self._patterns))
        self._tokens: set[str] = set()
        values = defaultdict(list)
        for record in fixtures:
            for path, value in record.fields:
                values[record.subject + path].append(value)
        self._fixtures = {name: "\n".join(["", *texts, ""]) for name, texts in values.items()}

    def _visible(self, outcome: Outcome) -> Outcome:
        if not self._patterns:
            return outcome
        visible: Outcome = Counter()
        for (subject, fields), count in outcome.items():
            if not self.is_ignored(subject):
                kept = tuple(one for one in fields if not self.is_ignored(subject + one[0]))
                visible[Record(subject, kept)] += count
        return visible

    def reference(self, observations: Sequence[Observation], *, is_paced: bool = False) -> Reference:
        """Return what a run and its repetitions have in common. See `Template` for `is_paced`."""
        outcomes = [self._visible(one.outcome) for one in observations]
        spans = [one.spans for one in observations]
        common = functools.reduce(Counter.__and__, outcomes)
        exact = Counter({record: count for record, count in common.items() if not record.has_new_id})
        reference = Reference(observations, exact, is_paced=is_paced)
        groups: defaultdict[str, list[list[Record]]] = defaultdict(lambda: [[] for _ in outcomes])
        for index, outcome in enumerate(outcomes):
            for record in (outcome - exact).elements():
                groups[_group_of(record)][index].append(record)
        for group, runs in groups.items():
            if len({tuple(sorted(len(record.fields) for record in run)) for run in runs}) > 1:
                reference.irregular[group] = set(map(len, runs))
                continue
            for versions in _paired(runs):
                templates = {
                    place: Template(texts, spans, is_paced=is_paced)
                    for place, texts in enumerate(zip(*map(_texts_of, versions), strict=True))
                    if len(set(texts)) > 1 or texts[0].startswith("<new ")
                }
                reference.varying.append(_Expected(versions[0], templates))
        self._tokens.update(text for one in reference.varying for _, text in one.symbols)
        return reference

    def differences(self, found: Observation, reference: Reference) -> dict[str, Difference]:
        """Return each subject in which a run differs from a reference, with a sentence about it."""
        outcome = self._visible(found.outcome)
        rest = outcome - reference.exact
        for group, counts in reference.irregular.items():
            own = Counter({record: count for record, count in rest.items() if _group_of(record) == group})
            if len(counts) > 1 or own.total() in counts:
                rest -= own
                self.left_out.add(group)
            elif not own:
                return {group: Difference.of(f"{group}: {min(counts)} too few", [TOO_FEW])}
        pairing = _Pairing(reference.varying, Observation(rest, found.spans), self._fixtures)
        # A cache may always lose an entry, so its entries must not keep the others from being paired.
        cached = [one for one in reference.varying if _group_of(one.record) == "cache"]
        if len(cached) <= sum(_group_of(record) == "cache" for record in rest.elements()):
            cached = []
        pairing.pair([one for one in reference.varying if one not in cached])
        pairing.pair(cached)
        sides: defaultdict[str, tuple[list[Record], list[_Expected]]] = defaultdict(lambda: ([], []))
        for record in pairing.surplus.elements():
            sides[record.subject][0].append(record)
        for one in [*pairing.missing, *(_Expected(record, {}) for record in (reference.exact - outcome).elements())]:
            sides[one.record.subject][1].append(one)
        wrong = {
            name: Difference.of(f"{name}: {_sentence(surplus, missing, pairing)}", _symptoms(surplus, missing, pairing))
            for name, (surplus, missing) in sides.items()
            if surplus or not name.startswith("cache ")
        }
        if not wrong:
            self._note(gap for filling in pairing.fillings.values() for gap in filling)
        return wrong

    def _note(self, gaps: Iterable[tuple[str, Gap, str]]) -> None:
        for name, gap, text in gaps:
            # A process draws the same random numbers in every order. So a token that no reference has may be
            # more than chance, such as an encrypted amount.
            is_opaque = gap.kind == "token" and text not in self._tokens and not _UUID.fullmatch(text)
            if gap.kind == "unknown" or is_opaque:
                self.left_out.add(name)
            elif gap.kind == "unshifted id" and text != gap.text:
                self.chosen_ids.add(name)
            else:
                self.loose[gap.kind].add(name)


def _symptoms(surplus: list[Record], missing: list[_Expected], pairing: _Pairing) -> set[str]:
    if len(surplus) != len(missing):
        return {TOO_MANY if len(surplus) > len(missing) else TOO_FEW}
    nearest = [
        min((pairing.wrong_fields(expected, found) for expected in missing), key=len)
        for found in surplus[:_COMPARED_COUNT_MAX]
    ]
    return {path.removeprefix(".").partition(".")[0] or "value" for paths in nearest for path in paths}


def _sentence(surplus: list[Record], missing: list[_Expected], pairing: _Pairing) -> str:
    if len(surplus) > len(missing):
        return f"{len(surplus) - len(missing)} too many ({text_of(surplus[0].fields)})"
    if len(surplus) < len(missing):
        return f"{len(missing) - len(surplus)} too few ({text_of(missing[0].record.fields)})"
    found = surplus[0]
    nearest = min(missing, key=lambda one: len(pairing.wrong_fields(one, found)))
    paths = pairing.wrong_fields(nearest, found)
    own, right = ([one for one in record.fields if one[0] in paths] for record in (found, nearest.record))
    if own == right:
        return f"{text_of(own)} does not agree with the other uses of this id or token"
    for index, ((path, text), (other_path, other)) in enumerate(zip(own, right, strict=False)):
        # Two long texts, such as pages, may differ only far from their beginning.
        same_count = next((at for at, letter in enumerate(text) if other[at : at + 1] != letter), len(text))
        if (start := same_count - _CONTEXT_LENGTH) > _CONTEXT_LENGTH:
            own[index] = (path, f"…{text[start:]}")
            right[index] = (other_path, f"…{other[start:]}")
    return f"{text_of(own)} instead of {text_of(right)}"
