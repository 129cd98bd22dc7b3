"""Counters: grow-only, positive-negative, and bounded without coordination.

Each actor changes only its own cell, which only grows. A bounded counter divides the distance to its bound into
*rights*. An actor can spend its own rights without coordination, and only the owner can transfer them.

Source: Shapiro et al. 2011 (G-Counter, PN-Counter); Balegas et al. 2015, "Extending eventually consistent cloud
databases for enforcing numeric invariants" (bounded counter).
"""

from typing import Any, ClassVar, Self

from quorate.clocks import ACTOR_MAX, BadActor, checked_actor
from quorate.crdt.base import Actor, BadAmount, Count, checked_amount
from quorate.crdt.tables import Tables
from quorate.kernel import BadContent, Envelope, errors

_Items = list[tuple[Actor, Count]]


class NotEnoughRights(errors.UsageError):
    """This actor has too few rights; another actor can transfer some."""

    code = "NORIGHTS"


class _Counter(Tables):
    """Base of all counters: cells of 1 to 2⁶³-1. One that is absent is 0."""

    # The cells of each table, ascending.
    _envelope: ClassVar[Envelope[Any]]

    def _grow(self, table: str, cell: Any, amount: int) -> Self:
        """Add to a cell; return the changed cell as the delta."""
        total = getattr(self, table).get(cell, 0) + checked_amount(amount)
        if total > ACTOR_MAX:
            raise BadAmount(f"a counter cell would exceed 2**63-1: {total}")
        return self._put(table, cell, total)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array of the cells of each table, or of the only one, ascending."""
        tables = tuple(sorted(getattr(self, name).items()) for name in self._tables)
        return self._envelope.encode(tables if len(tables) > 1 else tables[0])

    @classmethod
    def from_bytes(cls, data: bytes, *, actor: int | None = None) -> Self:
        """Return the counter in an envelope; raise `Undecodable` for other bytes."""
        decoded = cls._envelope.decode(data)
        counter = cls(actor=actor)
        for name, items in zip(cls._tables, decoded if len(cls._tables) > 1 else [decoded], strict=True):
            keys = [cell for cell, _ in items]
            if keys != sorted(dict.fromkeys(keys)):
                raise BadContent("the cells of a counter must be ascending and unique")
            getattr(counter, name).update(items)
        return counter


class GCounter(_Counter):
    """A grow-only counter.

    Example:
        >>> here, there = GCounter(actor=1), GCounter(actor=2)
        >>> _ = here.increment(2)
        >>> there.apply(here.increment())
        >>> there.value
        3
    """

    kind = "g-counter"
    _envelope = Envelope(kind, 1, _Items)
    _tables = ("_counts",)
    _counts: dict[int, int]

    @property
    def value(self) -> int:
        """The sum of all actors' counts."""
        return sum(self._counts.values())

    def increment(self, amount: int = 1) -> Self:
        """Add an amount of 1 or more; return the delta."""
        return self._grow("_counts", self._actor(), amount)


class PNCounter(_Counter):
    """A counter with increments and decrements: the difference of two grow-only counters.

    Example:
        >>> stock = PNCounter(actor=1)
        >>> _ = stock.increment(5), stock.decrement(7)
        >>> stock.value
        -2
    """

    kind = "pn-counter"
    _envelope = Envelope(kind, 1, tuple[_Items, _Items])
    _tables = ("_up", "_down")
    _up: dict[int, int]
    _down: dict[int, int]

    @property
    def value(self) -> int:
        """All increments minus all decrements."""
        return sum(self._up.values()) - sum(self._down.values())

    def increment(self, amount: int = 1) -> Self:
        """Add an amount of 1 or more; return the delta."""
        return self._grow("_up", self._actor(), amount)

    def decrement(self, amount: int = 1) -> Self:
        """Subtract an amount of 1 or more; return the delta."""
        return self._grow("_down", self._actor(), amount)


class BoundedCounter(_Counter):
    """A counter that never falls below 0 at any replica, without coordination: for tickets, stock, quotas.

    An increment creates rights of the same amount; a decrement spends own rights; `transfer` gives them to another
    actor.

    Example:
        >>> shop = BoundedCounter(actor=1)
        >>> _ = shop.increment(10), shop.transfer(4, to=2), shop.decrement(6)
        >>> shop.value, shop.rights(1), shop.rights(2)
        (4, 0, 4)
    """

    kind = "bounded-counter"
    _envelope = Envelope(kind, 1, tuple[list[tuple[tuple[Actor, Actor], Count]], _Items])
    _tables = ("_moved", "_spent")
    # (giver, taker) → transferred rights; (actor, actor) → rights created by increments.
    _moved: dict[tuple[int, int], int]
    _spent: dict[int, int]

    @property
    def value(self) -> int:
        """The count as known here; never below 0 if every replica respects its rights."""
        return sum(n for (giver, taker), n in self._moved.items() if giver == taker) - sum(self._spent.values())

    def rights(self, actor: int) -> int:
        """Return how much an actor may decrement, as known here; exact for the own actor. Complexity: O(cells)."""
        gained = sum(n for (_, taker), n in self._moved.items() if taker == actor)
        given = sum(n for (giver, taker), n in self._moved.items() if giver == actor != taker)
        return gained - given - self._spent.get(actor, 0)

    def increment(self, amount: int = 1) -> Self:
        """Add an amount of 1 or more, which creates rights of this amount; return the delta."""
        actor = self._actor()
        return self._grow("_moved", (actor, actor), amount)

    def decrement(self, amount: int = 1) -> Self:
        """Subtract an amount, spending rights; return the delta.

        Raises:
            NotEnoughRights: this actor has too few rights; nothing changed.
        """
        return self._spend("_spent", self._actor(), amount)

    def transfer(self, amount: int, *, to: int) -> Self:
        """Transfer rights to another actor; return the delta.

        Raises:
            NotEnoughRights: this actor has too few rights; nothing changed.
            BadActor: `to` is this actor or not a valid actor.
        """
        actor = self._actor()
        if checked_actor(to) == actor:
            raise BadActor("rights can only be transferred to another actor")
        return self._spend("_moved", (actor, to), amount)

    def _spend(self, table: str, cell: Any, amount: int) -> Self:
        actor = self._actor()
        if self.rights(actor) < checked_amount(amount):
            raise NotEnoughRights(f"actor {actor} has {self.rights(actor)} rights, but needs {amount}")
        delta = self._grow(table, cell, amount)
        # Include the rights of this actor, so that no replica sees the change without them.
        delta._moved.update({cell: n for cell, n in self._moved.items() if cell[1] == actor})
        return delta
