"""The basic functions, `table` and `math`. Source: Lua 5.1 reference manual, sections 5.1, 5.5 and 5.6."""

import math
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.node.store.lua.libraries import ScriptError
from quorate.node.store.lua.translated.library import Library
from quorate.node.store.lua.translated.runtime import CALLBACK_DEPTH, Runtime, Values, power
from quorate.node.store.lua.translated.values import Table, is_true, plain_key, type_name

_VALUE_COUNT_MAX: Final = 8_000
_DIGITS: Final = re.compile(rb"[+-]?[0-9a-zA-Z]{1,64}")


class Basics(Library):
    """The functions that are global variables."""

    def __init__(self, runtime: Runtime) -> None:
        super().__init__(runtime)
        # The numbers that `tostring` shows in place of addresses. They are cleared after each script.
        self.serial_numbers: dict[Any, int] = {}
        self._lua_next = self._next_pair  # one object each, so that they are equal to themselves as keys
        self._next_item = self._item_after

    def _next_pair(self, table: Any = None, key: Any = None, *_: Any) -> Values:
        return self.runtime.next(self.table(table, 1, "next"), key)

    def _item_after(self, table: Any = None, index: Any = None, *_: Any) -> Values:
        index = self.number(index, 2, "ipairs") + 1.0
        value = self.runtime.raw_get(self.table(table, 1, "ipairs"), index)
        return () if value is None else (index, value)

    def _lua_pairs(self, table: Any = None, *_: Any) -> Values:
        return self._lua_next, self.table(table, 1, "pairs"), None

    def _lua_ipairs(self, table: Any = None, *_: Any) -> Values:
        return self._next_item, self.table(table, 1, "ipairs"), 0.0

    def _lua_type(self, *values: Any) -> Values:
        if not values:
            self.refuse(1, "type", "value expected")
        return (type_name(values[0]).encode(),)

    def _lua_select(self, which: Any = None, *values: Any) -> Values:
        if which == b"#":
            return (float(len(values)),)
        index = self.integer(which, 1, "select")
        if index == 0 or index < -len(values):
            self.refuse(1, "select", "index out of range")
        return values[index - (index > 0) :]

    def _lua_unpack(self, table: Any = None, first: Any = None, last: Any = None, *_: Any) -> Values:
        array = self.table(table, 1, "unpack").array
        first, last = (
            self.integer(first, 2, "unpack", 1),
            self.integer(last, 3, "unpack", int(self.runtime.length(table))),
        )
        if last - first >= _VALUE_COUNT_MAX:
            self.runtime.fail("too many results to unpack")
        if 0 < first <= last <= len(array):
            self.runtime.charge(last - first)
            return tuple(array[first - 1 : last])
        self.runtime.charge(4 * max(last - first, 0))
        return tuple(self.runtime.raw_get(table, float(index)) for index in range(first, last + 1))

    def _lua_rawequal(self, left: Any = None, right: Any = None, *_: Any) -> Values:
        return (self.runtime.raw_equals(left, right),)

    def _lua_rawget(self, table: Any = None, key: Any = None, *_: Any) -> Values:
        return (self.runtime.raw_get(self.table(table, 1, "rawget"), key),)

    def _lua_rawset(self, table: Any = None, key: Any = None, value: Any = None, *_: Any) -> Values:
        self.runtime.check_writable(self.table(table, 1, "rawset"))
        self.runtime.charge(8)
        self.runtime.raw_set(table, key, value)
        return (table,)

    def _lua_getmetatable(self, value: Any = None, *_: Any) -> Values:
        if type(value) is not Table:
            return (False if type(value) is bytes else None,)
        shown = self.runtime.handler(value, b"__metatable")
        return (value.meta if shown is None else shown,)

    def _lua_setmetatable(self, table: Any = None, meta: Any = None, *_: Any) -> Values:
        self.runtime.check_writable(self.table(table, 1, "setmetatable"))
        if meta is not None and type(meta) is not Table:
            self.refuse(2, "setmetatable", "nil or table expected")
        if self.runtime.handler(table, b"__metatable") is not None:
            self.runtime.fail("cannot change a protected metatable")
        table.meta = meta
        return (table,)

    def _lua_collectgarbage(self, *_: Any) -> Values:
        return (0.0,)

    def _lua_tonumber(self, value: Any = None, base: Any = None, *_: Any) -> Values:
        base = self.integer(base, 2, "tonumber", 10)
        if base == 10:
            return (self.runtime.to_number(value),)
        text = self.text(value, 1, "tonumber")
        if not 2 <= base <= 36:
            self.refuse(2, "tonumber", "base out of range")
        self.runtime.charge(24 + len(text) // 8)
        text = text.strip().lower()
        digits = text.lstrip(b"+-").removeprefix(b"0x" if base == 16 else b"")
        if not (_DIGITS.fullmatch(text) and digits and int(chr(max(digits)), 36) < base):
            return (None,)
        number = min(int(digits, base), (1 << 64) - 1)  # as C's strtoul
        return (float(-number % (1 << 64) if text[:1] == b"-" else number),)

    def _lua_tostring(self, value: Any = None, *_: Any) -> Values:
        if (text := self.runtime.to_text(value)) is not None:
            return (text,)
        if value is None or type(value) is bool:
            return (b"nil" if value is None else b"true" if value else b"false",)
        if (handler := self.runtime.handler(value, b"__tostring")) is not None:
            return (self.runtime.first(handler, value),)
        self.runtime.charge(32)
        number = self.serial_numbers.setdefault(value, len(self.serial_numbers) + 1)
        return (b"%b: 0x%08x" % (type_name(value).encode(), number),)

    def _lua_error(self, problem: Any = None, level: Any = None, *_: Any) -> Values:
        level, text = self.integer(level, 2, "error", 1), self.runtime.to_text(problem)
        if text is not None and level > 0:
            problem = self.runtime.join([self.runtime.where(level), text])
        raise ScriptError(problem)

    def _lua_assert(self, *values: Any) -> Values:
        if values and is_true(values[0]):
            return values
        return self._lua_error(values[1] if len(values) > 1 and is_true(values[1]) else b"assertion failed!")

    def _lua_pcall(self, function: Any = None, *arguments: Any) -> Values:
        runtime, depth = self.runtime, self.runtime.depth
        try:
            return True, *runtime.spread(runtime.call(function, *arguments))
        except ScriptError as error:
            problem = error.args[0]
        unwound_count, runtime.depth = runtime.depth - depth, depth
        runtime.charge(64 + unwound_count * (8 + len(runtime.lines) // 8))
        message = problem.hash.get(b"err") if type(problem) is Table else None
        return False, message if is_true(message) else problem

    def _lua_xpcall(self, function: Any = None, handler: Any = None, *_: Any) -> Values:
        results = self._lua_pcall(function)
        return results if results[0] else (False, *self._lua_pcall(handler, results[1])[1:2])


class Tables(Library):
    """The library `table`."""

    def _length(self, table: Any, name: str) -> int:
        if self.table(table, 1, name).is_split and name in ("insert", "remove", "sort"):
            self.runtime.merge(table)
        return int(self.runtime.length(table))

    def _lua_getn(self, table: Any = None, *_: Any) -> Values:
        return (float(self._length(table, "getn")),)

    def _lua_maxn(self, table: Any = None, *_: Any) -> Values:
        order = self.runtime.order_of(self.table(table, 1, "maxn"))
        self.runtime.charge(len(table.array) + 8 * len(order))
        last = next((at for at in range(len(table.array), 0, -1) if table.array[at - 1] is not None), 0)
        return (max([float(last), *(plain_key(key) for key in order if type(key) is str and key in table.hash)]),)

    def _lua_insert(self, table: Any = None, *arguments: Any) -> Values:
        runtime, length = self.runtime, self._length(table, "insert")
        runtime.check_writable(table)
        if len(arguments) not in (1, 2):
            runtime.fail("wrong number of arguments to 'insert'")
        runtime.credit -= 12
        position = length + 1 if len(arguments) == 1 else self.integer(arguments[0], 2, "insert")
        if 0 < position <= length == len(table.array):
            runtime.charge((length - position) // 32)
            table.array.insert(position - 1, arguments[-1])
            runtime.append(table, table.array.pop())
            return ()
        runtime.charge(16 * max(length + 1 - position, 0))
        for index in range(length, position - 1, -1):
            runtime.raw_set(table, index + 1.0, runtime.raw_get(table, float(index)))
        runtime.raw_set(table, float(position), arguments[-1])
        return ()

    def _lua_remove(self, table: Any = None, position: Any = None, *_: Any) -> Values:
        length = self._length(table, "remove")
        position = self.integer(position, 2, "remove", length)
        if not 0 < position <= length:
            return ()
        array = table.array
        self.runtime.charge(8 + (len(array) - position) // 16)
        value, table.empty_count = array.pop(position - 1), 0
        if length <= len(array):  # the items after a hole keep their keys
            array.insert(length - 1, None)
        return (value,)

    def _lua_concat(
        self, table: Any = None, separator: Any = None, first: Any = None, last: Any = None, *_: Any
    ) -> Values:
        runtime, length = self.runtime, self._length(table, "concat")
        separator = b"" if separator is None else self.text(separator, 2, "concat")
        pieces: list[bytes] = []
        for index in range(self.integer(first, 3, "concat", 1), self.integer(last, 4, "concat", length) + 1):
            runtime.charge(8)
            if (piece := runtime.to_text(runtime.raw_get(table, float(index)))) is None:
                runtime.fail(f"invalid value (at index {index}) in table for 'concat'")
            pieces += separator, piece
        return (runtime.join(pieces[1:]),)

    def _lua_sort(self, table: Any = None, function: Any = None, *_: Any) -> Values:
        runtime, length = self.runtime, self._length(table, "sort")
        if function is not None and not callable(function):
            self.refuse(2, "sort", f"function expected, got {type_name(function)}")
        runtime.charge(64 + 6 * length)
        items = table.array[:length]
        if function is None and all(type(item) is bytes for item in items):
            runtime.charge(length.bit_length() * (2 * length + sum(map(len, items)) // 256))
            items.sort()
        elif function is None and all(type(item) is float and not math.isnan(item) for item in items):
            runtime.charge(length.bit_length() * length)
            items.sort()
        else:
            runtime.depth += 3 * CALLBACK_DEPTH  # keeps nested sorts below Lua's own limit
            items = runtime.native.sort(items, partial(self._is_less, function))
            runtime.depth -= 3 * CALLBACK_DEPTH
            if items is None:
                runtime.fail("invalid order function for sorting")
        if len(table.array) < length:
            runtime.fail("invalid order function for sorting")  # it removed items
        table.array[:length], table.empty_count = items, 0
        return ()

    def _is_less(self, function: Any, left: Any, right: Any) -> bool:
        self.runtime.charge(16)
        if function is None:
            return self.runtime.is_less(left, right)
        return is_true(self.runtime.first(function, left, right))


def _rounded(rounding: Callable[[float], int], number: float) -> float:
    return math.copysign(rounding(number), number) if abs(number) < 2.0**52 else number


def _logarithm(function: Callable[[float], float], number: float) -> float:
    return function(number) if number else -math.inf


_UNARY: Final[dict[str, Callable[[float], float]]] = {
    **{
        name: getattr(math, name)
        for name in ["acos", "asin", "atan", "cos", "cosh", "exp", "sin", "sinh", "sqrt", "tan", "tanh"]
    },
    "abs": abs,
    "ceil": partial(_rounded, math.ceil),
    "floor": partial(_rounded, math.floor),
    "deg": lambda radians: radians / (math.pi / 180),
    "rad": lambda degrees: degrees * (math.pi / 180),
    "log": partial(_logarithm, math.log),
    "log10": partial(_logarithm, math.log10),
}
_BINARY: Final[dict[str, Callable[[float, float], float]]] = {
    "atan2": math.atan2,
    "fmod": math.fmod,
    "mod": math.fmod,
    "pow": power,
    "ldexp": lambda fraction, exponent: math.ldexp(fraction, int(max(-9999.0, min(9999.0, exponent)))),
}


class Mathematics(Library):
    """The library `math`, without its random numbers."""

    def functions(self) -> dict[bytes, Callable[..., Values]]:
        """Return the functions by name."""
        return super().functions() | {name.encode(): partial(self._apply, name) for name in _UNARY | _BINARY}

    def _apply(self, name: str, first: Any = None, second: Any = None, *_: Any) -> Values:
        number = self.number(first, 1, name)
        self.runtime.credit -= 6 if abs(number) < 1e20 else 200
        try:
            if name in _UNARY:
                return (_UNARY[name](number),)
            self.runtime.credit -= 32
            return (_BINARY[name](number, self.number(second, 2, name)),)
        except ValueError:
            return (math.nan,)
        except OverflowError:
            return (math.inf if name == "cosh" else math.copysign(math.inf, number),)

    def _numbers(self, name: str, values: Values) -> list[float]:
        self.runtime.charge(6 + 2 * len(values))
        return [self.number(value, position, name) for position, value in enumerate(values or (None,), 1)]

    def _lua_max(self, *values: Any) -> Values:
        return (max(self._numbers("max", values)),)

    def _lua_min(self, *values: Any) -> Values:
        return (min(self._numbers("min", values)),)

    def _lua_modf(self, value: Any = None, *_: Any) -> Values:
        return math.modf(self.number(value, 1, "modf"))[::-1]

    def _lua_frexp(self, value: Any = None, *_: Any) -> Values:
        fraction, exponent = math.frexp(self.number(value, 1, "frexp"))
        return fraction, float(exponent)
