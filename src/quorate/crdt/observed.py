"""Observed-remove types: flags, multi-value register, add-wins and remove-wins sets, and the counter for maps.

Each write replaces exactly the dots that its writer had observed, so concurrent writes all survive the join, and the
type determines the winner. Enable and add win because any remaining dot counts. Disable and remove win by writing their
own dot, which only a later opposite write replaces.

Source: Almeida, Shoker, Baquero 2018; Bieniusa et al. 2012 (OR-Set without tombstones); Riak DT (contexts).
"""

from abc import abstractmethod
from typing import ClassVar, Self

from quorate.clocks import ACTOR_MAX, CausalContext, Dot, VersionVector
from quorate.crdt.base import BadAmount, Element, NotPresent, checked_amount, checked_element, ordered, pack, unpack
from quorate.crdt.causal import Branch, Causal, Key, Leaf, Tree
from quorate.kernel import BadContent

_ADDED, _REMOVED = b"", b"-"


class _Dots(Causal):
    """Base class of flags, registers and counters: dots without names."""

    @classmethod
    def _check_tree(cls, tree: Tree | None) -> None:
        if isinstance(tree, Branch):
            raise BadContent("a flag or register must contain plain dots")
        for payload in tree.values() if tree else ():
            cls._check_payload(payload)

    @classmethod
    def _check_payload(cls, payload: bytes) -> None:
        if payload:
            raise BadContent("a flag or register must contain plain dots")


class EnableWinsFlag(_Dots):
    """A flag, initially off; enable wins over a concurrent disable.

    Example:
        >>> here, there = EnableWinsFlag(actor=1), EnableWinsFlag(actor=2)
        >>> there.apply(here.enable())
        >>> off, on = there.disable(), here.enable()
        >>> here.apply(off)
        >>> here.value
        True
    """

    kind = "enable-wins-flag"

    @property
    def value(self) -> bool:
        """Whether the flag is on."""
        return self._tree is not None

    def enable(self) -> Self:
        """Turn the flag on; return the delta."""
        return self._write((), b"", replaced=self._leaf())

    def disable(self) -> Self:
        """Turn the flag off, except for concurrent calls of `enable`; return the delta."""
        return self._drop(())


class DisableWinsFlag(_Dots):
    """A flag, initially on; disable wins over a concurrent enable."""

    kind = "disable-wins-flag"

    @property
    def value(self) -> bool:
        """Whether the flag is on."""
        return self._tree is None

    def disable(self) -> Self:
        """Turn the flag off; return the delta."""
        return self._write((), b"", replaced=self._leaf())

    def enable(self) -> Self:
        """Turn the flag on, except for concurrent calls of `disable`; return the delta."""
        return self._drop(())


class MultiValueRegister(_Dots):
    """A register that keeps all concurrent writes and lets the reader decide.

    Example:
        >>> here, there = MultiValueRegister(actor=1), MultiValueRegister(actor=2)
        >>> _ = here.set("tea"), there.set("coffee")
        >>> here.merge(there)
        >>> here.values
        ['tea', 'coffee']
        >>> _ = here.set("both")
        >>> here.values
        ['both']
    """

    kind = "mv-register"

    @property
    def values(self) -> list[object]:
        """All values that have not been observed and replaced, sorted by dot; usually one, initially none."""
        leaf = self._leaf()
        return [unpack(leaf[dot]) for dot in sorted(leaf)]

    @property
    def value(self) -> object:
        """The value (if there are several, all replicas return the same one), or None."""
        payload = self._leaf().values()
        return unpack(max(payload)) if payload else None

    def set(self, value: object) -> Self:
        """Replace all observed values; return the delta. Raise `BadValue` unless the value is plain data."""
        return self._write((), pack(value), replaced=self._leaf())

    def clear(self) -> Self:
        """Remove all observed values; return the delta."""
        return self._drop(())

    @classmethod
    def _check_payload(cls, payload: bytes) -> None:
        if pack(unpack(payload)) != payload:
            raise BadContent("a value is not in normal form")


class EmbeddedCounter(_Dots):
    """A counter for map fields, with one cell per actor. Removing the field resets observed counts, with one anomaly.

    The anomaly (which Riak has, too): each actor has a single dot, which every further increment replaces. If a field
    is removed while an actor that has already counted increments concurrently, this actor's earlier counts survive as
    well. For example, a counter removed at 5 and concurrently incremented by 1 becomes 6, not 1. If this matters, use a
    new key instead of removing the field.

    Example:
        >>> visits = EmbeddedCounter(actor=1)
        >>> _ = visits.increment(3), visits.decrement()
        >>> visits.value
        2
    """

    kind = "embedded-counter"

    @property
    def value(self) -> int:
        """The total."""
        return sum(_signed(payload) for payload in self._leaf().values())

    def increment(self, amount: int = 1) -> Self:
        """Add 1 or more; return the delta."""
        return self._count(checked_amount(amount))

    def decrement(self, amount: int = 1) -> Self:
        """Subtract 1 or more; return the delta."""
        return self._count(-checked_amount(amount))

    def reset(self) -> Self:
        """Remove all observed counts; return the delta."""
        return self._drop(())

    def _count(self, amount: int) -> Self:
        actor, leaf = self._actor(), self._leaf()
        own = [dot for dot in leaf if dot.actor == actor]
        total = sum(_signed(leaf[dot]) for dot in own) + amount
        if not -ACTOR_MAX <= total <= ACTOR_MAX:
            raise BadAmount(f"a counter cell would exceed 2**63-1: {total}")
        return self._write((), pack(total), replaced=own)

    @classmethod
    def _check_payload(cls, payload: bytes) -> None:
        if pack(_signed(payload)) != payload:
            raise BadContent("a count is not in normal form")


