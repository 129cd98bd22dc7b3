"""Finds the stored object that a new object stands for, as `dataclasses.replace` makes it.

Outside lists, its place tells. In a list, an element is known by its name: its id, or else its first text or foreign
key that no other element has. A changed element without its name looks exactly like a new one that has replaced it.
That is a doubt, if the stored one has fields to pass on.

An object that changes its id, or all its texts and half of its values, is a doubt too.
"""

import itertools
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.base.payloads.marks import dump

Place: TypeAlias = tuple[str | int, ...]
"""The keys (text) and indexes (integers) that lead to an object."""
_Tree: TypeAlias = dict[str, Any]
_IDS: Final = ("id", "pk", "uuid")


class Owner(NamedTuple):
    """An object, and what it was stored with beyond what this version reads."""

    value: object
    known: _Tree
    unknown: _Tree
    # The names of its class and its bases, if this version does not have that class.
    names: list[str] | None
    # Finds the same object in another reading of the stored value.
    signature: int = 0

    def detached(self, known: _Tree) -> "Owner":
        """Return what an object with these known fields carries itself."""
        return Owner(None, {}, self.unknown, self.names, hash(dump([known, self.unknown])))


class Heirs:
    """Pairs the objects of a changed value, each given with its fields, with those of the stored value."""

    def __init__(
        self,
        owners: dict[Place, Owner],
        objects: dict[Place, tuple[object, _Tree]],
        carried_by: Callable[[object], Owner | None],
    ) -> None:
        self.doubt = ""
        self._owners, self._objects, self._carried_by = owners, objects, carried_by
        # The stored place of an object by its new place, and the owners that have no new place yet.
        self._formers: dict[Place, Place] = {}
        self._gone = dict(owners)
        self._pair_survivors()
        # For each place at or above fields that need an heir, their names.
        self._estates = {
            place[:length]: sorted(owner.unknown)
            for place, owner in self._gone.items()
            for length in range(len(place) + 1)
            if owner.unknown
        }
        for _, places in itertools.groupby(sorted((at for at in objects if at not in self._formers), key=len), len):
            self._pair_new(list(places))

    def owner_at(self, place: Place) -> Owner | None:
        """Return the stored object for a place of the changed value."""
        return self._owners[self._formers[place]] if place in self._formers else None

    def _pair(self, place: Place, former: Place) -> None:
        self._formers[place] = former
        self._gone.pop(former, None)

    def _pair_survivors(self) -> None:
        by_id = {id(owner.value): former for former, owner in self._owners.items()}
        for place, (value, _) in self._objects.items():
            if id(value) in by_id:
                self._pair(place, by_id[id(value)])
        twins = defaultdict[int, dict[Place, None]](dict)
        for former, owner in self._gone.items():
            twins[owner.detached(owner.known).signature][former] = None
        for place, (value, _) in self._objects.items():
            if place not in self._formers and (own := self._carried_by(value)) and (formers := twins[own.signature]):
                self._pair(place, former := place if place in formers else next(iter(formers)))
                del formers[former]

    def _unmoved(self, place: Place) -> Place | None:
        """Return the stored place of an object that has stayed inside its parent; None if the parent is new."""
        for length in reversed(range(len(place))):
            if (parent := place[:length]) in self._objects:
                return (*self._formers[parent], *place[length:]) if parent in self._formers else None
        return place

    def _pair_new(self, places: list[Place]) -> None:
        """Pair the new objects of one depth."""
        lists = defaultdict[Place, dict[Place, Place]](dict)
        for place in places:
            if (former := self._unmoved(place)) and isinstance(former[-1], int):
                lists[self._list_of(former)][place] = former
            elif former is not None and self._may_inherit(place, former):
                known, tree = self._owners[former].known, self._objects[place][1]
                texts = [tree.get(key) == part for key, part in known.items() if isinstance(part, str) and part]
                is_unlike = bool(texts) and not any(texts) and 2 * _kept_count(known, tree) <= len(known)
                if tree.get(key) != known[key] if (key := _id_of(known)) else is_unlike:
                    self._note_doubt(place, former)
                self._pair(place, former)
        stored = defaultdict[Place, list[Place]](list)
        for former in self._owners if lists else ():
            if former and isinstance(former[-1], int):
                stored[self._list_of(former)].append(former)
        for at, elements in lists.items():
            self._pair_elements(elements, stored[at])

    def _list_of(self, former: Place) -> Place:
        """Return the place of the list around an element. The rows of a nested list count as one."""
        around = former[:-1]
        is_row = around and isinstance(around[-1], int) and around not in self._owners
        return self._list_of(around) if is_row else around

    def _pair_elements(self, unmoved: dict[Place, Place], stored: list[Place]) -> None:
        """Pair the new elements of one list, without comparing all pairs."""
        clues = {former: _clues(self._owners[former].known) for former in stored}
        counts = Counter(itertools.chain(*clues.values()))
        holders = {clue: former for former in stored if former in self._gone for clue in clues[former]}
        matches = []
        for place, same in unmoved.items():
            tree = self._objects[place][1]
            candidates = [same, *(holders[clue] for clue in _clues(tree) if clue in holders)]
            for former in (one for one in dict.fromkeys(candidates) if self._may_inherit(place, one)):
                known = self._owners[former].known
                own_keys = [key for key, text in clues[former] if counts[key, text] == 1 and key in known]
                name = next((key for key in (_id_of(known), *_labels(known)) if key in own_keys), None)
                surplus = 2 * _kept_count(known, tree) - len(known)
                if name and tree.get(name) == known[name]:
                    is_sure = name in _IDS or surplus >= 0 or all(tree.get(key) == known[key] for key in _labels(known))
                else:
                    is_sure = tree == known and former == same
                is_related = former == same or any(tree.get(key) == known[key] for key in own_keys)
                if is_sure or surplus > 0 or (is_related and name not in _IDS):
                    matches.append((is_sure, surplus, former == same, place, former))
        for is_sure, surplus, _, place, former in sorted(matches, key=lambda match: match[:3], reverse=True):
            if is_sure and place in unmoved and former in self._gone:
                del unmoved[place], clues[former]
                self._pair(place, former)
            elif place in unmoved and former in clues:  # a guess does not settle the other doubts about these two
                self._note_doubt(place, former)
                if surplus >= 0 and place not in self._formers and former in self._gone:
                    self._pair(place, former)

    def _may_inherit(self, place: Place, former: Place) -> bool:
        return former in self._gone and type(self._objects[place][0]) is type(self._gone[former].value)

    def _note_doubt(self, place: Place, former: Place) -> None:
        if former in self._estates and not self._carried_by(value := self._objects[place][0]):
            self.doubt = (
                f"a stored {type(value).__name__} has the fields {self._estates[former]} of another version, and it is "
                "not clear whether a new one stands for it"
            )


def _id_of(tree: _Tree) -> str | None:
    return next((key for key in _IDS if tree.get(key) is not None), None)


def _labels(tree: _Tree) -> list[str]:
    return [key for key, part in tree.items() if part and (isinstance(part, str) or key.endswith(("_id", "Id")))]


def _kept_count(known: _Tree, tree: _Tree) -> int:
    return sum(key in tree and tree[key] == part for key, part in known.items())


def _clues(tree: _Tree) -> list[tuple[str | None, bytes | int]]:
    """Return each field with its value, and a hash of all other fields, which finds an object with one change."""
    fields = [(key, dump(part)) for key, part in tree.items()]
    total = sum(map(hash, fields))
    return [*fields, (None, total), *((None, total - hash(field)) for field in fields)]
