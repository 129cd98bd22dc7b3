"""Keys that make two writers of an exclusion constraint wait for each other only if their ranges or arrays overlap.

A bound becomes a number of 64 bits, and these numbers are the leaves of a tree. A range locks the few nodes that cover
exactly its leaves, and shares their ancestors. Two ranges overlap if and only if a covering node of one is a covering
node or an ancestor in the other. All writers take the nodes in one order, so two single rows cannot be in a deadlock.

The root is the key for the `=` parts of the constraint. Earlier clients lock it alone, and so wait for all of these.
An overlap that rounding hides, as between decimals of over 15 digits, is found by the replay at the commit.
"""

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from quorate.sqlbase.core import Exclusion, Tokens, messages

_END: Final = 1 << 64
_ZERO: Final = 1 << 63
_CHILD_COUNT: Final = 4

_Position: TypeAlias = Callable[[Any], int]


class Overlap(NamedTuple):
    """The first `&&` part of a constraint."""

    # SQL for its bounds, or for its array.
    operands: list[str]
    # Takes the root, and the values of the operands.
    keys: Callable[[str, Sequence[Any]], messages.Keys]


def _of_time(text: str) -> int:
    """A minute begins at a node, so that usual ranges need few keys."""
    minutes, rest = divmod(datetime.fromisoformat(text) - datetime.min, timedelta(minutes=1))  # noqa: DTZ901
    return minutes << 26 | rest // timedelta.resolution


def _of_decimal(value: Any) -> int:
    magnitude = int.from_bytes(struct.pack(">d", abs(float(value))))
    return _ZERO - magnitude if float(value) < 0 else _ZERO + magnitude


# The triggers give the bounds of a discrete range in the form `[)`.
_DISCRETE: Final[dict[str, _Position]] = {
    "daterange": lambda text: date.fromisoformat(text).toordinal(),
    "int4range": lambda number: _ZERO + int(number),
    "int8range": lambda number: _ZERO + int(number),
}
_POSITIONS: Final = _DISCRETE | {"tstzrange": _of_time, "tsrange": _of_time, "numrange": _of_decimal}


def read_overlap(exclusion: Exclusion, index_text: str) -> Overlap | None:
    """The note of the index has the operators, and the query of the trigger has the compiled operands."""
    from quorate.sqlbase.syntax.schema_model import IndexDefinition
    from quorate.sqlbase.syntax.schema_texts import note_after

    index = note_after(Tokens(index_text), 2, IndexDefinition)
    parts = [] if index is None else sorted(index.parts, key=lambda one: one.operator not in ("", "="))
    number = next((at for at, one in enumerate(parts) if one.operator == "&&"), None)
    if number is None:
        return None
    # It begins with `SELECT 1 FROM (SELECT rowid AS a, operand AS a0, …`, in the order of `parts`.
    query = Tokens(exclusion.query)
    spans = query.items(query.find(("(",)))[1 + number :]
    operands = [query.text(start, query.find(("as",), start, end)) for start, end in spans]
    words = [word for word in Tokens(parts[number].expression).words if word not in ("(", "pg_catalog", ".")]
    if not words or words[0] not in _POSITIONS:
        return Overlap(operands[:1], _array_keys)
    is_closed = words[0] not in _DISCRETE and "'[]'" in words
    return Overlap(operands[:2], partial(_range_keys, _POSITIONS[words[0]], is_closed=is_closed))


def _array_keys(root: str, values: Sequence[Any]) -> messages.Keys:
    elements = [one for one in msgspec.json.decode(values[0] or "[]") if one is not None]
    if any(isinstance(one, list) for one in elements):
        return {root: messages.WRITE}
    keys = sorted(f"{root}\0{blake2b(ascii(one).encode(), digest_size=8).hexdigest()}" for one in elements)
    return {root: messages.SHARE} | dict.fromkeys(keys, messages.WRITE)


def _range_keys(position: _Position, root: str, bounds: Sequence[Any], *, is_closed: bool) -> messages.Keys:
    low = 0
    high = _END
    with suppress(TypeError, ValueError):  # NULL or infinity
        low = position(bounds[0])
    with suppress(TypeError, ValueError):
        high = position(bounds[1])
    if is_closed:
        high += 1
    keys: messages.Keys = {}
    nodes = [(0, _END)] if low < high else []
    while nodes:
        start, width = nodes.pop()
        key = root if width == _END else f"{root}\0{start // width:x}/{width.bit_length()}"
        if low <= start and start + width <= high:
            keys[key] = messages.WRITE
        else:
            keys[key] = messages.SHARE
            step = width // _CHILD_COUNT
            nodes += [(child, step) for child in range(max(start, low - low % step), min(start + width, high), step)]
    return keys
