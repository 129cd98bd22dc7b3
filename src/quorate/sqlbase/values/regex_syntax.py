"""Reads PostgreSQL's regular expressions. They differ from Python's in escapes, classes, lines and case."""

import re
import string
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from quorate.sqlbase.values.letters import CATEGORIES, Translation, table
from quorate.sqlbase.values.types import sql_error

UNBOUNDED: Final = 2**40
LONGEST, SHORTEST = 1, -1
ONLY_ASCII: Final = "\0"
"""Before a pattern, it selects the classes and cases of the collation "C". No text can contain it."""
_DEPTH_MAX: Final = 50
_CLASSES: Final[dict[str, Callable[[int], bool]]] = {
    "alpha": lambda code: CATEGORIES[code] in "ULA",
    "alnum": lambda code: CATEGORIES[code] in "ULAD",
    "word": lambda code: CATEGORIES[code] in "ULAD" or code == ord("_"),
    "digit": lambda code: CATEGORIES[code] == "D",
    "upper": lambda code: CATEGORIES[code] == "U",
    "lower": lambda code: CATEGORIES[code] == "L",
    "punct": lambda code: CATEGORIES[code] == "P",
    "cntrl": lambda code: CATEGORIES[code] == "C",
    "graph": lambda code: CATEGORIES[code] not in "-CS",
    "print": lambda code: CATEGORIES[code] not in "-C",
    "space": lambda code: CATEGORIES[code] == "S" or chr(code) in "\t\n\v\f\r\x1c\x1d\x1e\x1f\x85",
    "blank": lambda code: chr(code) in " \t",
    "xdigit": lambda code: chr(code) in "0123456789abcdefABCDEF",
    "ascii": lambda code: code < 128,
}
_SHORT_CLASSES: Final = {"d": "digit", "s": "space", "w": "word"}
_CHARACTERS: Final = dict(zip("abBefnrtv", "\a\b\\\x1b\f\n\r\t\v", strict=True))
_ANCHORS: Final = {
    r"\A": r"(?<![\w\W])",
    r"\Z": r"(?![\w\W])",
    r"\m": r"(?<!\w)(?=\w)",
    r"\M": r"(?<=\w)(?!\w)",
    r"\y": r"(?=\m|\M)",
    r"\Y": r"(?!\y)",
    "[[:<:]]": r"\m",
    "[[:>:]]": r"\M",
}
_OPTIONS: Final = re.compile(r"\(\?([a-z]++)\)")
_QUANTIFIER: Final = re.compile(r"(?:([*+?])|\{([0-9]{1,3})(,?)([0-9]{0,3})\})(\??)")
_BOUND_START: Final = re.compile(r"[*+?]|\{[0-9]")
_CODE: Final = re.compile(r"x[0-9a-fA-F]++|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|0[0-7]{0,2}|[1-3][0-7]{2}")
_REFERENCE: Final = re.compile(r"\\([1-9][0-9]?+)(?![0-9])")
_NAMED_CLASS: Final = re.compile(r"\[:([a-z]++):\]")
_COMMENTS: Final = re.compile(r"(?:\(\?#[^)]*+\))*+")
_SPACING: Final = re.compile(r"(?:[ \t\n\r\f\v]|#[^\n]*+|\(\?#[^)]*+\))*+")


class Piece(NamedTuple):
    """A part of an expression.

    The detail of a `character` translates text into ones and zeros. That of a `repeat` is its bounds, that of a
    `group` or `reference` its number, and that of a `look` its operator. The other kinds are `sequence`, `choice`,
    `start` and `end`.
    """

    kind: str
    parts: tuple["Piece", ...] = ()
    detail: Any = None
    # LONGEST, SHORTEST or 0.
    preference: int = 0
    # Whether it has a group or a reference in it, or parts with different preferences.
    is_divided: bool = False


def _composed(kind: str, parts: list[Piece], detail: object = None, preference: int = 0) -> Piece:
    wishes = [wish for wish in (preference, *(part.preference for part in parts)) if wish]
    is_divided = kind in {"group", "reference"} or len(set(wishes)) > 1 or any(part.is_divided for part in parts)
    return Piece(kind, tuple(parts), detail, wishes[0] if wishes else 0, is_divided)


