"""Chooses the targets to search: few, but enough to settle every candidate, and to try their witnesses."""

import contextlib
import heapq
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from typing import Final, TypeAlias

from quorate.races.finder.targets import KINDS, RecordedTest, Target, candidate_of

# A target may fail for a reason of its own, such as an upload. So a candidate gets this many, if it has them.
_ATTEMPT_COUNT_MAX: Final = 3
_Rank: TypeAlias = tuple[bool, int, bool, bool, float, int, int]


def add_limits(tests: Sequence[RecordedTest]) -> None:
    """Give a further candidate to the requests that were nearest to a limit.

    Fixtures often bring one test to a limit, and another to just below it. Both make the same query, and only its
    result differs: one counts three orders and is refused, and the other counts two.
    """
    refusals = defaultdict(set)
    for request in [request for test in tests for request in test.requests]:
        for query, numbers in request.numbers.items():
            refusals[request.name, query].add(numbers)
    admitted = defaultdict(list)
    for target in [target for test in tests for target in test.targets]:
        for query, numbers in target.numbers.items():
            admitted[target.name, query].append((numbers, target))
    for place, targets in admitted.items():
        limits = refusals[place] - {numbers for numbers, _ in targets}
        if not limits:
            continue
        distances = [min(_distance(numbers, limit) for limit in limits) for numbers, _ in targets]
        nearest = min(distances)
        if nearest == max(distances):
            continue
        for distance, (_, target) in zip(distances, targets, strict=True):
            if distance == nearest:
                target.candidates.add(candidate_of("limit", place))


def _distance(numbers: tuple[int, ...], others: tuple[int, ...]) -> int:
    return sum(abs(number - other) for number, other in zip(numbers, others, strict=False))


def surplus_witnesses(targets: Sequence[Target], count_max: int) -> set[str]:
    """Return the witnesses that get no search, because the same candidates have `count_max` others.

    A limit is broken at the ends of a range. So those with the least or the greatest value of a number are chosen
    first, and then those with a state that the others lack.
    """
    groups: defaultdict[frozenset[str], dict[str, set[str]]] = defaultdict(dict)
    for target in [target for target in targets if target.witness]:
        groups[frozenset(target.candidates)][target.witness] = set(target.traits)
    surplus: set[str] = set()
    chosen: set[str] = set()
    for left in groups.values():
        unseen = set().union(*left.values())
        extremes = _extremes(unseen)
        for _ in range(min(count_max, len(left))):
            gains = {name: (len(own & unseen & extremes), len(own & unseen)) for name, own in left.items()}
            chosen.add(best := max(gains, key=gains.__getitem__))
            unseen -= left.pop(best)
        surplus.update(left)
    return surplus - chosen


def _extremes(traits: set[str]) -> set[str]:
    numbers = defaultdict(list)
    for trait in traits:
        place, _, value = trait.rpartition("=")
        with contextlib.suppress(ValueError):
            number = float(value)
            numbers[place].append((number, trait))
    return {end(found)[1] for found in numbers.values() for end in (min, max)}


class Agenda:
    """The targets that are left. The next one is that whose open candidates do most to cover requests.

    The targets that settle something `urgent` come before all others. In both parts, races come before crashes, and
    those with a borrowed or made rival come in between, because a double click finds most. Last come the further
    witnesses of settled candidates. So a new test never replaces the witness that has shown a race. Within each group,
    the tests after which Django empties the database come last, because a test that follows needs a new database.
    """

    def __init__(self, tests: Sequence[RecordedTest], targets: Sequence[Target], urgent: Collection[str] = ()) -> None:
        self._targets = targets
        self._urgent = frozenset(urgent)
        # Each request is worth one, and shares that among its candidates.
        self._weights: defaultdict[str, float] = defaultdict(float)
        for candidates in [own for test in tests for request in test.requests for own in request.candidates.values()]:
            for candidate in candidates:
                self._weights[candidate] += 1 / len(candidates)
        # Candidates and witnesses.
        self._open = {name for target in targets for name in target.settles}
        self._attempt_counts: Counter[str] = Counter()
        self._searched: set[int] = set()
        # For each search in progress: what it may settle. That is not open for the other processes meanwhile.
        self._claims: dict[int, set[str]] = {}
        self._heap = self._ranks()
        self.candidate_count = len(self._open)

    @property
    def open_count(self) -> int:
        """The number of candidates and witnesses that are neither settled nor given up."""
        return len(self._open)

    @property
    def only_waiting_are_left(self) -> bool:
        """Whether a target is left, and all of them could also wait for a later run."""
        pending = self.peek()
        return pending is not None and self._urgent.isdisjoint(pending[1].settles & self._open)

    def _ranks(self) -> list[_Rank]:
        return sorted(self._rank(index) for index in range(len(self._targets)) if index not in self._searched)

    def _rank(self, index: int) -> _Rank:
        target = self._targets[index]
        candidates = target.candidates & self._open
        gain = math.fsum(self._weights.get(candidate, 1) for candidate in candidates)
        group = KINDS.index(target.kind) if candidates else len(KINDS)
        can_wait = self._urgent.isdisjoint(target.settles & self._open)
        return (
            can_wait,
            group,
            bool(target.borrowed or target.made),
            target.is_flushed,
            -gain,
            target.position.number,
            index,
        )

    def peek(self) -> tuple[int, Target] | None:
        """Return the next target with its index. A rank only gets worse, so only the first must be up to date."""
        while self._heap:
            index = self._heap[0][-1]
            if index in self._searched or self._open.isdisjoint(self._targets[index].settles):
                heapq.heappop(self._heap)
            elif (rank := self._rank(index)) != self._heap[0]:
                heapq.heapreplace(self._heap, rank)
            else:
                return index, self._targets[index]
        return None

    def begin(self, index: int) -> None:
        """Handle the start of a search in one of several processes."""
        target = self._targets[index]
        self._searched.add(index)
        self._claims[index] = (target.settles | self._further_rivals(target)) & self._open
        self._open -= self._claims[index]

    def learn(self, index: int, *, has_verdict: bool, has_finding: bool = False) -> None:
        """Handle the end of a search."""
        target = self._targets[index]
        self._searched.add(index)
        claimed = self._claims.pop(index, set())
        self._open |= claimed
        for name in target.settles & self._open:
            self._attempt_counts[name] += 1
            if has_verdict or self._attempt_counts[name] == _ATTEMPT_COUNT_MAX:
                self._open.remove(name)
        if has_finding:
            self._open -= self._further_rivals(target)
        if not claimed.isdisjoint(self._open):  # `peek` may have dropped targets for them
            self._heap = self._ranks()

    def _further_rivals(self, target: Target) -> set[str]:
        return {other.witness for other in self._targets if other.repeats(target)} if target.borrowed else set()
