"""Chooses the orders in which actors take their steps: one of each class of orders that have the same outcome.

Two steps conflict if one writes what the other reads or writes. Orders that differ only in steps without a conflict
are equivalent. After each run, the search looks for conflicting steps that could have come the other way round, and
plans a run in which they do. An actor *sleeps* while its next step would only repeat an earlier run.

A statement that waits for a lock has taken its step; the step that frees the lock also has its accesses. So no step
ever keeps another actor from its next one, which the method requires.

Source: Abdulla, Aronis, Jonsson and Sagonas, "Optimal Dynamic Partial Order Reduction", 2014 (source sets).
"""

import heapq
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple, TypeAlias

from quorate.races.row_sets import RowFilter, RowImage

Order: TypeAlias = tuple[str, ...]


@dataclass
class Access:
    """The names of what some code reads and writes."""

    reads: set[str] = field(default_factory=set)
    writes: set[str] = field(default_factory=set)
    # The sequences from which it takes ids. It also reads them; `RaceSearch` decides whether it writes them.
    draws: set[str] = field(default_factory=set)
    # For names that stand for many rows: the rows that it reads, and those that it writes. Two writes of a row
    # conflict because each also looks for the lock of that row.
    filters: defaultdict[str, set[RowFilter]] = field(default_factory=lambda: defaultdict(set))
    images: defaultdict[str, set[RowImage]] = field(default_factory=lambda: defaultdict(set))

    def add(self, other: "Access") -> None:
        """Include another one."""
        self.reads |= other.reads
        self.writes |= other.writes
        self.draws |= other.draws
        for name, filters in other.filters.items():
            self.filters[name] |= filters
        for name, images in other.images.items():
            self.images[name] |= images

    def sees(self, earlier: "Access") -> bool:
        """Return whether it may depend on what an earlier one has written."""
        if not (earlier.writes.isdisjoint(self.reads) and earlier.writes.isdisjoint(self.writes)):
            return True
        return any(
            wanted.matches(row)
            for name, rows in earlier.images.items()
            for wanted in self.filters.get(name, ())
            for row in rows
        )

    def conflicts_with(self, other: "Access") -> bool:
        """Return whether the order of the two may matter."""
        return self.sees(other) or other.sees(self)


class Move(NamedTuple):
    """One step of a run."""

    actor: str
    # All actors that could have taken it.
    ready: Order
    access: Access


Sleepers: TypeAlias = Mapping[str, Access]


def still_asleep(sleepers: Sleepers, move: Move) -> Sleepers:
    """Return the actors that sleep after a step."""
    return {name: one for name, one in sleepers.items() if name != move.actor and not one.conflicts_with(move.access)}


class Orders:
    """Yields the beginning of the next run, and who sleeps before its last step. Call `learn` after each run."""

    def __init__(self) -> None:
        # For each beginning: who sleeps there or has already continued it.
        self._tried: dict[Order, dict[str, Access]] = {}
        self._planned: set[Order] = set()
        # Orders with few switches come first, because they are the easiest to read.
        self._heap: list[tuple[int, Order]] = [(0, ())]

    def __iter__(self) -> Iterator[tuple[Order, Sleepers]]:
        while self._heap:
            order = heapq.heappop(self._heap)[1]
            yield order, dict(self._tried.get(order[:-1], {}))

    def learn(self, beginning: Order, moves: Sequence[Move]) -> None:
        """Plan the runs that reverse a race of this one. Complexity: O(steps³) at worst."""
        order, first = tuple(move.actor for move in moves), max(0, len(beginning) - 1)
        sleepers: Sleepers = dict(self._tried.get(order[:first], {}))
        # For each step, the steps that must precede it.
        past: list[set[int]] = []
        for index, move in enumerate(moves):
            if index >= first:
                if move.actor in sleepers:
                    return
                self._tried[order[:index]] = {**sleepers, move.actor: move.access}
                sleepers = still_asleep(sleepers, move)
            # Its own last step, or the one that has started or woken it.
            cause = max(
                (n for n in range(index) if order[n] == move.actor or move.actor not in moves[n].ready), default=-1
            )
            past.append(set())
            rivals = []
            for n in reversed(range(index)):
                is_cause = n == cause or order[n] == move.actor
                if n not in past[index] and (is_cause or moves[n].access.conflicts_with(move.access)):
                    past[index] |= past[n] | {n}
                    rivals += [] if is_cause else [n]
            for rival in rivals if index >= first else ():
                between = {n for n in range(rival + 1, index) if rival not in past[n]} | {index}
                self._plan(order[:rival], [order[n] for n in sorted(between) if past[n].isdisjoint(between)])

    def _plan(self, beginning: Order, actors: list[str]) -> None:
        """Continue a beginning with any one of some actors."""
        if not any(one in self._tried[beginning] or (*beginning, one) in self._planned for one in actors):
            self._planned.add(order := (*beginning, actors[0]))
            heapq.heappush(self._heap, (sum(one != other for one, other in pairwise(order)), order))
