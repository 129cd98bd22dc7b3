"""Lua's values: None, bool, float, bytes, `Table`, functions, and NULL for `cjson.null`.

Python hashes bytes and str completely, with a random key, so similar keys do not collide. The hash of a float can be
predicted, so a number is converted to str before it becomes a key.
"""

import re
from math import inf
from typing import Any, Final

from quorate.node.store.lua.libraries import NULL

SHORT_BYTES_MAX: Final = 64
"""Comparing strings up to this length costs nothing extra."""
NUMBER: Final = re.compile(
    rb"[+-]?(?:(?:\d++\.?\d*+|\.\d++)(?:e[+-]?\d++)?|inf(?:inity)?|nan"
    rb"|(0x(?:[\da-f]++\.?[\da-f]*+|\.[\da-f]++)(?:p[+-]?\d++)?))",
    re.IGNORECASE,
)


class Table:
    """A table. The keys 1 to n are in `array`, where None is a hole. The key n + 1 is in `hash` only if `is_split`."""

    __slots__ = (
        "array",
        "empty_count",
        "field_count",
        "hash",
        "is_readonly",
        "is_split",
        "meta",
        "nodes",
        "order",
        "positions",
    )

    def __init__(self, array: list[Any]) -> None:
        self.array = array
        self.hash: dict[Any, Any] = {}
        self.meta: Table | None = None
        self.is_readonly = False
        # Lua traverses the numbers in `{[1] = a, [2] = b}` like other keys. They stay in `hash` until the table grows.
        self.is_split = False
        # The number of keys in its constructor, which affects their order.
        self.field_count = 0
        # Once it was traversed: the keys of `hash`, also removed ones, and the position of each.
        self.order: list[Any] | None = None
        self.positions: dict[Any, int]
        # From format 4 on, `exact.nodes.Nodes` take the place of those two.
        self.nodes: Any = None
        # This many places at the start of `array` and `order` are known to be empty.
        self.empty_count = 0


_TYPE_NAMES: Final = {type(None): "nil", bool: "boolean", float: "number", bytes: "string", Table: "table"}


def type_name(value: Any) -> str:
    """Return the name of the type of a value."""
    return _TYPE_NAMES.get(type(value)) or ("userdata" if value is NULL else "function")


def is_true(value: Any) -> bool:
    """Return whether a value is neither nil nor false."""
    return value is not None and value is not False


def number_key(number: float) -> str:
    """Return the key of a number in `Table.hash`. Both zeros have the same."""
    return (number + 0.0).hex()


def plain_key(key: Any) -> Any:
    """Return a key of `Table.hash` as the script sees it."""
    return float.fromhex(key) if type(key) is str else key


def parse_number(text: bytes) -> float | None:
    """Return the number in a string, as C's strtod reads it; None if there is none. Complexity: O(bytes)."""
    text = text.partition(b"\0")[0].strip()
    match = NUMBER.fullmatch(text)
    if match is None:
        return None
    try:
        return float.fromhex(text.decode()) if match[1] else float(text)
    except OverflowError:
        return -inf if text[:1] == b"-" else inf


def number_text(number: float) -> bytes:
    """Return a number as Lua prints it. The sign of NaN depends on the processor; this is that of 0/0 on x86."""
    return b"%.14g" % number if number == number else b"-nan"  # noqa: PLR0124
