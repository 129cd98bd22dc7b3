"""Gives `%s` and `%(name)s` the meaning that they have with Django's psycopg, which writes the values into the text.

Doing the same would compile a statement again for each set of values. So the values are bound if the text shows that
this means the same, and are otherwise written into it.
"""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from enum import Enum, auto
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final, NamedTuple

from quorate.sql import _typed, dbapi
from quorate.sqlbase.core import POSTGRESQL, SqlToken, lex
from quorate.sqlbase.values import form_of, library, sql_error

# psycopg refuses any other percent sign. Here it stands for itself.
_PLACEHOLDER: Final = re.compile(r"%(%|s|\([^()]+\)s)")
_FORMAT: Final = re.compile(r"(%%)|(%(?:\([^()]+\))?)[bt]")
_NUMBERS: Final = ("int2", "int4", "int8", "numeric", "float8")
_TYPE_ENDS: Final = _typed.TYPE_NAMES | {"varying", "precision", "current_timestamp", "localtimestamp"}
_SHORT_LENGTH_MAX: Final = 16_384
_KEPT_LENGTH_MAX: Final = 1 << 20


def as_literal(value: Any) -> str:
    """Return a value as SQL."""
    if value is None or isinstance(value, bool):
        return "NULL" if value is None else str(value).lower()
    kind = library.type_of(value).name
    text = form_of(kind).show(library.encode(value))
    if kind in _NUMBERS and text[-1].isdigit():
        if isinstance(value, float):
            text = float.__repr__(value)
        elif isinstance(value, Decimal):
            text = Decimal.__str__(value)  # 1E+2 is a decimal, and 100 an integer
        return f" {text}" if text[0] == "-" else text  # after a minus sign, it would begin a comment
    return _typed.literal(text) if kind == "unknown" else f"CAST({_typed.literal(text)} AS {kind})"


class SplitQuery(NamedTuple):
    """The texts around the placeholders, and the name of each placeholder; the empty text for `%s`."""

    pieces: list[str]
    names: list[str]

    def values(self, params: Any) -> Sequence[Any]:
        """Return the value of each placeholder."""
        if not isinstance(params, (tuple, list)) and isinstance(params, Mapping):
            if not all(self.names):
                raise dbapi.ProgrammingError("the placeholder %s needs a sequence of parameters, got a mapping")
            try:
                return [params[name] for name in self.names]
            except KeyError as missing:
                raise dbapi.ProgrammingError(f"the parameter {missing} has no value") from None
        values = tuple(params)
        if len(values) != len(self.names):
            raise dbapi.ProgrammingError(
                f"the query has {len(self.names)} placeholders but {len(values)} parameters were passed"
            )
        return values

    def joined(self, texts: Iterator[str]) -> str:
        """Return the query with a text in place of each placeholder."""
        return "".join(piece + next(texts, "") for piece in self.pieces)


def split_at_placeholders(query: str) -> SplitQuery:
    """Find the placeholders. Like psycopg, this also looks inside quotes and comments."""
    first, *rest = _PLACEHOLDER.split(query)
    pieces = [[first]]
    names = []
    for mark, text in zip(rest[::2], rest[1::2], strict=True):
        if mark == "%":
            pieces[-1] += [mark, text]
        else:
            names.append(mark[1:-2])
            pieces.append([text])
    return SplitQuery(list(map("".join, pieces)), names)


class _Use(Enum):
    """What a placeholder stands for."""

    OPERAND = auto()
    # A whole value of a new row, which is converted to the type of its column.
    NEW_VALUE = auto()
    # Where only a literal has this meaning, as in `ORDER BY 2`, `varchar(9)`, `uuid '...'` and `part_7`.
    SYNTAX = auto()
    IN_COMMENT = auto()
    IN_QUOTES = auto()
    IN_DOLLAR_QUOTES = auto()
    IN_INTERVAL = auto()


class _Clauses:
    """Follows the tokens of a statement, to tell the use of a placeholder."""

    def __init__(self) -> None:
        # The tokens so far in lower case, after some empty ones.
        self.words = ["", "", ""]
        # For the statement and each open parenthesis, the use of a placeholder that is a whole item of its list.
        self._lists = [_Use.OPERAND]

    def add(self, word: str) -> None:
        previous = self.words[-1]
        if word == "(":
            self._lists.append(self._use_in_parentheses())
        elif word == ")" and len(self._lists) > 1:
            self._lists.pop()
        elif word == "by" and previous in ("order", "group"):
            self._lists[-1] = _Use.SYNTAX
        elif word == "values" and len(self._lists) == 1 and self.words[3:4] == ["insert"]:
            self._lists[-1] = _Use.NEW_VALUE
        elif word in ("select", "returning", "set"):
            self._lists[-1] = _Use.OPERAND
        self.words.append(word)

    def _use_in_parentheses(self) -> _Use:
        previous = self.words[-1]
        if previous in _TYPE_ENDS or self.words[-2:] == ["distinct", "on"]:
            return _Use.SYNTAX
        if self._lists[-1] is _Use.NEW_VALUE and len(self._lists) > 1:
            return _Use.OPERAND
        return self._lists[-1] if previous in ("by", "values", ",", "(") else _Use.OPERAND

    def use_before(self, following: SqlToken | None) -> _Use:
        """Return the use of a placeholder that is the next token."""
        previous = self.words[-1]
        if following is not None and following.text == "?":  # that operator and a parameter would read as `??`
            return _Use.SYNTAX
        if previous in ("by", ",", "("):
            is_item = following is None or following.text in ",);" or following.kind in ("word", "comment")
            return self._lists[-1] if is_item else _Use.OPERAND
        if previous in ("interval", "date", "time", "timestamp", "timestamptz"):  # these also take a parameter
            has_unit = following and following.text.lower() in ("year", "month", "day", "hour", "minute", "second")
            return _Use.SYNTAX if has_unit else _Use.OPERAND
        if previous in _TYPE_ENDS or (previous == "zone" and self.words[-3] != "at"):
            return _Use.SYNTAX
        return _Use.OPERAND

    def use_inside(self, token: SqlToken) -> _Use:
        """Return the use of a placeholder that is a part of the next token."""
        if token.is_comment:
            return _Use.IN_COMMENT
        if token.kind in ("word", "number", "parameter"):
            return _Use.SYNTAX
        if token.text[0] == "'" and self.words[-1] == "interval":
            return _Use.IN_INTERVAL
        return _Use.IN_DOLLAR_QUOTES if token.kind == "string" and token.text[0] == "$" else _Use.IN_QUOTES


