"""Keeps the fields that another version of a program has stored, at any depth, while this version changes the value."""

import contextlib
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.kernel.errors import UsageError
from quorate.payloads.attachments import Attachments
from quorate.payloads.marks import MARK, dump, parse, tag_of
from quorate.payloads.reader import Reader
from quorate.payloads.shapes import shape_of

# The keys (text) and indexes (integers) that lead to an object.
_Place: TypeAlias = tuple[str | int, ...]


class _Owner(NamedTuple):
    """An object, and what it was stored with beyond what this version reads."""

    value: object
    known: dict[str, Any]
    unknown: dict[str, Any]
    # The names of its class and its bases, if this version does not have that class.
    names: list[str] | None


_attached: Final = Attachments[_Owner]()


class UnknownFields:
    """The fields of a stored value that were dropped when it was read.

    They follow their object wherever it moves. If it is gone, they pass to a new object of the same class in its
    place, because that is how frozen objects are changed. In a list, they pass to the new element that keeps most of
    its values, and at least half of them.
    """

    def __init__(self, value: object, *, written: bytes, stored: bytes) -> None:
        """Compare the JSON from which a value was read with the JSON that this version writes for it."""
        self._owners: dict[_Place, _Owner] = {}
        if written != stored:
            self._collect(value, parse(written), parse(stored), ())

    def __bool__(self) -> bool:
        return any(owner.unknown or owner.names for owner in self._owners.values())

    def attach(self) -> None:
        """Keep the fields with their objects, so that every `add_to` finds them, also in another value."""
        for owner in self._owners.values():
            if owner.unknown or owner.names:
                _attached.set(owner.value, owner._replace(value=None, known={}))

    @staticmethod
    def is_attached(value: object) -> bool:
        """Return whether this object has fields from `attach`."""
        return _attached.get(value) is not None

    @staticmethod
    def is_any_attached() -> bool:
        """Return whether any object may have fields from `attach`."""
        return bool(_attached)

    def _collect(self, value: object, written: Any, stored: Any, place: _Place) -> None:
        (own_names, written), (names, stored) = _unwrap(written), _unwrap(stored)
        if _is_object(value, written) and _is_object(value, stored):
            known = _by_name(written)
            # A mapping drops no key, but may spell one differently, as it does a UUID in capitals.
            is_respelled = isinstance(value, dict) and len(stored) == len(written)
            unknown = {key: part for key, part in _by_name(stored).items() if key not in known and not is_respelled}
            names = names if names and len(names) > len(own_names or "1") else None
            # Also without such fields, so that it is not taken for the heir of a similar object that was removed.
            self._owners[place] = _Owner(value, known, unknown, names)
        if type(written) is type(stored):
            # The order of a set differs between processes.
            others = {step: holder[key] for step, _, holder, key in _parts(value, stored, written)}
            for step, part, holder, key in _parts(value, written, written):
                if step in others:
                    self._collect(part, holder[key], others[step], (*place, step))

    def add_to(self, value: object, written: bytes, *, is_strict: bool = False) -> bytes:
        """Return the JSON of the changed value with these fields. If strict, raise UsageError for a doubtful heir."""
        top = [parse(written)]
        objects = list(_objects(value, top, 0, ()))
        owners = {id(owner.value): owner for owner in self._owners.values()}
        heirs = self._find_heirs(
            [(part, _by_name(_unwrap(holder[key])[1]), place) for part, holder, key, place in objects]
        )
        for part, holder, key, place in objects:
            if owner := owners.get(id(part)) or _attached.get(part) or heirs.get(place):
                names, tree = _unwrap(holder[key])
                if is_strict and owner is heirs.get(place):
                    _require_likeness(owner, _by_name(tree))
                _extend(part, tree, owner.unknown)
                if names := owner.names or names:
                    holder[key] = [MARK, "type", names, tree]
        return dump(top[0])

    def _find_heirs(self, objects: list[tuple[object, dict[str, Any], _Place]]) -> dict[_Place, _Owner]:
        """Return the owners that are gone, by the place of the new object that is most like each."""
        present = {id(value) for value, _, _ in objects}
        gone = {place: owner for place, owner in self._owners.items() if id(owner.value) not in present}
        if not gone:
            return {}
        # A value that only one element of a list has, such as its id, finds it without comparing all pairs.
        places: dict[object, _Place | None] = {}
        for place, owner in self._owners.items():
            for clue in _clues(place, owner.known):
                places[clue] = None if clue in places else place
        owner_ids, matches = {id(owner.value) for owner in self._owners.values()}, []
        for value, tree, place in objects:
            clues = [places.get(clue) for clue in _clues(place, tree)]
            for former in () if id(value) in owner_ids else dict.fromkeys([*clues, place]):
                if former in gone and type(value) is type((owner := gone[former]).value):
                    kept_count = sum(key in tree and tree[key] == part for key, part in owner.known.items())
                    if 2 * kept_count >= len(owner.known) or not any(isinstance(step, int) for step in place):
                        matches.append(((kept_count, _keeps_text(owner, tree), clues.count(former)), place, former))
        heirs: dict[_Place, _Owner] = {}
        for _, place, former in sorted(matches, key=lambda match: match[0], reverse=True):
            if place not in heirs and former in gone:
                heirs[place] = gone.pop(former)
        return heirs


