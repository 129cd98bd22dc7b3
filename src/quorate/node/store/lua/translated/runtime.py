"""The operations of a translated script. Source: Lua 5.1 reference manual, section 2.8.

Work is counted in steps: about 40 ns, or 8 bytes of memory. The translated line pays for the usual case of an
operation, and the method pays for the rest. No cost may depend on an address, a hash or an earlier script.
"""

import math
import operator
import sys
from collections.abc import Callable, Sequence
from functools import partial
from types import FrameType
from typing import Any, Final, NoReturn, TypeAlias

from quorate.base.common.reply import CommandError
from quorate.node.store.lua.libraries import ScriptError
from quorate.node.store.lua.translated.native import ORDERED_KEY_COUNT_MAX, NativeLua
from quorate.node.store.lua.translated.values import (
    SHORT_BYTES_MAX,
    Table,
    is_true,
    number_key,
    number_text,
    parse_number,
    plain_key,
    type_name,
)

Values: TypeAlias = tuple[Any, ...]

DEPTH_MAX: Final = 1_000
"""Nested calls."""
CALLBACK_DEPTH: Final = 5
"""A call from a library or of a metamethod counts as this many, because it uses more of the stack."""
_CREDIT: Final = 4_096
_CHAIN_LENGTH_MAX: Final = 100
# A table with fewer keys is put into Lua's order again after each new key. A larger one gets new keys at the end.
_REORDERED_COUNT_MAX: Final = 16
_ORDERED_KEY_BYTES_MAX: Final = 256


def _divide(left: float, right: float) -> float:
    return left / right if right else left * math.copysign(math.inf, right)


def _modulo(left: float, right: float) -> float:
    quotient = left / right if right else math.nan
    return left - (math.floor(quotient) if -1e16 < quotient < 1e16 else quotient) * right


def power(base: float, exponent: float) -> float:
    """Return what C's pow returns."""
    try:
        return math.pow(base, exponent)
    except OverflowError, ValueError:
        if base < 0 and exponent % 1:
            return math.nan
        return math.copysign(math.inf, base) if exponent % 2 == 1 else math.inf


ARITHMETIC: Final[dict[str, tuple[Callable[[float, float], float], bytes]]] = {
    "+": (operator.add, b"__add"),
    "-": (operator.sub, b"__sub"),
    "*": (operator.mul, b"__mul"),
    "/": (_divide, b"__div"),
    "%": (_modulo, b"__mod"),
    "^": (power, b"__pow"),
}


