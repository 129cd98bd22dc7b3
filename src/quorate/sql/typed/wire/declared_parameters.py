"""Parameters whose types are fixed before there are values, as in PostgreSQL's protocol."""

from dataclasses import dataclass
from typing import Any, NamedTuple

from quorate.sqlbase.values import DYNAMIC, UNKNOWN, SqlType, enum_collation, labels_of


@dataclass(slots=True, unsafe_hash=True)
class DeclaredType:
    """The type of such a parameter. While it is unknown, the first conversion decides it; afterwards it is constant."""

    type: SqlType = UNKNOWN
    # See `TypedColumn`. Only an enum has a collation.
    collation: str = ""
    is_varchar: bool = False
    is_null: bool = False

    def decide(self, target: SqlType, collation: str, *, is_varchar: bool) -> None:
        """Note that the parameter is used as a value of some type."""
        if self.type == UNKNOWN and target not in (UNKNOWN, DYNAMIC):
            self.type = SqlType(target.name)
            if labels := labels_of(collation):
                self.collation = enum_collation(labels, is_array=target.is_array)
            self.is_varchar = is_varchar


class StoredParameters(NamedTuple):
    """Parameters in the forms that SQLite has, by `Parsed.keys`.

    A statement that is given these returns its rows in such forms too, and its columns as `WireColumn`.
    """

    types: tuple[Any, ...]
    values: list[Any]
