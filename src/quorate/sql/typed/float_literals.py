"""Floats that stand for the literals which psycopg would have written, and so are decimals for PostgreSQL.

A column of doubles gets the same float back from such a decimal, and a column without a type must keep the float. So
the values of new rows are converted only once their columns are known.
"""

from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import Relations
from quorate.sqlbase.values import DYNAMIC, SqlType, library

_FLOAT: Final = SqlType("float8")
_DECIMAL: Final = SqlType("numeric")
_UNDECIDED: Final = SqlType("float literal")


class FloatLiteral(float):
    """A finite parameter that means its shortest decimal digits."""

    __slots__ = ()


def parameter_type(value: Any) -> SqlType:
    """Return the type of a parameter for `decided_types`."""
    return _UNDECIDED if type(value) is FloatLiteral else library.type_of(value)


def decided_types(
    tree: nodes.Query | nodes.Change, relations: Relations, types: Sequence[SqlType | None]
) -> tuple[Sequence[SqlType | None], list[int]]:
    """Return the types for the compiler, and the numbers of the parameters that need `with_decimals`."""
    if _UNDECIDED not in types:
        return types, []
    kept = _stored_as_floats(tree, relations)
    decided = [_FLOAT if one is _UNDECIDED else one for one in types]
    decimals = [number for number, one in enumerate(types) if one is _UNDECIDED and number not in kept]
    for number in decimals:
        decided[number] = _DECIMAL
    return decided, decimals


def _stored_as_floats(tree: nodes.Query | nodes.Change, relations: Relations) -> set[int]:
    if not (isinstance(tree, nodes.Change) and tree.rows and isinstance(tree.rows.body, nodes.ValueRows)):
        return set()
    if (table := relations.relation(folded(str(tree.target.origin)))) is None:
        return set()
    names = list(map(folded, tree.target.column_names or table.columns))
    keeping = {name for name, column in table.columns.items() if column.type in (_FLOAT, DYNAMIC)}
    return {
        term.number
        for row in tree.rows.body.rows
        for name, term in zip(names, row, strict=False)
        if name in keeping and isinstance(term, nodes.Parameter)
    }


def with_decimals(values: Sequence[Any], numbers: Sequence[int]) -> Sequence[Any]:
    """Return the values of all parameters, and some floats among them as decimals."""
    if not numbers:
        return values
    found = list(values)
    for number in numbers:
        if found[number] is not None:
            found[number] = library.encode(Decimal(repr(found[number])))
    return found
