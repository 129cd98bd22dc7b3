"""Gives the operators of `pg_trgm` the thresholds of the session. The library and stored texts have the defaults."""

from typing import Final

from quorate.sql.typed.operands import Value
from quorate.sqlbase.values import BOOL

# For each operator, its function and the order of its operands.
TRIGRAM_TESTS: Final = {
    "%": ("similarity", "{0}, {1}"),
    "<%": ("word_similarity", "{0}, {1}"),
    "%>": ("word_similarity", "{1}, {0}"),
    "<<%": ("strict_word_similarity", "{0}, {1}"),
    "%>>": ("strict_word_similarity", "{1}, {0}"),
}


def threshold_of(operator: str) -> str:
    """Return SQL that reads the setting once for a statement."""
    return f"(SELECT CAST(pg_setting('pg_trgm.{TRIGRAM_TESTS[operator][0]}_threshold') AS REAL))"


def with_threshold(operator: str, value: Value) -> Value:
    """Return a compiled operation, which uses the setting if it compares trigrams."""
    if operator not in TRIGRAM_TESTS or value.type != BOOL or value.call is None:
        return value
    function, order = TRIGRAM_TESTS[operator]
    operands = order.format(*(one.sql for one in value.call[1]))
    return value._replace(sql=f"(pg_{function}({operands}) >= {threshold_of(operator)})")
