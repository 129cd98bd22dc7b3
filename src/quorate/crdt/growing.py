"""Grow-only sets, and two-phase sets, in which removals are final.

Source: Shapiro et al. 2011 (G-Set, 2P-Set).
"""

from collections.abc import Iterable
from typing import Any, Self

from quorate.crdt.base import Element, NotPresent, checked_element, element_from, ordered
from quorate.crdt.tables import Tables
from quorate.kernel import BadContent, Envelope


class GSet(Tables):
    """A grow-only set.

    Example:
        >>> seen = GSet()
        >>> _ = seen.add("a"), seen.add(7)
        >>> seen.value
        [7, 'a']
    """

    kind = "g-set"
    _tables = ("_is_removed",)
    # Every element ever added → whether it was removed since, which only a two-phase set can do.
    _is_removed: dict[Element, bool]

    @property
    def value(self) -> list[Element]:
        """The elements: integers, strings, bytes, each ascending."""
        return sorted((element for element, is_removed in self._is_removed.items() if not is_removed), key=ordered)

    def __contains__(self, element: object) -> bool:
        return self._is_removed.get(element) is False and not isinstance(element, bool | float)  # type: ignore[call-overload]  # other types are absent

    def __len__(self) -> int:
        return len(self._is_removed) - sum(self._is_removed.values())

    def add(self, element: Element) -> Self:
        """Add an element, without effect if it was ever removed; return the delta."""
        return self._put("_is_removed", checked_element(element), value=False)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array of elements, ascending."""
        return _G.encode(self.value)

    @classmethod
    def from_bytes(cls, data: bytes, *, actor: int | None = None) -> Self:
        """Return the set in an envelope; raise `Undecodable` for other bytes."""
        found = cls(actor=actor)
        found._is_removed = dict.fromkeys(_checked(_G.decode(data)), False)
        return found


class TwoPhaseSet(GSet):
    """A set from which each element can be removed once and permanently: for revoked keys, closed tickets.

    Example:
        >>> keys = TwoPhaseSet()
        >>> _ = keys.add("k1"), keys.remove("k1"), keys.add("k1")
        >>> "k1" in keys
        False
    """

    kind = "2p-set"

    def remove(self, element: Element) -> Self:
        """Remove an element permanently; return the delta. Raise `NotPresent` if it is absent."""
        if element not in self:
            raise NotPresent(f"{element!r} is not in the set")
        return self._put("_is_removed", element, value=True)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: [live elements, removed elements], ascending."""
        removed = [element for element, is_removed in self._is_removed.items() if is_removed]
        return _TWO.encode((self.value, sorted(removed, key=ordered)))

    @classmethod
    def from_bytes(cls, data: bytes, *, actor: int | None = None) -> Self:
        """Return the set in an envelope; raise `Undecodable` for other bytes."""
        live, removed = map(_checked, _TWO.decode(data))
        found = cls(actor=actor)
        found._is_removed = dict.fromkeys(live, False) | dict.fromkeys(removed, True)
        if len(found._is_removed) < len(live) + len(removed):
            raise BadContent("an element cannot be both live and removed")
        return found


def _checked(items: Iterable[object]) -> list[Element]:
    elements = [element_from(item) for item in items]
    if sorted(dict.fromkeys(elements), key=ordered) != elements:
        raise BadContent("the elements of a set must be ascending and unique")
    return elements


_G: Envelope[list[Element]] = Envelope(GSet.kind, 1, list[Any])
_TWO: Envelope[tuple[list[Element], list[Element]]] = Envelope(TwoPhaseSet.kind, 1, tuple[list[Any], list[Any]])