class Runtime:
    """Operations, and the meter. `spend` receives the steps, and raises CommandError to stop the script."""

    __slots__ = ("_spend", "credit", "depth", "lines", "native", "strings")

    def __init__(self, spend: Callable[[int], None]) -> None:
        self._spend = spend
        self.native = NativeLua()
        # The methods of strings.
        self.strings = Table([])
        self.credit = _CREDIT
        self.depth = 0
        # For each line of the running translation, the line of the script.
        self.lines: Sequence[int] = ()

    def reset(self, lines: Sequence[int]) -> None:
        """Begin a script."""
        self.credit, self.depth, self.lines = _CREDIT, 0, lines

    def charge(self, step_count: int) -> None:
        """Pay for work."""
        self.credit -= step_count
        if self.credit < 0:
            self.settle()

    def settle(self) -> None:
        """Report the steps since the last report."""
        step_count, self.credit = _CREDIT - self.credit, _CREDIT
        self._spend(step_count)

    def overflow(self) -> NoReturn:
        """Stop a script whose calls are nested too deeply."""
        raise CommandError("ERR", "stack overflow")

    def where(self, level: int = 1) -> bytes:
        """Return the position of a running function for an error message; level 1 is the innermost."""
        self.charge(64 + CALLBACK_DEPTH * min(level, self.depth))
        frame: FrameType | None = sys._getframe()
        while frame is not None and 0 < level <= self.depth:
            if frame.f_globals.get("R") is self and (level := level - 1) == 0:
                self.charge(len(self.lines) // 2)  # Python finds a line by reading the table of the whole function
                return b"user_script:%d: " % self.lines[frame.f_lineno - 1]
            frame = frame.f_back
        return b""

    def fail(self, message: str) -> NoReturn:
        """Raise an error that the script can catch."""
        raise ScriptError(self.where() + message.encode("latin-1"))

    def _refuse(self, action: str, value: Any, label: str) -> NoReturn:
        kind = f"a {type_name(value)} value"
        self.fail(f"attempt to {action} {label} ({kind})" if label else f"attempt to {action} {kind}")

    def spread(self, values: Values) -> Values:
        """Pay for copying any number of values."""
        self.charge(2 + 2 * len(values))
        return values

    def handler(self, value: Any, event: bytes) -> Any:
        """Return a metamethod, or None."""
        return value.meta.hash.get(event) if type(value) is Table and value.meta is not None else None

    def callee(self, value: Any, label: str = "") -> Any:
        """Return the function that a call of a value runs."""
        if callable(value):
            return value
        handler = self.handler(value, b"__call")
        if not callable(handler):
            self._refuse("call", value, label)
        return partial(self.call, handler, value)

    def call(self, function: Any, *arguments: Any) -> Values:
        """Call a value from a library, or as a metamethod."""
        self.charge(16 + len(arguments))
        self.depth += CALLBACK_DEPTH
        if self.depth > DEPTH_MAX:
            self.overflow()
        results: Values = self.callee(function)(*arguments)
        self.depth -= CALLBACK_DEPTH
        return results

    def first(self, function: Any, *arguments: Any) -> Any:
        """Return the first result of a call."""
        results = self.call(function, *arguments)
        return results[0] if results else None

    def to_number(self, value: Any) -> float | None:
        """Return a number, or the number in a string."""
        if type(value) is bytes:
            self.charge(16 + len(value) // 2)
            return parse_number(value)
        return value if type(value) is float else None

    def to_text(self, value: Any) -> bytes | None:
        """Return a string, or a number as a string."""
        if type(value) is float:
            self.charge(10 if 1e-20 < abs(value) < 1e20 or not value else 100)
            return number_text(value)
        return value if type(value) is bytes else None

    def bounds(self, *bounds: Any) -> tuple[float, float, float]:
        """Return the counter before the first round of a `for`, its limit and its step."""
        first, last, step = map(self.to_number, bounds)
        if first is None or last is None or step is None:
            name = "initial value" if first is None else "limit" if last is None else "step"
            self.fail(f"'for' {name} must be a number")
        return first - step, last, step

    def calculate(self, symbol: str, left: Any, right: Any, left_label: str, right_label: str) -> Any:
        """Return the result of an arithmetic operator."""
        operation, event = ARITHMETIC[symbol]
        self.credit -= 6
        if type(left) is type(right) is float:
            return operation(left, right)
        first, second = self.to_number(left), self.to_number(right)
        if first is not None and second is not None:
            return operation(first, second)
        if (handler := self._either_handler(left, right, event)) is None:
            self._refuse("perform arithmetic on", *((left, left_label) if first is None else (right, right_label)))
        return self.first(handler, left, right)

    def _either_handler(self, left: Any, right: Any, event: bytes) -> Any:
        handler = self.handler(left, event)
        return self.handler(right, event) if handler is None else handler

    def _shared_handler(self, left: Any, right: Any, event: bytes) -> Any:
        handler = self.handler(left, event)
        return handler if handler is self.handler(right, event) and callable(handler) else None

    def negate(self, value: Any, label: str) -> Any:
        """Return `-value`."""
        if (number := self.to_number(value)) is not None:
            return -number
        if (handler := self.handler(value, b"__unm")) is None:
            self._refuse("perform arithmetic on", value, label)
        return self.first(handler, value, value)

    def raw_equals(self, left: Any, right: Any) -> bool:
        """Compare without metamethods."""
        if type(left) is bytes and len(left) > SHORT_BYTES_MAX:
            self.charge(len(left) // 256)
        return type(left) is type(right) and bool(left == right)

    def equals(self, left: Any, right: Any) -> bool:
        """Return `left == right`."""
        if type(left) is not Table or left is right or left.meta is None:
            return self.raw_equals(left, right)
        self.credit -= 6
        handler = self._shared_handler(left, right, b"__eq")
        return handler is not None and is_true(self.first(handler, left, right))

    def is_less(self, left: Any, right: Any, or_equal: bool = False) -> bool:  # noqa: FBT001, FBT002
        """Return `left < right`, or `left <= right`."""
        if type(left) is type(right) and type(left) in (float, bytes):
            self.charge(5 + (len(left) // 256 if type(left) is bytes else 0))
            return bool(left <= right if or_equal else left < right)
        if handler := self._shared_handler(left, right, b"__le" if or_equal else b"__lt"):
            return is_true(self.first(handler, left, right))
        if or_equal and (handler := self._shared_handler(left, right, b"__lt")):
            return not is_true(self.first(handler, right, left))
        first, second = type_name(left), type_name(right)
        return self.fail(
            "attempt to compare " + (f"two {first} values" if first == second else f"{first} with {second}")
        )

    def join(self, pieces: list[bytes]) -> bytes:
        """Pay for a string, and then build it."""
        self.charge(4 + sum(map(len, pieces)) // 8)
        return b"".join(pieces)

    def concatenate(self, values: list[Any], labels: tuple[str, ...]) -> Any:
        """Return the result of a chain of `..`."""
        texts: list[Any] = [value if type(value) is bytes else self.to_text(value) for value in values]
        if None not in texts:
            return self.join(texts)
        right = values.pop()
        for at in reversed(range(len(values))):
            left, right_text = texts[at], self.to_text(right)
            if left is not None and right_text is not None:
                right = self.join([left, right_text])
            elif (handler := self._either_handler(values[at], right, b"__concat")) is not None:
                right = self.first(handler, values[at], right)
            else:
                self._refuse("concatenate", *((values[at], labels[at]) if left is None else (right, labels[at + 1])))
        return right

    def length(self, value: Any, label: str = "") -> float:
        """Return `#value`."""
        if type(value) is bytes:
            return float(len(value))
        if type(value) is not Table:
            self._refuse("get length of", value, label)
        array = value.array
        if not array or array[-1] is not None:
            length = float(len(array))
            while value.is_split and self._hashed(length + 1) in value.hash:
                length += 1
            return length
        filled, empty = 0, len(array)
        self.charge(3 * empty.bit_length())
        while empty - filled > 1:
            middle = (filled + empty) // 2
            filled, empty = (filled, middle) if array[middle - 1] is None else (middle, empty)
        return float(filled)

    def _hashed(self, key: Any) -> Any:
        """Return the key in `Table.hash`, and pay for hashing and comparing it."""
        if type(key) is float:
            self.credit -= 8
            return number_key(key)
        if type(key) is bytes and len(key) > SHORT_BYTES_MAX:
            self.charge(len(key) // 64)
        return key

    def raw_get(self, table: Table, key: Any) -> Any:
        """Read without metamethods."""
        if type(key) is float and 0.0 < key <= len(table.array) and key.is_integer():
            return table.array[int(key) - 1]
        return table.hash.get(self._hashed(key)) if table.hash else None

    def get(self, table: Any, key: Any, label: str = "") -> Any:
        """Return `table[key]`."""
        if type(table) is Table and ((value := self.raw_get(table, key)) is not None or table.meta is None):
            self.credit -= 2
            return value
        for _ in range(_CHAIN_LENGTH_MAX):
            self.charge(8)
            if type(table) is bytes:
                return self.raw_get(self.strings, key)
            if type(table) is not Table:
                self._refuse("index", table, label)
            if (value := self.raw_get(table, key)) is not None or (handler := self.handler(table, b"__index")) is None:
                return value
            if callable(handler):
                return self.first(handler, table, key)
            table, label = handler, ""
        return self.fail("loop in gettable")

    def check_writable(self, table: Table) -> None:
        """Refuse to change the globals or a library."""
        if table.is_readonly:
            self.fail("Attempt to modify a readonly table")

    def raw_set(self, table: Table, key: Any, value: Any) -> None:
        """Write without metamethods, to a table that is not read-only."""
        if table.is_split and value is not None and self.raw_get(table, key) is None:
            self.merge(table)
        array = table.array
        if type(key) is float and 0.0 < key <= len(array) + (not table.is_split) and key.is_integer():
            at = int(key) - 1
            if at == len(array):
                if value is not None:
                    self.append(table, value)
            elif value is None and at == len(array) - 1 and (at == 0 or array[at - 1] is not None):
                array.pop()
                table.empty_count = 0
            else:
                array[at] = value
                if value is not None:
                    table.empty_count = 0
        elif key is None or key != key:  # noqa: PLR0124
            self.fail("table index is " + ("nil" if key is None else "NaN"))
        elif value is None:
            table.hash.pop(self._hashed(key), None)
        else:
            if (key := self._hashed(key)) not in table.hash:
                self.credit -= 6
                if table.order is not None:
                    self._add_to_order(table, table.order, key)
            table.hash[key] = value

    def append(self, table: Table, value: Any) -> None:
        """Add a value after the end of the array, and move the following keys there."""
        table.array.append(value)
        self.merge(table)

    def merge(self, table: Table) -> None:
        """Move the keys that follow the array there."""
        table.empty_count, table.is_split = 0, False
        while table.hash and (value := table.hash.pop(self._hashed(len(table.array) + 1.0), None)) is not None:
            table.array.append(value)
            table.order = None

    def set(self, table: Any, key: Any, value: Any, label: str = "") -> None:
        """Do `table[key] = value`."""
        if type(table) is Table and table.meta is None:
            self.raw_set(table, key, value)
            return
        for _ in range(_CHAIN_LENGTH_MAX):
            self.charge(12)
            if type(table) is not Table:
                self._refuse("index", table, label)
            self.check_writable(table)
            handler = self.handler(table, b"__newindex")
            if handler is None or self.raw_get(table, key) is not None:
                self.raw_set(table, key, value)
                return
            if callable(handler):
                self.call(handler, table, key, value)
                return
            table, label = handler, ""
        self.fail("loop in settable")

    def listed(self, items: list[Any]) -> Table:
        """Return a table with these items."""
        return Table(items)

    def fill(self, table: Table, fields: Values) -> Table:
        """Add the keys and values of a constructor. Its items without a key have precedence."""
        table.field_count, item_count = len(fields) // 2, len(table.array)
        for key, value in zip(fields[::2], fields[1::2], strict=True):
            if type(key) is float and key == item_count + 1 and value is not None:
                table.hash[self._hashed(key)] = value
            elif not (type(key) is float and 0.0 < key <= item_count and key.is_integer()):
                self.raw_set(table, key, value)
        table.is_split = number_key(item_count + 1.0) in table.hash
        return table

    def _add_to_order(self, table: Table, order: list[Any], key: Any) -> None:
        table.empty_count = 0
        if len(table.hash) < _REORDERED_COUNT_MAX or len(order) > 2 * len(table.hash):
            table.order = None
        elif key not in table.positions:
            self.credit -= 12
            table.positions[key] = len(order)
            order.append(key)

    def order_of(self, table: Table) -> list[Any]:
        """Return the keys of `Table.hash` in the order of a traversal, maybe with removed ones.

        Scripts should not depend on that order, but it shows in encoded JSON. So it is that of Lua where that is cheap.
        """
        if table.is_readonly or (table.order is None and not table.hash):
            return []  # all scripts share the read-only tables, so none may leave a trace in them
        if table.order is None:
            self.charge(16 + 16 * len(table.hash))
            table.hash = dict(table.hash.items())  # frees the places of removed keys, which a traversal would visit
            order = list(table.hash)
            if 1 < len(order) <= ORDERED_KEY_COUNT_MAX and all(
                type(key) in (str, bool) or (type(key) is bytes and len(key) <= _ORDERED_KEY_BYTES_MAX) for key in order
            ):
                self.charge(64 + len(order) ** 2 // 32)
                order = [order[at] for at in self.native.key_order(list(map(plain_key, order)), table.field_count)]
            table.order, table.positions = order, {key: at for at, key in enumerate(order)}
        return table.order

    def next(self, table: Table, key: Any) -> Values:
        """Return the key after a given one with its value, or nil."""
        array = table.array
        if key is None:
            start = table.empty_count
        elif type(key) is float and 0.0 < key <= len(array) and key.is_integer():
            start = int(key)
        elif table.order is not None and (known := table.positions.get(self._hashed(key))) is not None:
            start = len(array) + known + 1
        else:
            start = self._position_after(table, key)
        for at in range(start, len(array)):
            if array[at] is not None:
                return self._found(table, key, start, at, (at + 1.0, array[at]))
        order = self.order_of(table)
        for at in range(max(start - len(array), 0), len(order)):
            if (
                value := table.hash.get(self._hashed(order[at]) if type(order[at]) is bytes else order[at])
            ) is not None:
                return self._found(table, key, start, len(array) + at, (plain_key(order[at]), value))
        return self._found(table, key, start, len(array) + len(order), (None,))

    def _position_after(self, table: Table, key: Any) -> int:
        if (
            table.order is None
            and self.order_of(table)
            and (known := table.positions.get(self._hashed(key))) is not None
        ):
            return len(table.array) + known + 1
        if not (type(key) is float and key > 0 and key.is_integer()):
            self.fail("invalid key to 'next'")
        return len(table.array)  # the end of the array was removed during the traversal

    def _found(self, table: Table, key: Any, start: int, at: int, results: Values) -> Values:
        self.charge(14 + 3 * max(at - start, 0))
        if key is None:
            table.empty_count = at
        return results