def _uses_between(pieces: list[str], clauses: _Clauses) -> list[_Use]:
    """Return the use of each placeholder. Those in the middle of `%s, %s, %s, %s` have the same, so one is examined."""
    examined: list[str] = []
    counts: list[int] = []  # for how many placeholders the one before each of these pieces stands
    for piece in pieces:
        if piece == ", " and examined[-2:] == [", ", ", "]:
            counts[-1] += 1
        else:
            examined.append(piece)
            counts.append(1)
    # With a digit for each placeholder, the text has the tokens that PostgreSQL would get for numbers.
    tokens = list(lex("0".join(examined), POSTGRESQL, with_comments=True))
    ends = list(accumulate(len(piece) + 1 for piece in examined))
    uses: list[_Use] = []
    place = 0
    for token, following in zip(tokens, [*tokens[1:], None], strict=False):
        while ends[place] <= token.end:
            place += 1
            use = clauses.use_before(following) if token.text == "0" else clauses.use_inside(token)
            uses += [use] * counts[place]
        if token.kind != "comment":
            clauses.add(token.text.lower())
    return uses


def _written(value: Any, use: _Use) -> str:
    """Return the text for a placeholder. Unlike with psycopg, a value cannot end the quote or comment around it."""
    text = as_literal(value)
    if "'" not in text:
        return text
    if use is _Use.IN_COMMENT:
        return "?"
    if use is _Use.IN_INTERVAL and isinstance(value, str):
        return text[1:-1]
    if use in (_Use.IN_QUOTES, _Use.IN_INTERVAL) or (use is _Use.IN_DOLLAR_QUOTES and "$" in text):
        raise sql_error("42601", "a placeholder inside quotes can only take a number; remove the quotes")
    return f" {text}" if use is _Use.SYNTAX else text


def _as_read(number: float | Decimal, use: _Use) -> float | Decimal:
    """Return a number with the type of its literal: PostgreSQL takes 1.5 for a decimal, and 4 for an integer."""
    if isinstance(number, float):
        if not math.isfinite(number):
            return number
        if use is _Use.NEW_VALUE:
            return _typed.FloatLiteral(number or 0.0)  # a decimal has no negative zero
        return Decimal(float.__repr__(number))
    # A column stores the same for both types, and rows whose values have equal types are inserted together.
    if use is not _Use.NEW_VALUE and number.as_tuple().exponent == 0:
        return int(number)
    return number


class QueryTemplate:
    """A text with psycopg's placeholders."""

    def __init__(self, query: str) -> None:
        self.split = split_at_placeholders(query)
        clauses = _Clauses()
        self._uses = _uses_between(self.split.pieces, clauses)
        verb = next(filter(None, clauses.words), "")
        is_compiled = verb in _typed.COMPILED_VERBS and ";" not in clauses.words[:-1]
        # The text for `bound_values`, or None if the values must be written.
        self.bound_text: str | None = None
        if is_compiled and all(use in (_Use.OPERAND, _Use.NEW_VALUE) for use in self._uses):
            self.bound_text = "?".join(self.split.pieces)
        # The same for values that a server binds. Where it would refuse them, they are written as psycopg2 does.
        self.server_text: str | None = None
        if is_compiled and all(use in (_Use.OPERAND, _Use.NEW_VALUE, _Use.SYNTAX) for use in self._uses):
            self.server_text = self.bound_text or " ? ".join(self.split.pieces)

    def bound_values(self, params: Any) -> Any:
        """Return the parameters of `bound_text`."""
        if self._uses:
            values = zip(self.split.values(params), self._uses, strict=True)
            return [_as_read(one, use) if isinstance(one, (float, Decimal)) else one for one, use in values]
        if isinstance(params, (tuple, list)):  # the text may have the placeholders of a typed connection
            return [_as_read(one, _Use.OPERAND) if isinstance(one, (float, Decimal)) else one for one in params]
        return params

    def written(self, params: Any) -> str:
        """Return the text with its values."""
        return self.split.joined(map(_written, self.split.values(params), self._uses))

    def filled(self, params: Any) -> tuple[str, Any]:
        """Return the text and the parameters for a typed connection."""
        if self.bound_text is None:
            return self.written(params), ()
        return self.bound_text, self.bound_values(params)


_short_template: Final = lru_cache(1024)(QueryTemplate)
# The batches of `bulk_create` repeat one long text.
_long_template: Final = lru_cache(2)(QueryTemplate)


def template_of(query: str, *, with_formats: bool = False) -> QueryTemplate:
    """Return the template for a text. With formats, `%b` and `%t` are placeholders too."""
    if with_formats and ("%b" in query or "%t" in query or ")b" in query or ")t" in query):
        query = _FORMAT.sub(lambda found: found[1] or f"{found[2]}s", query)
    if len(query) <= _SHORT_LENGTH_MAX:
        return _short_template(query)
    return _long_template(query) if len(query) <= _KEPT_LENGTH_MAX else QueryTemplate(query)
