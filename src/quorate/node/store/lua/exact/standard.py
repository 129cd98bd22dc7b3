"""Lua's own libraries. Source: Lua 5.1 reference manual, section 5, and the replies of Redis 7.0."""

import math
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn

from quorate.node.store.lua.exact.runtime import ExactRuntime
from quorate.node.store.lua.libraries import NULL, ScriptError
from quorate.node.store.lua.translated.basics import Basics, Mathematics, Tables
from quorate.node.store.lua.translated.library import Library
from quorate.node.store.lua.translated.matching import Matcher
from quorate.node.store.lua.translated.runtime import Values
from quorate.node.store.lua.translated.strings import SPECIAL, Strings
from quorate.node.store.lua.translated.values import Table, type_name

# The functions that tell nil from a missing argument, with the number that they need.
_ARGUMENT_COUNTS: Final = {
    **dict.fromkeys((b"assert", b"getmetatable", b"pcall", b"tonumber", b"tostring"), 1),
    **dict.fromkeys((b"rawequal", b"rawget", b"setmetatable", b"xpcall"), 2),
    b"rawset": 3,
}
_COLLECTOR_RESULTS: Final = {b"stop": 0.0, b"restart": 0.0, b"collect": 0.0, b"count": 0.0, b"step": False}
_WITH_POSITIONS: Final = ("sub", "byte", "find", "match", "unpack_limit")
_RANDOM_MAX: Final = (1 << 31) - 1


def to_long(number: float) -> int:
    """Convert a number as C does on x86-64."""
    return int(number) if -(2.0**63) <= number < 2.0**63 else -(1 << 63)


def to_int(number: int) -> int:
    """Return the low 32 bits of a number, with a sign."""
    return (number + (1 << 31)) % (1 << 32) - (1 << 31)


def c_string(text: bytes) -> bytes:
    """Return what a function of C sees of a string."""
    return text.partition(b"\0")[0]


class ExactLibrary(Library):
    """Checks arguments as Lua does."""

    runtime: ExactRuntime

    def refuse(self, position: int, name: str, problem: str) -> NoReturn:
        """Raise the error for an argument. Lua knows no name for a function that `pcall` calls."""
        super().refuse(position, name if self.runtime.where() else "?", problem)

    def integer(self, value: Any, position: int, name: str, default: int | None = None) -> int:
        """Convert an argument to an integer, or return the default for nil. Only positions in strings have 64 bits."""
        if value is None and default is not None:
            return default
        self.runtime.credit -= 4
        number = to_long(self.number(value, position, name))
        return number if -(1 << 31) <= number < 1 << 31 or name in _WITH_POSITIONS else to_int(number)


