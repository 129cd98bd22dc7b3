"""What tells apart two actions that run the same statements.

A race may show only with some values: two withdrawals of 100 overdraw a balance of 100, and two of 10 do not. So the
search of one request does not stand for another one unless both read and write alike. Ids and free text differ
between any two tests, and rarely decide anything, so they do not count. Of a time, it counts whether it has passed.
"""

import contextlib
import datetime as dt
import decimal
import enum
import itertools
import json
import re
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from quorate.races.finder.steps import Step

# Larger numbers are times, or were drawn at random.
_NUMBER_MAX: Final = 10**9
# Such as a state or a kind.
_WORD: Final = re.compile(r"[a-z_]{0,12}|[A-Z_]{1,12}")
_NUMBER: Final = re.compile(r"-?\d.*")
# More digits without a point are a code or a phone number.
_AMOUNT_AS_TEXT: Final = re.compile(r"-?(\d{1,5}|\d{1,9}\.\d{1,4})")
_TIME_AS_TEXT: Final = re.compile(r"\d{4}-\d\d-\d\d[T \d:.+Z-]{0,24}")
# How far a document or an array is read.
_DEPTH_MAX: Final = 4
_PART_COUNT_MAX: Final = 20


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
        traits = sorted(trait for row in rows for name in row for trait in _traits_of(name, row[name], step.time_s))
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


def changed_keys(steps: Sequence[Step], index: int) -> frozenset[str]:
    """Return the keys that an update changes in its JSON columns, each as "column.key"."""
    found = set()
    for name in changed_columns(steps, index):
        loaded = [step.rows[0][name] for step in steps[:index] if step.rows and name in step.rows[0]]
        old, new = document_of(loaded[-1] if loaded else None), document_of(steps[index].assigned.get(name))
        if isinstance(old, dict) and isinstance(new, dict):
            found |= {f"{name}.{key}" for key in new if _is_name(key) and old.get(key) != new[key]}
    return frozenset(found)


def document_of(value: object) -> object:
    """Return the JSON that is in a text or in a wrapper of the driver, and any other value as it is."""
    if type(value).__module__.startswith("psycopg"):
        value = getattr(value, "obj", getattr(value, "adapted", value))
    if isinstance(value, str) and value.startswith(("{", "[")):
        with contextlib.suppress(ValueError, RecursionError):
            return json.loads(value)
    return value


def parts_of(path: tuple[str, ...], value: object) -> Iterator[tuple[tuple[str, ...], object]]:
    """Yield a plain value or a document with its path, and then the values in the objects of that document."""
    if value is None or isinstance(value, str | int | float | decimal.Decimal | dt.date | uuid.UUID | list | dict):
        yield path, value
    if isinstance(value, dict) and len(path) < _DEPTH_MAX:
        for key, part in itertools.islice(value.items(), _PART_COUNT_MAX):
            yield from parts_of((*path, str(key)), part)


def _is_name(key: object) -> bool:
    """Other keys are ids or tokens."""
    return isinstance(key, str) and key.replace("_", "").isalpha()


def _is_same(loaded: object, saved: object) -> bool:
    """Django loads JSON as text, and saves it in a wrapper of the driver."""
    for name in ("obj", "adapted"):
        if hasattr(saved, name):
            with contextlib.suppress(ValueError, TypeError):
                return bool((json.loads(loaded) if isinstance(loaded, str) else loaded) == getattr(saved, name))
    try:
        return bool(loaded == saved)
    except ValueError, TypeError:  # such as an array of NumPy
        return False


def _traits_of(name: str, value: object, now_s: float, depth: int = 0) -> Iterator[str]:
    """Yield "name=trait" for a value, or for each part of a document, an array or an expression."""
    if name.rpartition(".")[2] == "id" or name.endswith("_id"):
        return
    value = _opened(value)
    if not isinstance(value, dict | list | tuple):
        yield f"{name}={_trait_of(value, now_s)}"
    elif depth < _DEPTH_MAX:
        parts = value.items() if isinstance(value, dict) else (("", part) for part in value)
        for key, part in itertools.islice(parts, _PART_COUNT_MAX):
            yield from _traits_of(f"{name}.{key if _is_name(key) else ''}", part, now_s, depth + 1)


def _opened(value: object) -> object:
    """Return the value of an enum, of a wrapper of JSON, or of a text that is a document, an amount or a time."""
    if isinstance(value, enum.Enum):
        value = value.value
    if isinstance(value := document_of(value), str):
        with contextlib.suppress(ValueError):
            if _AMOUNT_AS_TEXT.fullmatch(value):
                return float(value)
            if _TIME_AS_TEXT.fullmatch(value):
                return dt.datetime.fromisoformat(value)
    return value


def _trait_of(value: object, now_s: float) -> str:
    if value is None or isinstance(value, bool):
        return str(value)
    if isinstance(value, int | float | decimal.Decimal):
        # A fraction with more digits is a measurement, such as a duration.
        is_plain = value == value and -_NUMBER_MAX < value < _NUMBER_MAX and round(float(value), 4) == float(value)  # noqa: PLR0124
        return str(float(value)) if is_plain else "a number"
    if isinstance(value, str) and _WORD.fullmatch(value):
        return repr(str(value))
    if isinstance(value, dt.datetime):
        return "future" if value > dt.datetime.fromtimestamp(now_s, value.tzinfo) else "past"
    if isinstance(value, dt.date):
        return "future" if value > dt.datetime.fromtimestamp(now_s, dt.UTC).date() else "past"
    return "a value"
