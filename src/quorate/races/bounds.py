"""Chooses the orders of a race: all that can differ, or those with a limited number of switches.

A *switch* stops an actor that could go on. To change to another actor because one has ended or waits is free.

Source: Musuvathi and Qadeer, "Iterative Context Bounding for Systematic Testing of Multithreaded Programs", 2007.
"""

import heapq
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import pairwise

from quorate.races.orders import Move, Order, Orders, Sleepers


class _Run:
    """The steps of a run, and how they depend on each other."""

    def __init__(self, moves: Sequence[Move]) -> None:
        self._moves = moves
        self._steps: dict[str, list[int]] = {}
        # For each step: the earlier steps of other actors that conflict with it, and the one that has started or
        # woken its actor, or -1.
        self._rivals: list[set[int]] = []
        self._wakers: list[int] = []
        self._can_be_reordered = True
        for index, move in enumerate(moves):
            others = [n for n in range(index) if moves[n].actor != move.actor]
            self._rivals.append({n for n in others if moves[n].access.conflicts_with(move.access)})
            own = self._steps.setdefault(move.actor, [])
            previous = own[-1] if own else -1
            waker = max((n for n in others if n > previous and move.actor not in moves[n].ready), default=-1)
            if own and waker >= 0 and previous not in self._rivals[waker]:  # it has waited, but not for a lock
                self._can_be_reordered = False
            self._wakers.append(waker)
            own.append(index)
        # The steps that conflict with a later one.
        self.contested: set[int] = set().union(*self._rivals)
        # Tasks are numbered as they start, so the steps that start them must keep their order.
        for earlier, later in pairwise(sorted({self._wakers[steps[0]] for steps in self._steps.values()})):
            self._rivals[later].add(earlier)

    def reordered(self, beginning: Order) -> tuple[list[Move], set[int]] | None:
        """Return an equivalent run with this beginning and no switch after it, with its contested steps; or None."""
        if not self._can_be_reordered:
            return None
        left = {actor: deque(steps) for actor, steps in self._steps.items()}
        done = {-1}
        moves: list[Move] = []
        contested = set()
        actor = ""
        while ready := tuple(one for one, steps in left.items() if steps and self._wakers[steps[0]] in done):
            if len(moves) < len(beginning):
                actor = beginning[len(moves)]
            elif actor not in ready:
                actor = min(ready, key=lambda one: left[one][0])
            if actor not in ready or not self._rivals[left[actor][0]] <= done:
                return None
            done.add(index := left[actor].popleft())
            if index in self.contested:
                contested.add(len(moves))
            moves.append(Move(actor, ready, self._moves[index].access))
        return moves, contested


class BoundedOrders:
    """Like `Orders`, but yields an equivalent of each order with at most some switches.

    `Orders` cannot just stop at the limit: it may skip an order within the limit for an equivalent one beyond it.
    This search skips a switch before a step only if no run has a later step of another actor that conflicts with it.
    Then the same switch after that step gives the same outcome, and needs no further switch.

    Many of the remaining orders only rearrange a run that was made. They need no run, but others branch off them.
    """

    def __init__(self, switch_count_max: int) -> None:
        self._switch_count_max = switch_count_max
        self._known: set[Order] = set()
        self._heap: list[tuple[int, Order]] = [(0, ())]
        self._runs: list[_Run] = []
        self.is_cut = False

    def __iter__(self) -> Iterator[tuple[Order, Sleepers]]:
        while self._heap:
            beginning = heapq.heappop(self._heap)[1]
            if known := next(filter(None, (run.reordered(beginning) for run in reversed(self._runs))), None):
                self._branch(*known)
            else:
                yield beginning, {}

    def learn(self, _beginning: Order, moves: Sequence[Move]) -> None:
        """Plan the runs that branch off this one."""
        run = _Run(moves)
        self._runs.append(run)
        self._branch(moves, run.contested)

    def _branch(self, moves: Sequence[Move], contested: set[int]) -> None:
        order = tuple(move.actor for move in moves)
        switch_count = 0
        # After the last conflict, all orders are equivalent.
        for index, move in enumerate(moves[: max(contested, default=-1) + 1]):
            self._known.add(order[: index + 1])
            if index == 0 or order[index - 1] not in move.ready:
                self._plan(order[:index], move.ready, switch_count)
            elif order[index - 1] != move.actor:
                switch_count += 1
            elif index in contested:
                self._plan(order[:index], move.ready, switch_count + 1)

    def _plan(self, beginning: Order, actors: Order, switch_count: int) -> None:
        for order in {(*beginning, actor) for actor in actors} - self._known:
            if switch_count > self._switch_count_max:
                self.is_cut = True
            else:
                self._known.add(order)
                heapq.heappush(self._heap, (switch_count, order))


class RaceSearch:
    """Yields the beginning of each run, and its sleepers. Call `learn` after each run.

    Inserts do not conflict until a run may have compared their ids; see `IdFlow`. Then the search begins again.
    """

    def __init__(self, switch_count_max: int | None) -> None:
        self._switch_count_max = switch_count_max
        self._ordered: set[str] = set()
        self._begin()

    def _begin(self) -> None:
        self._orders = Orders() if self._switch_count_max is None else BoundedOrders(self._switch_count_max)
        self._planned = iter(self._orders)

    @property
    def is_cut(self) -> bool:
        """Whether the limit on switches has excluded an order."""
        return isinstance(self._orders, BoundedOrders) and self._orders.is_cut

    def __iter__(self) -> Iterator[tuple[Order, Sleepers]]:
        while planned := next(self._planned, None):
            yield planned

    def learn(self, beginning: Order, moves: Sequence[Move], compared: set[str]) -> None:
        """Plan the runs that follow from this one, in which the ids of some sequences may have been compared."""
        if not compared <= self._ordered:
            self._ordered |= compared
            if beginning:
                self._begin()
                return
        for move in moves:
            move.access.writes |= move.access.draws & self._ordered
        self._orders.learn(beginning, moves)