class ExactBasics(ExactLibrary, Basics):
    """The functions that are global variables."""

    # The metatable of strings.
    of_strings: Table

    def functions(self) -> dict[bytes, Callable[..., Values]]:
        """Return the functions by name."""
        found = super().functions()
        return found | {name: partial(self._counted, name, found[name]) for name in _ARGUMENT_COUNTS}

    def _counted(self, name: bytes, function: Callable[..., Values], *values: Any) -> Values:
        if len(values) < _ARGUMENT_COUNTS[name]:
            self.refuse(len(values) + 1, name.decode(), "value expected")
        return function(*values)

    def _lua_select(self, which: Any = None, *values: Any) -> Values:
        return super()._lua_select(b"#" if type(which) is bytes and which[:1] == b"#" else which, *values)

    def _lua_getmetatable(self, value: Any = None, *_: Any) -> Values:
        if type(value) is Table and value.is_readonly and self.runtime.handler(value, b"__index") is None:
            return (None,)
        return (self.of_strings,) if type(value) is bytes else super()._lua_getmetatable(value)

    def _lua_collectgarbage(self, option: Any = None, size: Any = None, *_: Any) -> Values:
        if option is not None and option not in _COLLECTOR_RESULTS:
            self.refuse(1, "collectgarbage", "invalid option")
        self.integer(size, 2, "collectgarbage", 0)
        return (_COLLECTOR_RESULTS[option or b"collect"],)

    def _lua_tonumber(self, value: Any = None, base: Any = None, *_: Any) -> Values:
        if base is None:
            return (self.runtime.to_number(value),)
        self.runtime.charge(len(value) // 8 if type(value) is bytes else 0)
        return super()._lua_tonumber(c_string(value) if type(value) is bytes else value, base)

    def _lua_tostring(self, value: Any = None, *_: Any) -> Values:
        return (b"userdata: (nil)",) if value is NULL else super()._lua_tostring(value)

    def _lua_assert(self, *values: Any) -> Values:
        if len(values) > 1 and values[1] is not None and (values[0] is None or values[0] is False):
            self.text(values[1], 2, "assert")
        return super()._lua_assert(*values)

    def _attempt(self, function: Any, *arguments: Any) -> Values:
        runtime, depth = self.runtime, self.runtime.depth
        try:
            return True, *runtime.protected(function, arguments)
        except ScriptError as error:
            problem = error.args[0]
        unwound_count, runtime.depth = runtime.depth - depth, depth
        runtime.charge(64 + unwound_count * (8 + len(runtime.lines) // 8))
        return False, problem

    def _lua_pcall(self, function: Any = None, *arguments: Any) -> Values:
        results = self._attempt(function, *arguments)
        if results[0] or type(results[1]) is not Table:
            return results
        message = self.runtime.get(results[1], b"err")
        return (False, message) if type(message) in (bytes, float) else (*results, message)

    def _lua_xpcall(self, function: Any = None, handler: Any = None, *_: Any) -> Values:
        if (results := self._attempt(function))[0]:
            return results
        is_handled, problem, *_more = *self._attempt(handler if callable(handler) else None, results[1]), None
        return False, problem if is_handled else b"error in error handling"


class ExactTables(ExactLibrary, Tables):
    """The library `table`."""

    def _lua_maxn(self, table: Any = None, *_: Any) -> Values:
        pairs = self.runtime.pairs(self.table(table, 1, "maxn"))
        return (max([0.0, *(key for key, _value in pairs if type(key) is float)]),)

    def _move(self, table: Table, source: int, target: int) -> None:
        self.runtime.charge(16)
        self.runtime.raw_set(table, float(target), self.runtime.raw_get(table, float(source)))

    def _lua_insert(self, table: Any = None, *arguments: Any) -> Values:
        runtime, end = self.runtime, self._length(table, "insert") + 1
        runtime.check_writable(table)
        if len(arguments) not in (1, 2):
            runtime.fail("wrong number of arguments to 'insert'")
        runtime.credit -= 12
        position = end if len(arguments) == 1 else self.integer(arguments[0], 2, "insert")
        while end > position and (end > len(table.array) or position < 1):
            self._move(table, end - 1, end)
            end -= 1
        if end > position:
            runtime.charge((len(table.array) - position) // 32)
            table.array.insert(position - 1, table.array.pop(end - 1))
        runtime.raw_set(table, float(position), arguments[-1])
        return ()

    def _lua_remove(self, table: Any = None, position: Any = None, *_: Any) -> Values:
        runtime, length = self.runtime, self._length(table, "remove")
        position = self.integer(position, 2, "remove", length)
        if not 0 < position <= length:
            return ()
        runtime.credit -= 12
        value, table.empty_count = runtime.raw_get(table, float(position)), 0
        if position < (last := min(length, len(table.array))):
            runtime.charge((len(table.array) - position) // 32)
            del table.array[position - 1]
            table.array.insert(last - 1, table.array[last - 2])
        for index in range(max(position, last), length):
            self._move(table, index + 1, index)
        runtime.raw_set(table, float(length), None)
        return (value,)

    def _lua_sort(self, table: Any = None, function: Any = None, *_: Any) -> Values:
        runtime, length = self.runtime, self._length(table, "sort")
        runtime.charge(8 * length)
        copy = Table([runtime.raw_get(table, at + 1.0) for at in range(length)])
        super()._lua_sort(copy, function)
        for at, item in enumerate(copy.array):
            runtime.raw_set(table, at + 1.0, item)
        return ()

    def _visit(self, name: str, pairs: Any, function: Any) -> Values:
        if not callable(function):
            self.refuse(2, name, f"function expected, got {type_name(function)}")
        for pair in pairs:
            if (result := self.runtime.first(function, *pair)) is not None:
                return (result,)
        return ()

    def _lua_foreach(self, table: Any = None, function: Any = None, *_: Any) -> Values:
        return self._visit("foreach", self.runtime.pairs(self.table(table, 1, "foreach")), function)

    def _lua_foreachi(self, table: Any = None, function: Any = None, *_: Any) -> Values:
        keys = map(float, range(1, self._length(table, "foreachi") + 1))
        return self._visit("foreachi", ((key, self.runtime.raw_get(table, key)) for key in keys), function)


class ExactMathematics(ExactLibrary, Mathematics):
    """The library `math`. Its random numbers are those of POSIX' `lrand48`, as in Redis."""

    def __init__(self, runtime: ExactRuntime, draw_seed: Callable[[], int]) -> None:
        super().__init__(runtime)
        self._draw_seed = draw_seed
        # None until the current script needs it.
        self.random_state: int | None = None

    def _apply(self, name: str, first: Any = None, second: Any = None, *_: Any) -> Values:
        return super()._apply(name, first, float(self.integer(second, 2, name)) if name == "ldexp" else second)

    def _lua_randomseed(self, seed: Any = None, *_: Any) -> Values:
        self.random_state = self.integer(seed, 1, "randomseed") << 16 | 0x330E
        return ()

    def _lua_random(self, *values: Any) -> Values:
        self.runtime.credit -= 24
        state = self._draw_seed() if self.random_state is None else self.random_state
        self.random_state = (state * 0x5DEECE66D + 0xB) % (1 << 48)
        fraction = (self.random_state >> 17) % _RANDOM_MAX / _RANDOM_MAX
        if not values:
            return (fraction,)
        if len(values) > 2:
            self.runtime.fail("wrong number of arguments")
        low, high = [1, *(self.integer(value, at, "random") for at, value in enumerate(values, 1))][-2:]
        if low > high:
            self.refuse(len(values), "random", "interval is empty")
        return (float(math.floor(fraction * to_int(high - low + 1)) + low),)


class ExactStrings(ExactLibrary, Strings):
    """The library `string`."""

    def functions(self) -> dict[bytes, Callable[..., Values]]:
        """Return the functions by name."""
        found = super().functions()
        return found | {b"gfind": found[b"gmatch"]}

    def _allocated(self, values: Values) -> Values:
        self.runtime.allocate(sum([len(value) for value in values if type(value) is bytes]))
        return values

    def _slice(self, subject: bytes, first: int, last: int) -> bytes:
        self.runtime.allocate(len(piece := super()._slice(subject, first, last)))
        return piece

    def _paid_text(self, value: Any, name: str) -> bytes:
        self.runtime.allocate(len(text := super()._paid_text(value, name)))
        return text

    def _captures(self, matcher: Matcher, subject: bytes, start: int, stop: int) -> Values:
        return self._allocated(super()._captures(matcher, subject, start, stop))

    def _matcher(self, subject: bytes, pattern: Any, name: str, *, may_anchor: bool = True) -> Matcher:
        if (size_bytes := len(self.text(pattern, 2, name))) > 128 or name == "gmatch":  # others share a cached one
            self.runtime.allocate(512 + (512 * size_bytes if size_bytes > 128 else 0))
        return super()._matcher(subject, pattern, name, may_anchor=may_anchor)

    def _lua_rep(self, piece: Any = None, count: Any = None, *_: Any) -> Values:
        piece, count = self.text(piece, 1, "rep"), max(self.integer(count, 2, "rep"), 0)
        self.runtime.allocate(len(piece) * count)
        return super()._lua_rep(piece, float(count))

    def _lua_find(
        self, subject: Any = None, pattern: Any = None, first: Any = None, plain: Any = None, *_: Any
    ) -> Values:
        is_plain = type(pattern) is bytes and b"\0" in pattern and not SPECIAL.search(c_string(pattern))
        return self._allocated(super()._lua_find(subject, pattern, first, is_plain or plain))

    def _replacer(self, replacement: Any) -> Callable[[bytes, Values], Any]:
        if type(replacement) is bytes and (len(replacement) - len(replacement.rstrip(b"%"))) % 2:
            replacement += b"\0"  # a last `%` escapes the end of the string
        return super()._replacer(replacement)

    def _formatted(self, directive: re.Match[bytes], value: Any, position: int) -> bytes:
        """Correct the cases in which Python's `%` is not C's `printf`."""
        text = super()._formatted(directive, value, position)
        flags, width, precision, letter = directive.groups(b"")
        if letter in b"sq" or (letter in b"di" and not precision):
            return text
        number, padding = self.number(value, position, "format"), b"%" + b"-" * (b"-" in flags) + width + b"s"
        sign = b"+" if b"+" in flags else b" " * (b" " in flags)
        if letter in b"eEfgG":
            return padding % (sign + text.strip(b" +")) if number == math.inf else text
        if letter == b"c":
            return c_string(padding % bytes([int(number) % 256 if abs(number) < 2.0**31 else 0]))
        whole = to_long(number) if letter in b"di" else to_unsigned(number)
        digits = ((b"%" + letter) % abs(whole)).lstrip(b"0").zfill(int(b"0" + precision[1:]) if precision else 1)
        prefix = (b"-" if whole < 0 else sign) if letter in b"di" else b""
        if b"#" in flags and letter in b"oxX":
            prefix = b"0" * (digits[:1] != b"0") if letter == b"o" else (b"0" + letter) * bool(whole)
        if b"0" in flags and b"-" not in flags and not precision:
            digits = digits.zfill(int(b"0" + width) - len(prefix))
        return padding % (prefix + digits)


def to_unsigned(number: float) -> int:
    """Convert a number to 64 bits without a sign, as C does on x86-64."""
    return (to_long(number - 2.0**63) + (1 << 63) if number >= 2.0**63 else to_long(number)) % (1 << 64)
