"""Tells the receiver of a Pydantic model which fields the sender has not set.

Their values are sent too. A default may come from a factory, or tell the members of a union apart, and the receiver's
class may have another one.
"""

from collections.abc import Iterable
from typing import Any, TypeAlias

from quorate.base.payloads.shapes import field_names, is_record, shape_of

Unset: TypeAlias = tuple[list[str], dict[str, "Unset"]]
"""The unset fields of a value, and the same for those of its parts that have any."""


def unset_fields_of(value: Any) -> Unset | None:
    """Return None if all fields of all models in a value are set."""
    names = []
    if _is_model(value):
        names = [name for name in type(value).model_fields if name not in value.model_fields_set]
    parts = {place: found for place, part in _parts_of(value) if (found := unset_fields_of(part))}
    return (names, parts) if names or parts else None


def unset_fields(value: Any, unset: Unset) -> None:
    """Mark the fields of a value that has just been read. It may have other classes than the one that was sent."""
    names, parts = unset
    if _is_model(value):
        value.model_fields_set.difference_update(names)
    for place, part in _parts_of(value) if parts else ():
        if place in parts:
            unset_fields(part, parts[place])


def _is_model(value: object) -> bool:
    return shape_of(type(value)).form == "model"


def _parts_of(value: Any) -> Iterable[tuple[str, object]]:
    """Return the parts of a value with their places. The members of a set have none."""
    if isinstance(value, dict):
        return ((str(key), part) for key, part in value.items())
    if isinstance(value, list | tuple):
        return ((str(index), part) for index, part in enumerate(value))
    if _is_model(value):
        fields: dict[str, object] = vars(value)
        return fields.items()
    cls: Any = type(value)
    names = field_names(cls) if is_record(cls) else ()
    return ((name, getattr(value, name, None)) for name in names)
