"""The library `cjson`, with its settings. Source: the manual of Lua CJSON 2.1, and the replies of Redis 7.0."""

import json
import re
from collections.abc import Callable
from functools import partial
from math import isfinite, isnan
from typing import Any, Final, NoReturn

from quorate.node.store.lua.exact.runtime import ExactRuntime
from quorate.node.store.lua.exact.standard import ExactLibrary
from quorate.node.store.lua.libraries import NULL
from quorate.node.store.lua.translated.runtime import DEPTH_MAX, Values
from quorate.node.store.lua.translated.values import NUMBER, Table, parse_number, type_name

_INT_MAX: Final = (1 << 31) - 1
_SWITCH: Final[dict[Any, Any]] = {b"off": False, b"on": True}
# The arguments of each function, with the default, and the range of numbers or the words.
_SETTINGS: Final[dict[str, list[tuple[Any, range | dict[Any, Any]]]]] = {
    "encode_sparse_array": [(False, _SWITCH), (2.0, range(_INT_MAX + 1)), (10.0, range(_INT_MAX + 1))],
    "encode_max_depth": [(1000.0, range(1, _INT_MAX + 1))],
    "decode_max_depth": [(1000.0, range(1, _INT_MAX + 1))],
    "encode_number_precision": [(14.0, range(1, 15))],
    "encode_keep_buffer": [(True, _SWITCH)],
    "encode_invalid_numbers": [(False, _SWITCH | {b"null": b"null"})],
    "decode_invalid_numbers": [(True, _SWITCH)],
}
_DEFAULTS: Final = {name: tuple(default for default, _ in parts) for name, parts in _SETTINGS.items()}
_UNESCAPED: Final = bytes(byte for byte in range(32, 256) if byte not in b'"\\/\x7f')
_TOKEN: Final = re.compile(
    rb'[ \t\r\n]*+(?:("(?:[^"\\\0]++|\\[^\0])*+")|([][{}:,]|true|false|null)|((?!\.)(?i:%b(?!x)))|())' % NUMBER.pattern
)
_STRING, _WORD, _NUMBER = 1, 2, 3
_INVALID_NUMBER: Final = re.compile(rb"\+|-?(?:0[\dx]|[in])", re.IGNORECASE)
_ESCAPE: Final = re.compile(rb"\\(?:u((?i:d[89ab]..)\\u....|....)|(.))", re.DOTALL)
_ESCAPED: Final = {bytes([name]): bytes([byte]) for name, byte in zip(b'"\\/bfnrt', b'"\\/\b\f\n\r\t', strict=True)}
_CONSTANTS: Final = {b"true": True, b"false": False, b"null": NULL}
_TOKEN_NAMES: Final = {
    b"{": "OBJ_BEGIN", b"}": "OBJ_END", b"[": "ARR_BEGIN", b"]": "ARR_END", b":": "COLON", b",": "COMMA",
    b"true": "BOOLEAN", b"false": "BOOLEAN", b"null": "NULL",
}  # fmt: skip


def _unescaped(match: re.Match[bytes]) -> bytes:
    if match[1] is None:
        return _ESCAPED[match[2]]
    return bytes.fromhex(match[1].replace(b"\\u", b"").decode()).decode("utf-16-be")[0].encode()


