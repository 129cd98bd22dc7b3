"""Keeps data with objects of the application for as long as they live, without changing them."""

import sys
import weakref
from typing import Generic, TypeVar

T = TypeVar("T")


class Attachments(Generic[T]):
    """A mapping by identity that does not keep its keys alive for long.

    Dicts, Structs and classes with slots have no weak references. They are kept, so that no other object gets their id,
    until a sweep finds no other reference to them. Every change is one operation on a dict, so threads need no lock.
    """

    def __init__(self) -> None:
        # By id: the object or a weak reference to it, and its data.
        self._entries: dict[int, tuple[object, T]] = {}
        self._use_count_left = 0

    def __bool__(self) -> bool:
        if self._entries:
            self._maybe_sweep()
        return bool(self._entries)

    def get(self, value: object) -> T | None:
        """Return the data of an object."""
        entry = self._entries.get(id(value))
        return entry[1] if entry else None

    def set(self, value: object, data: T) -> None:
        """Attach data, which must not refer to the object."""
        self._maybe_sweep()
        key, entries = id(value), self._entries
        try:
            entries[key] = weakref.ref(value, lambda _: entries.pop(key, None)), data
        except TypeError:
            entries[key] = value, data

    def _maybe_sweep(self) -> None:
        """Sweep so rarely that each use costs O(1) on average."""
        self._use_count_left -= 1
        if self._use_count_left < 0:
            unused = (object(),)
            count_min = sys.getrefcount(unused[0])
            for key, entry in self._entries.copy().items():
                if not isinstance(entry[0], weakref.ref) and sys.getrefcount(entry[0]) <= count_min:
                    self._entries.pop(key, None)
            self._use_count_left = len(self._entries) // 8
