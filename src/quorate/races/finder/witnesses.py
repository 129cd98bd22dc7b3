"""What tells apart two actions that run the same statements.

A race may show only with some values: two withdrawals of 100 overdraw a balance of 100, and two of 10 do not. So the
search of one request does not stand for another one unless both read and write alike. Ids, times and free text differ
between any two tests, and rarely decide anything. So of these only the presence counts.
"""

import contextlib
import decimal
import enum
import json
import re
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from quorate.races.finder.steps import Step

# Larger numbers are times, or were drawn at random.
_NUMBER_MAX: Final = 10**9
# Such as a state or a kind.
_WORD: Final = re.compile(r"[a-z_]{0,12}|[A-Z_]{1,12}")
_NUMBER: Final = re.compile(r"-?\d.*")


class Operation(msgspec.Struct, frozen=True):
    """Tells apart the things that one route does, such as the mutations of GraphQL. It has no line numbers."""

    # The functions of the application that lead to a write, such as "graphql > withdraw".
    functions: str = ""
    # Those that the write gives other values.
    columns: frozenset[str] = frozenset()

    def joined(self, other: "Operation") -> "Operation":
        """Return the operation of a pair. It has no columns, because the search may choose among several partners."""
        return Operation(" + ".join(sorted({self.functions, other.functions} - {""})))


def values_of(steps: Sequence[Step]) -> list[tuple[str, ...]]:
    """Return what some steps have read and written, as far as it may decide a race."""
    found = []
    for index, step in enumerate(steps):
        rows = [*step.rows, step.assigned]
        traits = sorted(f"{name}={_trait_of(value)}" for row in rows for name, value in row.items() if not _is_id(name))
        found.append((*map(str, step.numbers[:1]), *traits, *sorted(changed_columns(steps, index))))
    return found


def numbers_of(steps: Sequence[Step]) -> list[list[str]]:
    """Return only the numbers among `values_of`."""
    return [[text for text in texts if _NUMBER.fullmatch(text.rpartition("=")[2])] for texts in values_of(steps)]


def changed_columns(steps: Sequence[Step], index: int) -> frozenset[str]:
    """Return the columns of an update, without those that get the value which the action has read."""
    update = steps[index]
    if update.verb != "update" or update.write is None:
        return frozenset()
    loaded: Mapping[str, object] = {}
    for step in steps[:index]:
        if step.rows and step.reads and step.reads[0].table == update.write.table:
            loaded = {**loaded, **step.rows[0]}
    kept = {name for name, value in update.assigned.items() if name in loaded and _is_same(loaded[name], value)}
    return (update.write.columns or frozenset()) - kept


def _is_same(loaded: object, saved: object) -> bool:
    """Django loads JSON as text, and saves it in a wrapper of the driver."""
    for name in ("obj", "adapted"):
        if hasattr(saved, name):
            with contextlib.suppress(ValueError, TypeError):
                return bool((json.loads(loaded) if isinstance(loaded, str) else loaded) == getattr(saved, name))
    try:
        return bool(loaded == saved)
    except (ValueError, TypeError):  # such as an array of NumPy
        return False


def _is_id(column: str) -> bool:
    return column == "id" or column.endswith("_id")


def _trait_of(value: object) -> str:
    if isinstance(value, enum.Enum):
        value = value.value
    if value is None or isinstance(value, bool):
        return str(value)
    if isinstance(value, int | float | decimal.Decimal):
        # A fraction with more digits is a measurement, such as a duration.
        is_plain = value == value and abs(value) < _NUMBER_MAX and round(float(value), 4) == float(value)  # noqa: PLR0124
        return str(float(value)) if is_plain else "a number"
    if isinstance(value, str) and _WORD.fullmatch(value):
        return repr(str(value))
    if isinstance(value, tuple):
        return " ".join(map(_trait_of, value))
    return "a value"
