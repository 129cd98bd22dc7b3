"""The library `string`. Source: Lua 5.1 reference manual, section 5.4."""

import re
from collections.abc import Callable
from math import isfinite, isnan
from typing import Any, Final

from quorate.node.store.lua.translated.library import Library
from quorate.node.store.lua.translated.matching import Matcher, PatternError
from quorate.node.store.lua.translated.runtime import Values
from quorate.node.store.lua.translated.values import Table, is_true, type_name

SPECIAL: Final = re.compile(rb"[\^$*+?.(\[%-]")
_DIRECTIVE: Final = re.compile(rb"%([-+ #0]{0,5})(\d{0,2})(\.\d{0,2})?(.?)", re.DOTALL)
_REFERENCE: Final = re.compile(rb"%(.)", re.DOTALL)
_QUOTED: Final = ((b"\\", b"\\\\"), (b'"', b'\\"'), (b"\n", b"\\\n"), (b"\r", b"\\r"), (b"\0", b"\\000"))
_VALUE_COUNT_MAX: Final = 8_000


class Strings(Library):
    """The functions, which are also the methods of strings."""

    def _slice(self, subject: bytes, first: int, last: int) -> bytes:
        first, last = (max(index + len(subject) + 1, 0) if index < 0 else index for index in (first, last))
        self.runtime.charge(12 + max(min(last, len(subject)) - first, 0) // 8)
        return subject[max(first - 1, 0) : last]

    def _paid_text(self, value: Any, name: str) -> bytes:
        text = self.text(value, 1, name)
        self.runtime.charge(4 + len(text) // 8)
        return text

    def _lua_len(self, subject: Any = None, *_: Any) -> Values:
        return (float(len(self.text(subject, 1, "len"))),)

    def _lua_sub(self, subject: Any = None, first: Any = None, last: Any = None, *_: Any) -> Values:
        subject = self.text(subject, 1, "sub")
        return (self._slice(subject, self.integer(first, 2, "sub"), self.integer(last, 3, "sub", -1)),)

    def _lua_byte(self, subject: Any = None, first: Any = None, last: Any = None, *_: Any) -> Values:
        subject, first = self.text(subject, 1, "byte"), self.integer(first, 2, "byte", 1)
        piece = self._slice(subject, first, self.integer(last, 3, "byte", first))
        if len(piece) > _VALUE_COUNT_MAX:
            self.runtime.fail("string slice too long")
        self.runtime.charge(4 * len(piece))
        return tuple(map(float, piece))

    def _lua_char(self, *values: Any) -> Values:
        codes = [self.integer(value, position, "char") for position, value in enumerate(values, 1)]
        for position, code in enumerate(codes, 1):
            if not 0 <= code < 256:
                self.refuse(position, "char", "invalid value")
        return (bytes(codes),)

    def _lua_lower(self, subject: Any = None, *_: Any) -> Values:
        return (self._paid_text(subject, "lower").lower(),)

    def _lua_upper(self, subject: Any = None, *_: Any) -> Values:
        return (self._paid_text(subject, "upper").upper(),)

    def _lua_reverse(self, subject: Any = None, *_: Any) -> Values:
        return (self._paid_text(subject, "reverse")[::-1],)

    def _lua_rep(self, piece: Any = None, count: Any = None, *_: Any) -> Values:
        piece, count = self.text(piece, 1, "rep"), max(self.integer(count, 2, "rep"), 0)
        self.runtime.charge(4 + max(len(piece), 1) * count // 8)
        return (piece * count,)

    def _lua_format(self, template: Any = None, *values: Any) -> Values:
        template, position = self._paid_text(template, "format"), 0
        pieces, copied = [], 0
        for directive in _DIRECTIVE.finditer(template):
            self.runtime.charge(32)
            pieces.append(template[copied : directive.start()])
            copied = directive.end()
            if directive[0] == b"%%":
                pieces.append(b"%")
                continue
            if position == len(values):
                self.refuse(position + 2, "format", "no value")
            pieces.append(self._formatted(directive, values[position], position + 2))
            position += 1
        return (self.runtime.join([*pieces, template[copied:]]),)

    def _formatted(self, directive: re.Match[bytes], value: Any, position: int) -> bytes:
        flags, width, precision, letter = directive.groups(b"")
        padding = b"%" + b"-" * (b"-" in flags) + width + b"s"
        if letter in (b"s", b"q"):
            text = self.text(value, position, "format")
            self.runtime.charge(len(text) // 8 if letter == b"s" else len(text))
            if letter == b"s":
                if precision or len(text) < 100:  # C's printf ends at a zero byte
                    text = text.partition(b"\0")[0][: int(b"0" + precision[1:]) if precision else None]
                return padding % text
            for plain, quoted in _QUOTED:
                text = text.replace(plain, quoted)
            return b'"%b"' % text
        if not letter or letter not in b"cdiouxXeEfgG":
            self.runtime.fail(f"invalid option '%{letter.decode('latin-1')}' to 'format'")
        number = self.number(value, position, "format")
        if letter in b"eEfgG":
            self.runtime.charge(2 * int(b"0" + precision[1:]) + (0 if 1e-20 < abs(number) < 1e20 else 400))
            if isfinite(number):
                return directive[0] % number
            text = b"-nan" if isnan(number) else b"%+f" % number if b"+" in flags else b"%f" % number
            return padding % (text.upper() if letter.isupper() else text)
        whole = int(number) if -(2.0**63) <= number < 2.0 ** (63 if letter in b"di" else 64) else -(1 << 63)
        if letter == b"c":
            return padding % bytes([whole % 256]).rstrip(b"\0")
        return (directive[0] % (whole if letter in b"di" else whole % (1 << 64))).replace(b"0o", b"0")

    def _matcher(self, subject: bytes, pattern: Any, name: str, *, may_anchor: bool = True) -> Matcher:
        try:
            return Matcher(subject, self.text(pattern, 2, name), self.runtime.charge, may_anchor=may_anchor)
        except PatternError as problem:
            self.runtime.fail(str(problem))

    def _start(self, subject: bytes, first: Any, name: str) -> int:
        index = self.integer(first, 3, name, 1)
        return max(0, min(len(subject) + index if index < 0 else index - 1, len(subject)))

    def _captures(self, matcher: Matcher, subject: bytes, start: int, stop: int) -> Values:
        """Return the captures of a match, or the match if there are none."""
        self.runtime.charge(16 + (stop - start) // 8)
        return tuple(matcher.captures()) or (subject[start:stop],)

    def _lua_find(
        self, subject: Any = None, pattern: Any = None, first: Any = None, plain: Any = None, *_: Any
    ) -> Values:
        subject, pattern = self.text(subject, 1, "find"), self.text(pattern, 2, "find")
        start = self._start(subject, first, "find")
        self.runtime.charge(16 + len(pattern) // 4)
        if is_true(plain) or not SPECIAL.search(pattern):
            self.runtime.charge((len(subject) - start) * (len(pattern) // 256))
            found = subject.find(pattern, start)
            self.runtime.charge(((len(subject) if found < 0 else found) - start) * min(8 + len(pattern), 256) // 128)
            return (None,) if found < 0 else (found + 1.0, float(found + len(pattern)))
        matcher = self._matcher(subject, pattern, "find")
        span = matcher.search(start)
        return (None,) if span is None else (span[0] + 1.0, float(span[1]), *matcher.captures())

    def _lua_match(self, subject: Any = None, pattern: Any = None, first: Any = None, *_: Any) -> Values:
        subject = self.text(subject, 1, "match")
        matcher = self._matcher(subject, pattern, "match")
        span = matcher.search(self._start(subject, first, "match"))
        return (None,) if span is None else self._captures(matcher, subject, *span)

    def _lua_gmatch(self, subject: Any = None, pattern: Any = None, *_: Any) -> Values:
        subject, start = self.text(subject, 1, "gmatch"), 0
        matcher = self._matcher(subject, pattern, "gmatch", may_anchor=False)

        def next_match(*_: Any) -> Values:
            nonlocal start
            if (span := matcher.search(start)) is None:
                return ()
            start = max(span[0] + 1, span[1])
            return self._captures(matcher, subject, *span)

        return (next_match,)

    def _replacer(self, replacement: Any) -> Callable[[bytes, Values], Any]:
        """Return a function of a match and its captures."""
        runtime = self.runtime
        if callable(replacement):
            return lambda _, captures: runtime.first(replacement, *captures)
        if type(replacement) is Table:
            return lambda _, captures: runtime.get(replacement, captures[0])
        if (template := runtime.to_text(replacement)) is None:
            self.refuse(3, "gsub", "string/function/table expected")
        runtime.charge(len(template) // 8 + 8 * template.count(b"%"))
        parts = _REFERENCE.split(template)

        def expand(whole: bytes, captures: Values) -> bytes:
            runtime.charge(4 * len(parts))
            pieces = parts.copy()
            for at in range(1, len(parts), 2):
                if parts[at].isdigit():
                    if int(parts[at]) > len(captures):
                        runtime.fail("invalid capture index")
                    pieces[at] = runtime.to_text((whole, *captures)[int(parts[at])])
            return runtime.join(pieces)

        return expand

    def _lua_gsub(
        self, subject: Any = None, pattern: Any = None, new: Any = None, limit: Any = None, *_: Any
    ) -> Values:
        subject = self.text(subject, 1, "gsub")
        matcher, replace = self._matcher(subject, pattern, "gsub"), self._replacer(new)
        count_max = min(
            self.integer(limit, 4, "gsub", len(subject) + 1), 1 if matcher.is_anchored else len(subject) + 1
        )
        pieces: list[bytes] = []
        start = copied = 0
        while len(pieces) < 2 * count_max and (span := matcher.search(start)) is not None:
            self.runtime.charge(64)
            whole = subject[span[0] : span[1]]
            value = replace(whole, self._captures(matcher, subject, *span))
            if (text := self.runtime.to_text(value) if is_true(value) else whole) is None:
                self.runtime.fail(f"invalid replacement value (a {type_name(value)})")
            pieces += subject[copied : span[0]], text
            start, copied = max(span[0] + 1, span[1]), span[1]
        return self.runtime.join([*pieces, subject[copied:]]), float(len(pieces) // 2)