def _keeps_text(owner: _Owner, tree: dict[str, Any]) -> bool:
    """Return whether a new object has one of the texts of an old one, if that has any. Numbers agree by chance."""
    kept = [tree.get(key) == part for key, part in owner.known.items() if isinstance(part, str) and part]
    return any(kept) or not kept


def _require_likeness(owner: _Owner, tree: dict[str, Any]) -> None:
    kept_count = sum(key in tree and tree[key] == part for key, part in owner.known.items())
    if owner.unknown and 2 * kept_count <= len(owner.known) and not _keeps_text(owner, tree):
        raise UsageError(
            f"the stored {type(owner.value).__name__} has the fields {sorted(owner.unknown)} of another version, and "
            "the new one differs too much to inherit them; nothing was written. To keep them, change the object that "
            "you have read, or use a dict. To drop them, delete the key first, in the same transaction"
        )


def _is_object(value: object, tree: Any) -> bool:
    """Return whether a tree has the fields of a value. A Struct may store them as an array."""
    return isinstance(tree, dict) or (isinstance(tree, list) and hasattr(value, "__struct_fields__"))


def _by_name(tree: Any) -> dict[str, Any]:
    return tree if isinstance(tree, dict) else {str(index): part for index, part in enumerate(tree)}


def _extend(value: object, tree: Any, fields: dict[str, Any]) -> None:
    for name, field in fields.items():
        if isinstance(tree, dict):
            tree.setdefault(name, field)
        elif int(name) > len(tree):
            raise UsageError(
                f"this {type(value).__name__} cannot keep the fields of another version; remove omit_defaults"
            )
        elif int(name) == len(tree):
            tree.append(field)


def _clues(place: _Place, tree: dict[str, Any]) -> list[object]:
    around = tuple(step if isinstance(step, str) else 0 for step in place)
    return [(around, key, dump(part)) for key, part in tree.items()]


def _unwrap(tree: Any) -> tuple[list[str] | None, Any]:
    return (tree[2], tree[3]) if tag_of(tree) == "type" else (None, tree)


def _objects(value: object, holder: Any, key: Any, place: _Place) -> Iterator[tuple[object, Any, Any, _Place]]:
    """Yield each part of a value that is written as a JSON object, with the container and key of its tree."""
    _, tree = _unwrap(holder[key])
    if _is_object(value, tree):
        yield value, holder, key, place
    for step, part, inner, inner_key in _parts(value, tree, tree):
        yield from _objects(part, inner, inner_key, (*place, step))


def _parts(value: Any, tree: Any, written: Any) -> Iterator[tuple[str | int, object, Any, Any]]:
    """Yield the step to each part of a value, the part, and the container and key of its counterpart in a tree."""
    if getattr(value, "__pydantic_root_model__", False):
        value = value.root
    if isinstance(value, dict) and tag_of(tree) == "map":
        for part, pair in zip(value.values(), tree[2], strict=False):
            yield dump(pair[0]).decode(), part, pair, 1
    elif isinstance(value, dict) and isinstance(tree, dict):
        yield from ((key, part, tree, key) for key, part in zip(written, value.values(), strict=False) if key in tree)
    elif isinstance(tree, dict):
        for field in shape_of(type(value)).fields:
            if (key := next((key for key in field.keys if key in tree), None)) is not None:
                yield field.name, getattr(value, field.name, None), tree, key
    elif _is_object(value, tree):
        indexes = range(value.__struct_config__.tag is not None, len(tree))
        yield from (
            (name, getattr(value, name), tree, at) for name, at in zip(value.__struct_fields__, indexes, strict=False)
        )
    elif isinstance(value, list | tuple) and isinstance(tree, list):
        yield from ((index, part, tree, index) for index, part in enumerate(value[: len(tree)]))
    elif isinstance(value, set | frozenset) and isinstance(tree, list):
        members = {member: (number, member) for number, member in enumerate(value)}
        for cls in dict.fromkeys(map(type, value)):
            for index, item in enumerate(tree):
                with contextlib.suppress(ValueError, TypeError, KeyError):
                    yield *members[Reader().read(item, shape_of(cls))], tree, index
