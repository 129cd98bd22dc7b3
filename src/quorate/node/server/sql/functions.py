"""The functions and collations of SQL format 2 that a node computes, for indexes and generated columns.

A call cannot be interrupted. So the node has only those whose time follows from the size of their arguments, and counts
that as work beforehand. A transaction that needs another one, such as a regular expression, is returned to its client.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import apsw

from quorate.sqlbase.values import collations, library, supply_collation

_LINEAR: Final = re.compile(
    r"pg_(?:cast|int[248]|float4|abs|(?:integer|float|real|interval|timestamp|date|time|make|tsvector)_\w+|extract"
    r"|numeric_(?:add|subtract|multiply|divide|modulo|round|sign|of_real)|microseconds_of_interval"
    r"|lower|upper|unaccent|initcap|concat|append_as_text|substring|left|right|reverse|split_part|encode|decode|digest"
    r"|jsonb?_(?:part|part_text|extract|extract_text|at|text_at|typeof|array_length|exists|of_json|to_tsvector)"
    r"|to_tsvector|setweight|array_(?:of|cat|element|length)|cardinality|host|(?:local|universal)_time)"
)
# The characters for one unit of work.
_COMPUTED_LENGTH: Final = 8
_COMPARED_LENGTH: Final = 256


def install(engine: apsw.Connection, spend: Callable[[float], bool]) -> None:
    """Add them to an engine. `spend` counts units of work, and returns whether they are too many."""

    def compute(function: Callable[..., Any], *values: Any) -> Any:
        if spend(sum(len(one) for one in values if isinstance(one, str | bytes)) / _COMPUTED_LENGTH + 0.5):
            raise apsw.TooBigError
        return function(*values)

    def compare(collation: Callable[[str, str], int], left: str, right: str) -> int:
        if spend((len(left) + len(right)) / _COMPARED_LENGTH + 0.1):
            raise apsw.TooBigError
        return collation(left, right)

    for name, function in library.scalar_functions().items():
        if _LINEAR.fullmatch(name):
            engine.create_scalar_function(
                name, partial(compute, function), deterministic=True, flags=apsw.SQLITE_INNOCUOUS
            )
    for name, collation in collations.collations().items():
        engine.create_collation(name, partial(compare, collation))
    engine.collation_needed(supply_collation)
