"""Reads the tokens, names and types of a statement."""

import re
import sqlite3
from collections.abc import Callable
from typing import Final, TypeVar

from quorate.sqlbase.core import TYPED_SOURCE, folded, lex
from quorate.sqlbase.syntax.quotes import value_of
from quorate.sqlbase.values import DYNAMIC, SqlType, needs_postgresql, sql_error, uncertain

T = TypeVar("T")

_SPELLINGS: Final = {
    "bool": "boolean",
    "int2": "smallint smallserial serial2",
    "int4": "int integer serial serial4",
    "int8": "bigint bigserial serial8",
    "numeric": "decimal dec",
    "float4": "real",
    "float8": "float double",
    "text": "varchar nvarchar name regconfig regclass clob",
    "bpchar": "char character nchar",
    "bytea": "blob",
    "timestamp": "datetime",
    **dict.fromkeys(("date", "time", "timestamptz", "interval", "uuid", "inet"), ""),
    **dict.fromkeys(("json", "jsonb", "jsonpath", "tsvector", "tsquery", "hstore", "citext"), ""),
}
_TYPES: Final = {one: name for name, others in _SPELLINGS.items() for one in (name, *others.split())}
TYPE_NAMES: Final = frozenset(_TYPES)
_INTERNAL_TYPES: Final = re.compile(
    r"[cotx]id|xid8|aclitem|refcursor|void|record|(?:pg|txid)?_\w+|reg(?:oper|operator|proc|procedure|type|role"
    r"|namespace|collation|dictionary)"
)
REFUSED_TYPES: Final = re.compile(
    r"(?:int[48]|num|ts|tstz|date)(?:multi)?range|geometry|geography|raster|point|line|lseg|box|path|polygon"
    r"|circle|money|xml|bit|varbit|timetz|cidr|macaddr8?|ltree|vector|halfvec|sparsevec"
)


def literal(value: str | bytes | float | None) -> str:
    """Return a value of SQLite as SQL."""
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    if value is None or isinstance(value, bytes):
        return "NULL" if value is None else f"x'{value.hex()}'"
    number = repr(+value).replace("inf", "9e999")
    return f"({number})" if number[0] == "-" else number


def unsupported(what: str, advice: str = "") -> sqlite3.Error:
    """Return the error for something that PostgreSQL has and Quorate lacks."""
    return sql_error("0A000", f"{what} is not supported{'; ' * bool(advice)}{advice}")


def missing_type(name: str) -> sqlite3.Error:
    """Return the error for an unknown type."""
    error = sql_error("42704", f'type "{name}" does not exist')
    return uncertain(error) if _INTERNAL_TYPES.fullmatch(name) else error


def require_spelling(given: str, existing: str) -> None:
    """Raise an error unless a name has the case of the one that it has found."""
    if given != existing:
        what = f'the name "{given}" beside "{existing}", which differs only in case,'
        raise unsupported(what, "put the exact name in quotes, or choose another one")


