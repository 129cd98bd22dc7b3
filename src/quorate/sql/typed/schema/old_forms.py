"""SQL that reads an untyped column as the application that has filled it did.

The old backends store what they are given, and round only when they read. So the declaration of a column, which shows
who has made it, decides what a stored number means. Views and checks store these texts. Therefore they are composed
of functions that every release with SQL format 2 has.
"""

import re
from typing import Final

from quorate.sqlbase.syntax.relations import StoredForm
from quorate.sqlbase.syntax.schema_model import ColumnDefinition

ALCHEMY_DECIMAL: Final = re.compile(r"(?:NUMERIC|DECIMAL)(?:\(\d++(?:, (?P<scale>\d++))?\))?")
ALCHEMY_DEFAULT_SCALE: Final = 10

_FIFTEEN_DIGITS: Final = "pg_numeric_of_real({0}, NULL)"
# SQLite stores a document that is one number as a number, and its own cast would drop digits.
_JSON_TEXT: Final = "iif(typeof({0}) = 'real', pg_cast({0}, 'explicit float8 text'), CAST({0} AS TEXT))"
# jsonb prints 1e+23 without an exponent. Python would read that as an integer, which does not equal the float.
_HAS_LARGE_FLOAT: Final = "{0} GLOB '*[0-9]e+[0-9][0-9]*'"
_JSONB: Final = f"iif({_HAS_LARGE_FLOAT}, {_JSON_TEXT}, pg_cast({_JSON_TEXT}, 'explicit dynamic jsonb'))"

JSON_FORM: Final = StoredForm(_JSON_TEXT, "{0}", keeps_spelling=True)
JSONB_FORM: Final = StoredForm(_JSONB, "{0}", keeps_spelling=True, sorts_keys=True)
# A division leaves a fraction of a microsecond, which `timedelta` rounds to even.
DURATION_FORM: Final = StoredForm(
    "pg_interval_of_microseconds(iif(typeof({0}) = 'real', pg_cast({0}, 'explicit float8 int8'), {0}))",
    "pg_microseconds_of_interval({0})",
    "pg_microseconds_of_interval({0})",
)


def _half_even(sql: str, scale: int) -> str:
    return f"pg_numeric_round({sql}, {scale}, 'ROUND_HALF_EVEN')"


def decimal_reading(column: ColumnDefinition) -> str:
    """Return the SQL for the decimal in a column that stores floats."""
    declared = column.stored.declared
    of_alchemy = ALCHEMY_DECIMAL.fullmatch(declared)
    if of_alchemy and not of_alchemy["scale"]:
        # From 100,000 on, the ten places that SQLAlchemy reads are more than 15 digits.
        is_complete = f"abs({{0}} + 0.0) < 1e5 OR typeof({{0}}) <> 'real' OR pg_real_probe({_FIFTEEN_DIGITS}) = {{0}}"
        return f"iif({is_complete}, {_FIFTEEN_DIGITS}, {_half_even('{0}', ALCHEMY_DEFAULT_SCALE)})"
    if not column.type.modifiers:
        return _FIFTEEN_DIGITS
    precision, scale = column.type.modifiers
    usual = f"pg_numeric_of_real({{0}}, {scale})"
    is_rounded = f"round({{0}} * 1e{scale}) / 1e{scale} = {{0}}"
    if of_alchemy:  # it rounds the binary value, so 2.675 is 2.67
        if precision > 15:
            is_rounded = f"pg_real_probe({usual}) = {{0}}"
        return f"iif({is_rounded}, {usual}, {_half_even('{0}', scale)})"
    if column.is_typed or "(" in declared:
        return usual
    # Django takes 15 digits first, so 2.675 is 2.68, and 2.665 is 2.66.
    return f"iif({is_rounded}, {usual}, {_half_even(_FIFTEEN_DIGITS, scale)})"
