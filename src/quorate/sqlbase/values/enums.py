"""The order of enum types. The name of such a collation contains the labels, so an engine needs no schema for it."""

import json
from functools import lru_cache
from typing import Any, Final

import apsw

from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.types import sql_error

_PREFIX: Final = "pg_enum_"
_OF_ARRAYS: Final = "_array"


def enum_collation(labels: tuple[str, ...], *, is_array: bool = False) -> str:
    """Return the collation that sorts labels, or arrays of them, in the given order."""
    return _PREFIX + "\0".join(labels).encode().hex() + _OF_ARRAYS * is_array


@lru_cache(256)
def labels_of(collation: str) -> tuple[str, ...]:
    """Return the labels of a collation; none if it is not that of an enum."""
    is_enum, collation = collation.startswith(_PREFIX), collation.removesuffix(_OF_ARRAYS)
    return tuple(bytes.fromhex(collation.removeprefix(_PREFIX)).decode().split("\0")) if is_enum else ()


def supply_collation(engine: apsw.Connection, name: str) -> None:
    """Create a collation that SQLite asks for, if it is that of an enum."""
    ranks = {label: rank for rank, label in enumerate(labels_of(name))}

    def key(value: Any) -> list[int]:
        if isinstance(value, list):
            return [rank for one in value for rank in key(one)]
        return [len(ranks) if value is None else ranks[value]]

    def compare(left: str, right: str) -> int:
        try:
            if name.endswith(_OF_ARRAYS):
                first, second = ((key(json.loads(one)), one) for one in (left, right))
                return (first > second) - (first < second)
            return ranks[left] - ranks[right]
        except KeyError as cause:
            raise sql_error("22P02", f"invalid input value for an enum: {cause}") from None

    if ranks:
        engine.create_collation(name, compare)


@function()
def are_labels(array: str, collation: str) -> bool:
    """Return whether an array has only NULL and the labels of a collation."""

    def is_valid(value: Any) -> bool:
        return all(map(is_valid, value)) if isinstance(value, list) else value is None or value in labels_of(collation)

    return is_valid(json.loads(array))
