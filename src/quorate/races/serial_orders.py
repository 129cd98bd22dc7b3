"""Chooses the serial orders with which a race is compared: one of each class of orders that have the same outcome.

Two requests with three tasks each have 2,520 serial orders, but most of them only swap tasks without a conflict. Here a
whole request or task is one step. `Orders` would miss outcomes, because such a step accesses other things when it has
read other values. So this search tries each actor at each place, with two exceptions:

- An actor *sleeps* if it was tried at an earlier place, and no step since then conflicts with it.
- No other actor is tried in place of a step with which no later one conflicts, in any run. That is known only where
  none sleeps, because only there the runs cover all that can follow.

These are known as sleep sets and persistent sets.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Final, TypeAlias

from quorate.races.orders import Access, Move, Order, Sleepers, still_asleep
from quorate.races.points import Point

SerialRun: TypeAlias = Callable[[Order, Sleepers], Sequence[Move]]

# Marks a step after which any task may run, also if this order has none that is ready.
_POLLS: Final = "polls"


def kept_orders(actor: str, point: Point, *, is_polling: bool) -> set[str]:
    """Return the further names that a step of a serial run writes.

    A missing serial order would refute correct code. So requests are tried in all orders, and so are the writers of one
    table, because a later query may sort their rows by id or time. No query of the application reads receipts.
    """
    tables = [one[1] for one in point.committed if isinstance(one, tuple)]
    names = {f"order of {table}" for table in tables if table != "quorate_receipts"} | point.access.draws
    if actor.isdecimal():
        names.add("requests")
    if is_polling:
        names.add(_POLLS)
    return names


def serial_orders(run: SerialRun) -> Iterator[Order]:
    """Make one serial run after the other, and yield the beginning of each."""
    beginnings: deque[Order] = deque([()])
    # For each place: who sleeps there or has already continued it.
    tried: dict[Order, Sleepers] = {}
    branched: set[Order] = set()
    while beginnings:
        beginning = beginnings.popleft()
        sleepers = tried.get(beginning[:-1], {})
        moves = run(beginning, sleepers)
        yield beginning
        parts = [list(own) for _, own in groupby(moves, key=lambda move: move.actor.partition(".")[0])]
        if not _are_whole(parts):
            yield from _all_orders(run)
            return
        steps = [_as_one(part) for part in parts]
        place: Order = ()
        for index, step in enumerate(steps):
            if len(place) >= len(beginning) - 1:
                if step.actor in sleepers:
                    break
                tried[place] = {**sleepers, step.actor: step.access}
                sleepers = still_asleep(sleepers, step)
            is_contested = any(step.access.conflicts_with(later.access) for later in steps[index + 1 :])
            if place not in branched and (is_contested or len(tried[place]) > 1):
                branched.add(place)
                beginnings += [(*place, other) for other in step.ready if other not in tried[place]]
            place += tuple(move.actor for move in parts[index])


def _are_whole(parts: list[list[Move]]) -> bool:
    """Return False if a request or task has waited for another one, or has left a thread behind."""
    actors = [part[0].actor for part in parts]
    if len(set(actors)) < len(actors) or any("." in actor for actor in actors):
        return False
    if any(_POLLS in move.access.writes for part in parts for move in part):
        return False
    return all(len(move.ready) == 1 for part in parts for move in part[1:])


def _as_one(moves: list[Move]) -> Move:
    access = Access()
    for move in moves:
        access.add(move.access)
    return moves[0]._replace(access=access)


def _all_orders(run: SerialRun) -> Iterator[Order]:
    beginnings: deque[Order] = deque([()])
    while beginnings:
        beginning = beginnings.popleft()
        moves = run(beginning, {})
        order = tuple(move.actor for move in moves)
        for index in range(len(beginning), len(moves)):
            beginnings += [(*order[:index], other) for other in moves[index].ready if other != order[index]]
        yield beginning
