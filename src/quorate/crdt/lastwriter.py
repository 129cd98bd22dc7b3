"""Last writer wins: a register and a map whose entries have hybrid stamps.

The stamps of a hybrid clock are unique and respect causality, so a write never loses to one that its writer had seen.
Of concurrent writes only one is kept, and the clocks determine which. If this is a problem, use the multi-value
register. If two writes ever have the same stamp, the one with the larger encoded value wins, so replicas stay equal.

Source: Shapiro et al. 2011 (LWW-Register); Kulkarni et al. 2014 (stamps).
"""

from typing import Any, Self

from quorate.clocks import HybridStamp
from quorate.crdt.base import Actor, Element, checked_element, element_from, ordered, pack, unpack
from quorate.crdt.tables import Tables
from quorate.kernel import BadContent, Envelope

# (stamp, is removed, encoded value), compared as a tuple; the larger one wins, so a removal wins over a value.
_Cell = tuple[HybridStamp, bool, bytes]


class LWWRegister(Tables):
    """One value; the write with the latest stamp wins.

    Example:
        >>> title = LWWRegister()
        >>> _ = title.set("draft", HybridStamp(10, 0, 1)), title.set("older", HybridStamp(9, 0, 2))
        >>> title.value
        'draft'
    """

    kind = "lww-register"

    _tables = ("_cells",)
    # The value is at the key "".
    _cells: dict[Element, _Cell]

    @property
    def value(self) -> object:
        """The value; None before the first write."""
        return unpack(self._cells[""][2]) if self._cells else None

    @property
    def stamp(self) -> HybridStamp | None:
        """The stamp of the value; None before the first write."""
        return self._cells[""][0] if self._cells else None

    def set(self, value: object, stamp: HybridStamp) -> Self:
        """Write a value with a stamp of a `HybridClock`; return the delta. Raise `BadValue` unless it is plain data."""
        return self._put("_cells", "", (stamp, False, pack(value)))

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: [] or [[[wall, logical, actor], encoded value]]."""
        return _REGISTER.encode([(stamp, value) for stamp, _, value in self._cells.values()])

    @classmethod
    def from_bytes(cls, data: bytes, *, actor: int | None = None) -> Self:
        """Return the register in an envelope; raise `Undecodable` for other bytes."""
        items = _REGISTER.decode(data)
        if len(items) > 1:
            raise BadContent("a register can have at most one value")
        register = cls(actor=actor)
        for stamp, value in items:
            register._cells[""] = (HybridStamp(*stamp), False, _value(value))
        return register


class LWWMap(Tables):
    """A map in which, for each key, the write or removal with the latest stamp wins.

    Example:
        >>> settings = LWWMap()
        >>> _ = settings.set("theme", "dark", HybridStamp(1, 0, 1)), settings.remove("theme", HybridStamp(2, 0, 1))
        >>> settings.value
        {}
    """

    kind = "lww-map"

    _tables = ("_cells",)
    _cells: dict[Element, _Cell]

    @property
    def value(self) -> dict[Element, object]:
        """The present keys with their values, keys ascending."""
        return {k: unpack(self._cells[k][2]) for k in sorted(self._cells, key=ordered) if not self._cells[k][1]}

    def __contains__(self, key: object) -> bool:
        return key in self._cells and not self._cells[key][1]

    def __getitem__(self, key: Element) -> object:
        """Return a key's value; raise KeyError if it is absent."""
        if key not in self:
            raise KeyError(key)
        return unpack(self._cells[key][2])

    def __len__(self) -> int:
        """Return the number of keys that are present."""
        return sum(not removed for _, removed, _ in self._cells.values())

    def set(self, key: Element, value: object, stamp: HybridStamp) -> Self:
        """Write a key; return the delta."""
        return self._put("_cells", checked_element(key), (stamp, False, pack(value)))

    def remove(self, key: Element, stamp: HybridStamp) -> Self:
        """Remove a key, even if it is absent here; return the delta. The stamp is stored until `collect`."""
        return self._put("_cells", checked_element(key), (stamp, True, b""))

    def collect(self, stable: HybridStamp) -> int:
        """Drop removals up to a stamp that all replicas have passed and no new write can precede; return the number."""
        gone = [key for key, (stamp, removed, _) in self._cells.items() if removed and stamp <= stable]
        for key in gone:
            del self._cells[key]
        return len(gone)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array of [key, [wall, logical, actor], removed, value], ascending."""
        return _MAP.encode([(key, *self._cells[key]) for key in sorted(self._cells, key=ordered)])

    @classmethod
    def from_bytes(cls, data: bytes, *, actor: int | None = None) -> Self:
        """Return the map in an envelope; raise `Undecodable` for other bytes."""
        items = _MAP.decode(data)
        found = cls(actor=actor)
        for key, stamp, removed, value in items:
            if removed and value:
                raise BadContent("a removed key cannot have a value")
            found._cells[element_from(key)] = (HybridStamp(*stamp), removed, b"" if removed else _value(value))
        if list(found._cells) != [item[0] for item in items] or sorted(found._cells, key=ordered) != list(found._cells):
            raise BadContent("the keys of a map must be ascending and unique")
        return found


def _value(data: bytes) -> bytes:
    # Encode again, so that equal values have equal bytes.
    return pack(unpack(data))


_Stamp = tuple[Actor, Actor, Actor]
_REGISTER: Envelope[list[tuple[tuple[int, int, int], bytes]]] = Envelope(
    LWWRegister.kind, 1, list[tuple[_Stamp, bytes]]
)
_MAP: Envelope[list[tuple[Element, tuple[int, int, int], bool, bytes]]] = Envelope(
    LWWMap.kind, 1, list[tuple[Any, _Stamp, bool, bytes]]
)
