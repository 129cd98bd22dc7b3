"""Decides which verdicts a run must have in order to pass: those of the code that is new or has changed."""

from collections.abc import Iterable, Sequence

from quorate.races.finder.accepted import Accepted, unsearched_line
from quorate.races.finder.coverage import BEYOND_BUDGET, NO_RIVAL, TEST_FAILED, TOO_MANY_VALUES, Coverage, Gap
from quorate.races.finder.memory import Memory
from quorate.races.finder.targets import KINDS, RecordedTest, Target


class Demands:
    """See the module. All is new unless the memory has a verdict for it, or the user has accepted it unsearched."""

    def __init__(
        self, tests: Sequence[RecordedTest], targets: Sequence[Target], memory: Memory, accepted: Accepted
    ) -> None:
        self._accepted = accepted
        new: set[str] = set()
        for request in [request for test in tests for request in test.requests]:
            if unsearched_line(request.name, request.statements) not in accepted.lines:
                new.update(*(request.needs(kind) for kind in KINDS))
        for target in targets:
            if target.is_of_suite and not self.is_accepted(target):
                new |= target.settles
        # The candidates and witnesses to search first.
        self.urgent = (new - memory.waiting) | memory.changed

    def is_accepted(self, target: Target) -> bool:
        """Return whether a target may stay without a verdict."""
        return unsearched_line(target.title, target.statements) in self._accepted.lines

    def unmet(self, coverages: Iterable[Coverage]) -> list[Gap]:
        """Return the gaps that fail the run. Only the budget does so for a pair, since a rival may well be refused."""
        found = []
        for coverage in coverages:
            found += [gap for gap in coverage.gaps if self._is_unmet(gap)]
            found += [gap for gap in coverage.untried_pairs if gap.reason == BEYOND_BUDGET and self._is_unmet(gap)]
        return found

    def _is_unmet(self, gap: Gap) -> bool:
        if gap.line in self._accepted.lines:
            return False
        if gap.reason == BEYOND_BUDGET:
            return not self.urgent.isdisjoint(gap.unsettled)
        return not gap.reason.startswith((TEST_FAILED, TOO_MANY_VALUES, NO_RIVAL))
