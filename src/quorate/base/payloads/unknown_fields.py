"""Keeps the fields that another version of a program has stored, at any depth, while this version changes the value."""

import contextlib
import logging
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from quorate.base.payloads.attachments import Attachments
from quorate.base.payloads.heirs import Heirs, Owner, Place
from quorate.base.payloads.marks import MARK, dump, parse, tag_of
from quorate.base.payloads.reader import Reader
from quorate.base.payloads.shapes import shape_of
from quorate.kernel.errors import UsageError

log = logging.getLogger("quorate.values")

# Numbers stay text, because a float would round those with more than 17 digits.
_parse: Final = msgspec.json.Decoder(float_hook=lambda text: MARK if text == "1e999" else msgspec.Raw(text)).decode
_attached: Final = Attachments[Owner]()


class UnknownFields:
    """The fields of a stored value that were dropped when it was read.

    They follow their object wherever it moves. If it is gone, they pass to a new object of the same class in its
    place, because that is how frozen objects are changed. `Heirs` finds that object.
    """

    def __init__(self, value: object, *, written: bytes, stored: bytes) -> None:
        """Compare the JSON from which a value was read with the JSON that this version writes for it."""
        self._owners: dict[Place, Owner] = {}
        if written != stored:
            self._collect(value, _parse(written), _parse(stored), ())

    def __bool__(self) -> bool:
        return any(owner.unknown or owner.names for owner in self._owners.values())

    def attach(self) -> None:
        """Keep the fields with their objects, so that every `add_to` finds them, also in another value."""
        for owner in self._owners.values():
            _attached.set(owner.value, owner.detached(owner.known))

    @staticmethod
    def is_attached(value: object) -> bool:
        """Return whether this object has fields from `attach`."""
        return (own := _attached.get(value)) is not None and bool(own.unknown or own.names)

    @staticmethod
    def is_any_attached() -> bool:
        """Return whether any object may have fields from `attach`."""
        return bool(_attached)

    def _collect(self, value: object, written: Any, stored: Any, place: Place) -> None:
        (own_names, written), (names, stored) = _unwrap(written), _unwrap(stored)
        if _is_object(value, written) and _is_object(value, stored):
            known = _by_name(written)
            # A mapping drops no key, but may spell one differently, as it does a UUID in capitals.
            is_respelled = isinstance(value, dict) and len(stored) == len(written)
            unknown = {key: part for key, part in _by_name(stored).items() if key not in known and not is_respelled}
            names = names if names and len(names) > len(own_names or "1") else None
            # Also without such fields, so that it is not taken for the heir of a similar object that was removed.
            self._owners[place] = Owner(value, known, unknown, names)
        if type(written) is type(stored):
            # The order of a set differs between processes.
            others = {step: holder[key] for step, _, holder, key in _parts(value, stored, written)}
            for step, part, holder, key in _parts(value, written, written):
                if step in others:
                    self._collect(part, holder[key], others[step], (*place, step))

    def add_to(self, value: object, written: bytes, *, is_strict: bool = False) -> bytes:
        """Return the JSON of the changed value with these fields. If strict, raise UsageError for a doubtful heir."""
        top = [_parse(written)]
        objects = list(_objects(value, top, 0, ()))
        owners = {id(owner.value): owner for owner in self._owners.values()}
        heirs = Heirs(
            self._owners,
            {place: (part, _by_name(_unwrap(holder[key])[1])) for part, holder, key, place in objects},
            _attached.get,
        )
        if heirs.doubt and is_strict:
            raise UsageError(
                f"{heirs.doubt}; nothing was written. To keep them, change the object that you have read, or use a "
                "dict. To drop them, first put the list without it, or delete the key, in the same transaction"
            )
        if heirs.doubt:
            log.warning("%s; in a list, they pass to an object that keeps half of its values", heirs.doubt)
        for part, holder, key, place in objects:
            names, tree = _unwrap(holder[key])
            if own := _attached.get(part):
                _attached.set(part, own.detached(_by_name(tree)))
                if not place and not self.is_attached(part):  # the key may have got fields since it was read
                    own = None
            if owner := owners.get(id(part)) or own or heirs.owner_at(place):
                _extend(part, tree, owner.unknown)
                if names := owner.names or names:
                    holder[key] = [MARK, "type", names, tree]
        return dump(top[0])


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


def _unwrap(tree: Any) -> tuple[list[str] | None, Any]:
    return (tree[2], tree[3]) if tag_of(tree) == "type" else (None, tree)


def _objects(value: object, holder: Any, key: Any, place: Place) -> Iterator[tuple[object, Any, Any, Place]]:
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
                    yield *members[Reader().read(parse(dump(item)), shape_of(cls))], tree, index
