"""Finds the first answer of a script that differs, and shrinks the script."""

from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from tests.contract.postgresql.generator.fragments import shrunk_fragment
from tests.contract.postgresql.generator.scripts import Role, Step
from tests.contract.postgresql.generator.systems import (
    NOT_SUPPORTED,
    Answer,
    ExactQuorate,
    Quorate,
    all_steps,
    bound,
    run,
)

POSTGRESQL = "PostgreSQL"
EXACT = "Quorate without fast forms"
FEWER_INDEXES = "Quorate with fewer indexes"


class Difference(NamedTuple):
    script: list
    place: tuple
    reference: str
    aspect: str
    expected: Answer
    found: Answer

    @property
    def step(self) -> Step:
        number, at = self.place
        return all_steps(self.script[number])[at]

    @property
    def symptom(self):
        """Return what a smaller script must keep, so that it shows the same fault."""
        return self.reference, self.aspect, self.step.role, self.expected.sqlstate, self.found.message[:28]

    def __str__(self):
        lines = []
        for number, transaction in enumerate(self.script):
            for at, step in enumerate(all_steps(transaction)):
                text, values = bound(step)
                lines.append(f"{text};")
                if values:
                    lines.append(f"-- with {values}")
                if step.role is Role.PROBE:
                    lines.append("-- on a second connection")
                if (number, at) == self.place:
                    lines += [f"-- {self.reference}: {self.expected}", f"-- Quorate: {self.found}"]
        return "\n".join(lines)


@dataclass
class Tally:
    """What became of the generated statements, without those of the schema and those that only observe."""

    outcomes: Counter = field(default_factory=Counter)
    refusals: Counter = field(default_factory=Counter)

    def add(self, script, answers):
        for (number, at), answer in answers.items():
            step = all_steps(script[number])[at]
            if answer.sqlstate == NOT_SUPPORTED:
                self.outcomes["refused"] += 1
                self.refusals[answer.message] += 1
            elif number > 0 and step in script[number].steps and step.role in (Role.STATEMENT, Role.TEXT):
                self.outcomes[_outcome(answer)] += 1

    def share(self, outcome):
        return self.outcomes[outcome] / self.outcomes.total()


def _outcome(answer):
    if answer.error == "23":
        return "violated a constraint"
    if answer.error:
        return "invalid"
    if answer.count == 0:
        return "without rows"
    return "answered"


def first_difference(script, reference, expected, found):
    for place, answer in found.items():
        for aspect in ("error", "names", "rows", "count"):
            if getattr(answer, aspect) != getattr(expected[place], aspect):
                return Difference(script, place, reference, aspect, expected[place], answer)
    return None


def index_places(script):
    return [
        (number, at)
        for number, transaction in enumerate(script)
        for at, step in enumerate(all_steps(transaction))
        if step.role is Role.INDEX
    ]


def _against_postgresql(postgresql, script, found):
    refused = {place: answer for place, answer in found.items() if answer.sqlstate == NOT_SUPPORTED}
    return first_difference(script, POSTGRESQL, run(postgresql, script, refused), found)


def _against_fewer_indexes(script, found):
    """Leave out each index, and then all of them, since one can stand in for another."""
    places = index_places(script)
    choices = [[place] for place in places]
    if len(places) > 1:
        choices.append(places)
    for left_out in choices:
        expected = run(Quorate(), script, {place: found[place] for place in left_out})
        if difference := first_difference(script, FEWER_INDEXES, expected, found):
            return difference
    return None


def _against_exact_forms(script, found):
    return first_difference(script, EXACT, run(ExactQuorate(), script, {}), found)


def compare(postgresql, script, tally):
    """Return a difference, or None. PostgreSQL does not get the statements that Quorate refuses."""
    found = run(Quorate(), script, {})
    tally.add(script, found)
    return (
        _against_exact_forms(script, found)
        or _against_fewer_indexes(script, found)
        or _against_postgresql(postgresql, script, found)
    )


def _texts(script):
    return repr([[bound(step) for step in all_steps(transaction)] for transaction in script])


class _Shrinker:
    def __init__(self, postgresql, difference):
        self.best = difference
        self._postgresql = postgresql
        self._rejected = set()

    def keeps(self, script):
        """Adopt a script if it has the same symptom."""
        texts = _texts(script)
        if texts in self._rejected:
            return False
        if texts == _texts(self.best.script):
            self.best = self.best._replace(script=script)
            return True
        found = run(Quorate(), script, {})
        if self.best.reference == POSTGRESQL:
            difference = _against_postgresql(self._postgresql, script, found)
        elif self.best.reference == EXACT:
            difference = _against_exact_forms(script, found)
        else:
            difference = _against_fewer_indexes(script, found)
        if difference is None or difference.symptom != self.best.symptom:
            self._rejected.add(texts)
            return False
        self.best = difference
        return True

    def _keeps_steps(self, number, steps):
        script = list(self.best.script)
        script[number] = script[number]._replace(steps=steps)
        return self.keeps(script)

    def _keeps_fragment(self, number, at, fragment):
        steps = list(self.best.script[number].steps)
        steps[at] = steps[at]._replace(sql=fragment)
        return self._keeps_steps(number, steps)

    def _places(self):
        """Go backwards, because a step can go only after the later ones that need it."""
        return [(number, at) for number, one in enumerate(self.best.script) for at in range(len(one.steps))][::-1]

    def remove_steps(self):
        script = self.best.script[: self.best.place[0] + 1]
        if len(script) < 3 or not self.keeps([script[0], script[-1]]):
            self.keeps(script)
            for number in reversed(range(1, len(script) - 1)):
                self.keeps(self.best.script[:number] + self.best.script[number + 1 :])
        for number, at in self._places():
            steps = self.best.script[number].steps
            self._keeps_steps(number, steps[:at] + steps[at + 1 :])

    def simplify_steps(self):
        for number, at in self._places():
            shrunk_fragment(self.best.script[number].steps[at].sql, partial(self._keeps_fragment, number, at))


def shrunk(postgresql, difference):
    """Return the difference with a script from which nothing more can be removed."""
    shrinker = _Shrinker(postgresql, difference)
    previous = None
    while str(shrinker.best) != previous:
        previous = str(shrinker.best)
        shrinker.remove_steps()
        shrinker.simplify_steps()
    return shrinker.best
