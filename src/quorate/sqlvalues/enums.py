"""The order of enum types. The name of such a collation contains the labels, so an engine needs no schema for it."""

import json
from functools import lru_cache
from typing import Any, Final

import apsw

from quorate.sqlvalues.signatures import function
from quorate.sqlvalues.types import sql_error

_PREFIX: Final = "pg_enum_"


def enum_collation(labels: tuple[str, ...]) -> str:
    """Return the collation that sorts labels in the given order."""
    return _PREFIX + "\0".join(labels).encode().hex()


@lru_cache(256)
def labels_of(collation: str) -> tuple[str, ...]:
    """Return the labels of a collation; none if it is not that of an enum."""
    is_enum = collation.startswith(_PREFIX)
    return tuple(bytes.fromhex(collation.removeprefix(_PREFIX)).decode().split("\0")) if is_enum else ()


def supply_collation(engine: apsw.Connection, name: str) -> None:
    """Create a collation that SQLite asks for, if it is that of an enum."""
    ranks = {label: rank for rank, label in enumerate(labels_of(name))}

    def compare(left: str, right: str) -> int:
        try:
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