class Reader:
    """A cursor over the tokens of a plain statement or a stored source. After the last one it shows the empty word."""

    def __init__(self, text: str) -> None:
        self.text, self.place = text, 0
        self._found = list(lex(text, TYPED_SOURCE))
        while self._found and self._found[-1].text == ";":
            self._found.pop()
        # In lower case, and still with their quotes, so that a name never looks like a keyword.
        self.words = [folded(one.text) for one in self._found] + [""] * 4
        self._kinds = [*(one.kind for one in self._found), ""]

    @property
    def word(self) -> str:
        """The next token."""
        return self.words[self.place]

    def peek(self, ahead: int = 1) -> str:
        """Return one of the three tokens after the next one."""
        return self.words[self.place + ahead]

    def next(self) -> str:
        """Pass a token, and return it as it was written."""
        if not self.word:
            raise self.error()
        self.place += 1
        return self._found[self.place - 1].text

    def has(self, phrase: str) -> bool:
        """Return whether some words follow."""
        words = phrase.split()
        return self.words[self.place : self.place + len(words)] == words

    def take(self, *phrases: str) -> str:
        """Pass the first of some phrases that follows, and return it. Return the empty text if none does."""
        word = self.words[self.place]
        for phrase in phrases:
            if phrase == word or (phrase.startswith(word) and self.has(phrase)):
                self.place += phrase.count(" ") + 1
                return phrase
        return ""

    def take_colon(self) -> None:
        """Pass the colon of a slice. In `a[1 :n]`, the lexer has taken it for the start of a named parameter."""
        if not self.take(":"):
            token = self._found[self.place]
            self._found[self.place] = token._replace(kind="word", text=token.text[1:], start=token.start + 1)
            self._kinds[self.place] = "word"
            self.words[self.place] = self.word[1:]

    def expect(self, *phrases: str) -> str:
        """Like `take`, but raise a syntax error."""
        if not (phrase := self.take(*phrases)):
            raise self.error(" or ".join(phrases).upper())
        return phrase

    def expect_end(self) -> None:
        """Raise a syntax error if a token follows."""
        if self.word:
            raise self.error()

    def error(self, expected: str = "") -> sqlite3.Error:
        """Return a syntax error for the next token."""
        where = f"or near {self.source(self.place, self.place + 4)[:80]!r}" if self.word else "the end of the statement"
        return sql_error("42601", f"syntax error at {where}{'; expected ' * bool(expected)}{expected}")

    def source(self, start: int, end: int | None = None) -> str:
        """Return the text between two places; by default up to the current one."""
        end = min(self.place if end is None else end, len(self._found))
        return self.text[self._found[start].start : self._found[end - 1].end] if start < end else ""

    def listed(self, read: Callable[[], T]) -> list[T]:
        """Read items between commas."""
        items = [read()]
        while self.words[self.place] == ",":
            self.place += 1
            items.append(read())
        return items

    def enclosed(self, read: Callable[[], T]) -> list[T]:
        """Read items between commas, in parentheses."""
        self.expect("(")
        items = self.listed(read)
        self.expect(")")
        return items

    @property
    def is_name(self) -> bool:
        """Whether a name or a keyword follows."""
        return self._kinds[self.place] in ("word", "name")

    @property
    def is_string(self) -> bool:
        """Whether a literal in quotes follows."""
        return self._kinds[self.place] == "string" and not self.word.startswith("x")

    def name(self) -> str:
        """Read a name. It keeps its case only in quotes."""
        if not self.is_name:
            raise self.error("a name")
        word, text = self.word, self.next()
        return text[1:-1].replace(text[0] * 2, text[0]) if text[0] in '"`' else word

    def table_name(self) -> str:
        """Read a name that may follow that of the only schema."""
        name = self.name()
        if not self.take("."):
            return name
        if name not in ("public", "main"):
            raise needs_postgresql(f'the schema "{name}"', "a database has only the schema public")
        return self.name()

    def string(self) -> str:
        """Read a literal in quotes."""
        if not self.is_string:
            raise self.error("a text in quotes")
        self.place += 1
        return value_of(self._found[self.place - 1])

    def option_value(self) -> str:
        """Read a literal in quotes, a name or a whole number."""
        if self.is_string:
            return self.string()
        return self.name() if self.is_name else str(self.integer())

    def item(self) -> str:
        """Pass an item of a list in parentheses, and return its text."""
        start = self.place
        depth = 0
        while depth > 0 or self.word not in (",", ")"):
            depth += {"(": 1, "[": 1, ")": -1, "]": -1}.get(self.next(), 0)
        return self.source(start)

    def integer(self) -> int:
        """Read a whole number."""
        sign = -1 if self.take("-", "+") == "-" else 1
        if not (self.word.isascii() and self.word.isdigit()):
            raise self.error("a whole number")
        return sign * int(self.next())

    def json_test(self) -> tuple[str, bool]:
        """Read what follows IS JSON. Return the kind of document, and whether its keys must be unique."""
        shape = self.take("value", "scalar", "array", "object") or "value"
        keys = self.take("with unique keys", "with unique", "without unique keys", "without unique")
        return shape, keys.startswith("with unique")

    def type(self) -> SqlType:
        """Read a type. A name that is not built in gives DYNAMIC, or an array of it."""
        self.take("pg_catalog .", '"pg_catalog" .')
        has_schema = self.peek() == "."
        spelled = self.table_name()
        if has_schema and _TYPES.get(spelled, "text") not in ("text", "citext", "hstore"):  # text can hold any label
            raise unsupported(f"the type public.{spelled}, which has the name of a built-in one,", "rename it")
        if REFUSED_TYPES.fullmatch(spelled):
            raise needs_postgresql(f"the type {spelled}")
        name = "text" if self.take("precision", "varying") == "varying" else _TYPES.get(spelled, DYNAMIC.name)
        modifiers = tuple(self.enclosed(self.integer)) if self.word == "(" else ()
        if self.take("with time zone", "without time zone") == "with time zone":
            if name != "timestamp":
                raise unsupported(f"the type {spelled} with time zone")
            name = "timestamptz"
        if name == "float8" and modifiers and modifiers[0] <= 24:
            name = "float4"
        if name == "numeric" and len(modifiers) == 1:
            modifiers += (0,)
        elif name == "bpchar" != spelled:
            modifiers = modifiers or (1,)
        elif name.startswith(("float", "int2", "int4", "int8", DYNAMIC.name)):
            modifiers = ()
        is_array = bool(self.take("array"))
        while self.take("["):
            self.place += self.word.isdigit()
            is_array = bool(self.expect("]"))
        return SqlType(name + "[]" * is_array, modifiers)