def _character(test: Callable[[int], bool]) -> Piece:
    return Piece("character", detail=Translation(lambda code: "01"[test(code)]))


def _invalid(reason: str) -> Exception:
    return sql_error("2201B", f"invalid regular expression: {reason}")


class RegexReader:
    """Turns a pattern into `root`."""

    def __init__(self, pattern: str, flags: str) -> None:
        self._text, self._offset, self._depth, self._is_looking = pattern, 0, 0, False
        self._literals: dict[str, Piece] = {}
        self._closed: set[int] = set()
        self.group_count, self.has_references = 0, False
        self.locale = self._take(ONLY_ASCII)
        if "q" not in flags and self._take("***=", "***:") == "***=":
            flags += "q"
        if "q" not in flags and (options := self._match(_OPTIONS)):
            flags += options[1]
        if unknown := flags.strip("cimnpqstwx"):
            raise sql_error("22023", f'invalid regular expression option: "{unknown[0]}"')
        self.ignores_case = flags.rfind("i") > flags.rfind("c")
        self._skipped = _SPACING if flags.rfind("x") > flags.rfind("t") else _COMMENTS
        self._lines = max("smnpw", key=flags.rfind)
        if "q" in flags:
            self.root = _composed("sequence", list(map(self._literal, pattern[self._offset :])))
            return
        self.root = self._choice()
        if self._offset < len(pattern):
            raise _invalid("parentheses () not balanced")

    def _take(self, *words: str) -> str:
        word = next((word for word in words if self._text.startswith(word, self._offset)), "")
        self._offset += len(word)
        return word

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if match := pattern.match(self._text, self._offset):
            self._offset = match.end()
        return match

    def _next(self) -> str:
        if self._offset == len(self._text):
            raise _invalid("it ends within brackets or an escape")
        self._offset += 1
        return self._text[self._offset - 1]

    def _choice(self) -> Piece:
        branches = [self._sequence()]
        while self._take("|"):
            branches.append(self._sequence())
        return _composed("choice", branches, preference=LONGEST) if branches[1:] else branches[0]

    def _sequence(self) -> Piece:
        # Neighbours without groups or opposite preferences take their share of a match together.
        parts: list[Piece] = []
        plain: list[Piece] = []
        preference = 0
        while self._match(self._skipped) and self._text[self._offset : self._offset + 1] not in "|)":
            part = self._anchor() or self._repeated(self._atom())
            if part.is_divided or part.preference * preference < 0:
                parts += _composed("sequence", plain), part
                plain, preference = [], 0
            else:
                plain.append(part)
                preference = preference or part.preference
        if not parts and len(plain) == 1:
            return plain[0]
        return _composed("sequence", [*parts, _composed("sequence", plain)] if parts else plain)

    def _inner(self) -> Piece:
        self._depth += 1
        if self._depth > _DEPTH_MAX:
            raise _invalid("regular expression is too complex")
        inner = self._choice()
        if not self._take(")"):
            raise _invalid("parentheses () not balanced")
        self._depth -= 1
        return inner

    def _anchor(self) -> Piece | None:
        if word := self._take(*_ANCHORS):
            return RegexReader(self.locale + _ANCHORS[word], "").root
        if word := self._take("^", "$"):
            if self._lines in "mnw":
                return RegexReader("(?<![^\n])" if word == "^" else "(?![^\n])", "").root
            return Piece("start" if word == "^" else "end")
        if word := self._take("(?=", "(?!", "(?<=", "(?<!"):
            before, self._is_looking = self._is_looking, True
            inner, self._is_looking = self._inner(), before
            return Piece("look", (inner,), word)
        return None

    def _repeated(self, atom: Piece) -> Piece:
        self._match(self._skipped)
        if not (match := self._match(_QUANTIFIER)):
            return atom
        symbol, least, comma, most, lazy = match.groups()
        if symbol:
            bounds = int(symbol == "+"), 1 if symbol == "?" else UNBOUNDED
        else:
            bounds = int(least), int(most or UNBOUNDED) if comma else int(least)
            if bounds[0] > bounds[1] or int(most or least) > 255 or (most and not comma):
                raise _invalid("invalid repetition count(s)")
        preference = 0 if not (symbol or comma) else SHORTEST if lazy else LONGEST
        return _composed("repeat", [atom], bounds, preference) if bounds[1] else Piece("sequence")

    def _atom(self) -> Piece:
        if self._match(_BOUND_START):
            raise _invalid("quantifier operand invalid")
        if word := self._take("(?:", "("):
            if word != "(" or self._is_looking:
                return self._inner()
            number = self.group_count = self.group_count + 1
            inner = self._inner()
            self._closed.add(number)
            return _composed("group", [inner], number)
        if match := self._match(_REFERENCE):
            if int(match[1]) not in self._closed or self._is_looking:
                raise _invalid("invalid backreference number")
            self.has_references = True
            anything = Piece("repeat", (_character(bool),), (0, UNBOUNDED))
            return _composed("reference", [anything], int(match[1]))
        if self._take("."):
            return self._all_but([])
        if self._take("["):
            return self._brackets()
        member = self._member()
        return self._literal(member) if isinstance(member, str) else _character(member)

    def _all_but(self, tests: list[Callable[[int], bool]]) -> Piece:
        excluded = ord("\n") if self._lines in "mnp" else None
        return _character(lambda code: code != excluded and not any(test(code) for test in tests))

    def _literal(self, character: str) -> Piece:
        if character not in self._literals:
            self._literals[character] = _character(self._range(character, character))
        return self._literals[character]

    def _range(self, first: str, last: str) -> Callable[[int], bool]:
        codes, others = range(ord(first), ord(last) + 1), set[str]()
        for cases in (self.cases("simple lower"), self.cases("simple upper")) if self.ignores_case else ():
            others.update(cases[code] for code in min(codes, cases, key=len) if code in codes and code in cases)
        return lambda code: code in codes or chr(code) in others

    def cases(self, name: str) -> dict[int, str]:
        """Return the table "simple lower" or "simple upper"."""
        found: dict[int, str] = table(name)
        return {code: found[code] for code in range(128) if code in found} if self.locale else found

    def _class(self, name: str) -> Callable[[int], bool]:
        if not self.locale:
            return _CLASSES[name]
        if members := {"punct": string.punctuation, "space": string.whitespace}.get(name):
            return lambda code: chr(code) in members
        return lambda code: code < 128 and _CLASSES[name](code)

    def _member(self) -> str | Callable[[int], bool]:
        """Read a character, or an escape that stands for one or for a class."""
        if not self._take("\\"):
            return self._next()
        if match := self._match(_CODE):
            return chr(min(int(match[0], 8) if match[0][0].isdigit() else int(match[0][1:], 16), 0x10FFFF))
        letter = self._next()
        if letter in "dswDSW":
            return lambda code: self._class(_SHORT_CLASSES[letter.lower()])(code) == letter.islower()
        if letter == "c":
            return chr(ord(self._next()) % 32)
        if letter.isascii() and letter.isalnum() and letter not in _CHARACTERS:
            raise _invalid("invalid escape \\ sequence")
        return _CHARACTERS.get(letter, letter)

    def _has_dash(self) -> bool:
        return not self._text.startswith("-]", self._offset) and bool(self._take("-"))

    def _brackets(self) -> Piece:
        is_negated = self._take("^")
        tests: list[Callable[[int], bool]] = []
        while not (tests and self._take("]")):
            if tests and self._has_dash():
                raise _invalid("invalid character range")
            if (named := self._match(_NAMED_CLASS)) and named[1] in _CLASSES:
                tests.append(self._class("alpha" if self.ignores_case and named[1] in {"upper", "lower"} else named[1]))
            elif named or self._take("[:", "[.", "[="):
                raise _invalid("invalid character class")
            elif isinstance(first := self._member(), str):
                last = self._member() if self._has_dash() else first
                if not isinstance(last, str) or last < first:
                    raise _invalid("invalid character range")
                tests.append(self._range(first, last))
            else:
                tests.append(first)
        return self._all_but(tests) if is_negated else _character(lambda code: any(test(code) for test in tests))