def _signed(payload: bytes) -> int:
    count = unpack(payload)
    if not isinstance(count, int) or isinstance(count, bool):
        raise BadContent("a count must be an integer")
    return count


class _ElementSet(Causal):
    """Base class of both observed-remove sets: an element's dots say whether it was added or removed."""

    _payloads: ClassVar[tuple[bytes, ...]]

    @property
    def value(self) -> list[Element]:
        """The elements: integers, strings, bytes, each ascending."""
        return sorted((key for key in self._keys() if key in self), key=ordered)

    def _keys(self) -> list[Element]:
        return [key for key in (self._tree or {}) if isinstance(key, int | str | bytes)]

    def _at(self, element: object) -> Leaf | None:
        if (
            not isinstance(element, int | str | bytes)
            or isinstance(element, bool)
            or not isinstance(self._tree, Branch)
        ):
            return None
        leaf = self._tree.get(element)
        return leaf if isinstance(leaf, Leaf) else None

    @abstractmethod
    def __contains__(self, element: object) -> bool:
        """Return whether an element is present. Complexity: O(1)."""

    def __len__(self) -> int:
        """Return the number of elements. Complexity: O(elements)."""
        return sum(key in self for key in self._keys())

    def add(self, element: Element) -> Self:
        """Add an element, replacing observed additions and removals; return the delta."""
        return self._mark(element, _ADDED)

    def _mark(self, element: Element, payload: bytes) -> Self:
        return self._write((checked_element(element),), payload, replaced=list(self._at(element) or ()))

    @classmethod
    def _check_tree(cls, tree: Tree | None) -> None:
        for key, leaf in (tree or {}).items():
            is_leaf = isinstance(leaf, Leaf) and all(payload in cls._payloads for payload in leaf.values())
            if not is_leaf or isinstance(key, tuple):
                raise BadContent("a set must map elements to dots")


class ORSet(_ElementSet):
    """A set in which a removal affects only observed additions: add wins over a concurrent remove.

    There are no tombstones: the size depends on the present elements, plus one count per actor.

    Example:
        >>> here, there = ORSet(actor=1), ORSet(actor=2)
        >>> there.apply(here.add("milk"))
        >>> gone, again = there.remove("milk"), here.add("milk")
        >>> here.apply(gone)
        >>> "milk" in here
        True
    """

    kind = "or-set"
    _payloads = (_ADDED,)
    _defers = True

    def __contains__(self, element: object) -> bool:
        return self._at(element) is not None

    def remove(self, element: Element, *, context: CausalContext | None = None) -> Self:
        """Remove an element; return the delta.

        Args:
            element: the element to remove.
            context: if a client of this replica decided on the removal, the `context` that it read. Exactly these
                additions are removed, even if some have not arrived here yet (the removal is then deferred). Without
                it, all additions at this replica are removed, possibly including some that the client had not seen.

        Raises:
            NotPresent: the element is absent and no context was given.
        """
        checked_element(element)
        if context is not None:
            return self._drop_seen(element, context)
        if element not in self:
            raise NotPresent(f"{element!r} is not in the set")
        return self._drop((element,))

    def clear(self) -> Self:
        """Remove all present elements; return the delta."""
        return self._drop(())

    @classmethod
    def _check_key(cls, key: Key) -> None:
        if isinstance(key, tuple):
            raise BadContent("an element must be a string, bytes or an integer")


class RWSet(_ElementSet):
    """A set in which remove wins over a concurrent add: for access lists and block lists.

    Example:
        >>> here, there = RWSet(actor=1), RWSet(actor=2)
        >>> there.apply(here.add("eve"))
        >>> gone, again = there.remove("eve"), here.add("eve")
        >>> here.apply(gone)
        >>> "eve" in here
        False
    """

    kind = "rw-set"
    _payloads = (_ADDED, _REMOVED)

    def __contains__(self, element: object) -> bool:
        leaf = self._at(element)
        return leaf is not None and _REMOVED not in leaf.values()

    @property
    def mark_count(self) -> int:
        """Number of removed elements for which a mark is stored."""
        return len(self._keys()) - len(self)

    def remove(self, element: Element) -> Self:
        """Remove an element, even if it is absent here, so that concurrent additions lose; return the delta."""
        return self._mark(element, _REMOVED)

    def collect(self, stable: VersionVector) -> Self:
        """Drop the marks of causally stable removals (see `CausalBroadcast.stable`); return the delta.

        A removal is stable once every replica has it and every concurrent addition has arrived here. All additions next
        to a stable mark were concurrent with it, so they are dropped as well; a later addition would have replaced the
        mark.
        """
        gone: list[Dot] = []
        branch = self._tree if isinstance(self._tree, Branch) else Branch()
        for key in self._keys():
            leaf = self._at(key) or Leaf()
            if any(payload == _REMOVED and dot in stable for dot, payload in leaf.items()):
                lost = [dot for dot, payload in leaf.items() if payload == _ADDED or dot in stable]
                gone += lost
                for dot in lost:
                    del leaf[dot]
                if not leaf:
                    del branch[key]
        self._tree = branch or None
        return self._made((), None, gone)