class Json(ExactLibrary):
    """One instance. Redis keeps the settings of the global one for later scripts; here each script starts afresh."""

    def __init__(self, runtime: ExactRuntime) -> None:
        super().__init__(runtime)
        self.settings = _DEFAULTS

    def reset(self) -> None:
        """Return to the default settings."""
        self.settings = _DEFAULTS

    def functions(self) -> dict[bytes, Any]:
        """Return the fields of the library."""
        setters: dict[bytes, Callable[..., Values]] = {name.encode(): partial(self._set, name) for name in _SETTINGS}
        return {**super().functions(), **setters, b"null": NULL, b"_NAME": b"cjson", b"_VERSION": b"2.1.0"}

    def _lua_new(self, *_: Any) -> Values:
        self.runtime.charge(800)
        self.runtime.allocate(4_096)
        table = Table([])
        table.hash = Json(self.runtime).functions()
        return (table,)

    def _set(self, name: str, *given: Any) -> Values:
        self.runtime.charge(48)
        values = list(self.settings[name])
        if len(given) > len(values):
            self.refuse(len(values) + 1, name, "found too many arguments")
        for at, (value, (_, allowed)) in enumerate(zip(given, _SETTINGS[name], strict=False)):
            if value is not None and isinstance(allowed, range):
                if (number := self.integer(value, at + 1, name)) not in allowed:
                    self.refuse(1, name, f"expected integer between {allowed[0]} and {allowed[-1]}")
                values[at] = float(number)
            elif value is not None:
                if type(value) is not bool and value not in allowed:
                    self.refuse(at + 1, name, "invalid option")
                values[at] = value if type(value) is bool else allowed[value]
            self.settings = self.settings | {name: tuple(values)}
        return tuple(values)

    def is_too_deep(self, depth: int, setting: str) -> bool:
        """Return whether a level of nesting is refused. The levels share Python's stack with the script's calls."""
        return bool(depth > min(self.settings[setting][0], DEPTH_MAX + 50 - self.runtime.depth))

    def _lua_encode(self, *values: Any) -> Values:
        if len(values) != 1:
            self.refuse(1, "encode", "expected 1 argument")
        pieces: list[bytes] = []
        self._encode(values[0], 1, pieces)
        return (self.runtime.join(pieces),)

    def _scalar(self, value: Any) -> bytes:
        runtime = self.runtime
        runtime.charge(16)
        if type(value) is bytes:
            escaped_count = len(value.translate(None, _UNESCAPED))
            runtime.allocate(len(value) + 5 * escaped_count)
            runtime.charge(len(value) // 8 + escaped_count)
            if not escaped_count:
                return b'"%b"' % value
            quoted = json.encoder.encode_basestring(value.decode("latin-1")).encode("latin-1")
            return quoted.replace(b"/", b"\\/").replace(b"\x7f", b"\\u007f")
        if type(value) is float:
            if not isfinite(value) and (mode := self.settings["encode_invalid_numbers"][0]) is not True:
                return b"null" if mode else runtime.fail("Cannot serialise number: must not be NaN or Inf")
            runtime.credit -= 10 if 1e-20 < abs(value) < 1e20 or not value else 100
            return b"nan" if isnan(value) else b"%.*g" % (int(self.settings["encode_number_precision"][0]), value)
        if callable(value):
            runtime.fail("Cannot serialise function: type not supported")
        return b"true" if value is True else b"false" if value is False else b"null"

    def _array_length(self, pairs: list[Values]) -> int:
        if not all(type(key) is float and key >= 1 and key.is_integer() for key, _ in pairs):
            return 0
        length = 0
        for key, _ in pairs:
            length = max(length, int(key)) if key <= _INT_MAX else 0
        converts, ratio, safe_length = self.settings["encode_sparse_array"]
        if ratio and length > max(ratio * len(pairs), safe_length):
            return 0 if converts else self.runtime.fail("Cannot serialise table: excessively sparse array")
        return length

    def _encode(self, value: Any, depth: int, pieces: list[bytes]) -> None:
        runtime = self.runtime
        if type(value) is not Table:
            pieces.append(self._scalar(value))
            return
        if self.is_too_deep(depth, "encode_max_depth"):
            runtime.fail(f"Cannot serialise, excessive nesting ({depth})")
        runtime.charge(48)
        length = self._array_length(pairs := list(runtime.pairs(value)))
        runtime.allocate(64 * max(length, len(pairs)))
        for at in range(length):
            pieces.append(b"," if at else b"[")
            self._encode(runtime.raw_get(value, at + 1.0), depth + 1, pieces)
        for at, (key, item) in enumerate(() if length else pairs):
            if type(key) not in (bytes, float):
                runtime.fail(f"Cannot serialise {type_name(key)}: table key must be a number or string")
            pieces += b"," if at else b"{", (b"%b:" if type(key) is bytes else b'"%b":') % self._scalar(key)
            self._encode(item, depth + 1, pieces)
        pieces.append(b"]" if length else b"}" if pairs else b"{}")

    def _lua_decode(self, *values: Any) -> Values:
        if len(values) != 1:
            self.refuse(1, "decode", "expected 1 argument")
        text = self.text(values[0], 1, "decode")
        if len(text) >= 2 and 0 in text[:2]:
            self.runtime.fail("JSON parser does not support UTF-16 or UTF-32")
        self.runtime.allocate(len(text))
        self.runtime.charge(32 + len(text) // 4 + 16 * text.count(b"\\"))
        return (_Reader(self, text).whole(),)


class _Reader:
    def __init__(self, library: Json, text: bytes) -> None:
        self._library, self._runtime, self._text = library, library.runtime, text
        self._position = 0

    def _next(self) -> re.Match[bytes]:
        token = _TOKEN.match(self._text, self._position)
        assert token is not None, "an invalid token matches as an empty one"
        self._position = token.end()
        return token

    def whole(self) -> Any:
        value = self._value(self._next(), 1)
        if self._name(token := self._next()) != "T_END":
            self._refuse("the end", token)
        return value

    def _name(self, token: re.Match[bytes]) -> str:
        if token[_STRING] or token[_WORD] or token[_NUMBER]:
            return "T_" + _TOKEN_NAMES.get(token[_WORD], "STRING" if token[_STRING] else "NUMBER")
        return "T_END" if self._text[token.end() : token.end() + 1] in b"\0" else "invalid token"

    def _refuse(self, expected: str, token: re.Match[bytes], found: str = "") -> NoReturn:
        position = token.start(token.lastindex or 0) + 1
        self._runtime.fail(f"Expected {expected} but found {found or self._name(token)} at character {position}")

    def _value(self, token: re.Match[bytes], depth: int) -> Any:
        runtime, word = self._runtime, token[_WORD]
        runtime.charge(32)
        if text := token[_STRING]:
            try:
                return _ESCAPE.sub(_unescaped, text[1:-1]) if b"\\" in text else text[1:-1]
            except LookupError, ValueError:
                self._refuse("value", token, "invalid escape code")
        if text := token[_NUMBER]:
            if not self._library.settings["decode_invalid_numbers"][0] and _INVALID_NUMBER.match(text):
                self._refuse("value", token, "invalid number")
            return parse_number(text)
        if word not in (b"[", b"{"):
            return _CONSTANTS[word] if word in _CONSTANTS else self._refuse("value", token)
        if self._library.is_too_deep(depth, "decode_max_depth"):
            runtime.fail(f"Found too many nested data structures ({depth}) at character {token.end()}")
        table, end, count = runtime.construct([]), b"]" if word == b"[" else b"}", 0.0
        while (token := self._next())[_WORD] != end:
            if count and token[_WORD] != b",":
                self._refuse(f"comma or {'array' if word == b'[' else 'object'} end", token)
            token = self._next() if count else token
            key = count = count + 1.0
            if word == b"{":
                key = self._value(token, depth) if token[_STRING] else self._refuse("object key string", token)
                token = self._next() if (token := self._next())[_WORD] == b":" else self._refuse("colon", token)
            runtime.raw_set(table, key, self._value(token, depth + 1))
        return table
