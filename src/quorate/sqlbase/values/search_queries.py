"""The type tsquery and its parsers. A query is a list in postfix order, so that a long one needs no recursion."""

import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple, TypeVar

from quorate.sqlbase.values.forms import FORMS, ValueForm
from quorate.sqlbase.values.search_tokens import SPACES, outline_of
from quorate.sqlbase.values.search_vectors import QUOTED, quoted_lexeme, read_lexeme
from quorate.sqlbase.values.search_words import CURRENT_CONFIGURATION, POSITION_MAX, analyzed
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import sql_error

T = TypeVar("T")

_ALL_BITS: Final = 2**32 - 1
_PRIORITIES: Final = {"(": 0, "|": 1, "&": 2, "<": 3, "!": 4, "": 5}
_TOKEN: Final = re.compile(
    rf"({QUOTED}|(?:[^{SPACES}!&|()<:'\\]|\\.)(?:[^{SPACES}!&|()<:\\]|\\.)*+)(?::([a-dA-D*]*))?"
    rf"|<(-|[0-9]{{1,9}})>|([^{SPACES}])",
    re.DOTALL,
)
_WEB_OPERAND: Final = re.compile(r'([\s!&|()<-]*+)("[^"]*+"?|.[^\s!&|()<:"]*+|)', re.ASCII | re.DOTALL)
_WEB_OPERATOR: Final = re.compile(r"[\s!&|()<]*+(or(?=[^a-zé_-]\s*+\S))?", re.ASCII | re.IGNORECASE)


class QueryItem(NamedTuple):
    """An operand, or one of the operators `!`, `&`, `|` and `<`, which means "followed by"."""

    operator: str = ""
    distance: int = 0
    # Empty for a stop word.
    lexeme: str = ""
    weights: str = ""
    is_prefix: bool = False

    def matches(self, lexeme: str) -> bool:
        """Return whether this operand stands for a lexeme."""
        return lexeme.startswith(self.lexeme) if self.is_prefix else lexeme == self.lexeme


def reduced(items: Iterable[QueryItem], compute: Callable[..., T]) -> T:
    """Call `compute` with each item of a query that is not empty, and with the results for its operands."""
    stack: list[T] = []
    for item in items:
        start = len(stack) - {"": 0, "!": 1}.get(item.operator, 2)
        stack[start:] = [compute(item, *stack[start:])]
    return stack[0]


def _followed_by(distance: int) -> QueryItem:
    if not 0 <= distance <= POSITION_MAX + 1:
        raise sql_error("22023", f"distance in phrase operator must be between 0 and {POSITION_MAX + 1}")
    return QueryItem("<", distance)


def _postfix(infix: Iterable[QueryItem]) -> list[QueryItem]:
    items: list[QueryItem] = []
    waiting: list[QueryItem] = []
    for item in infix:
        if item.operator not in ("", "!", "("):
            while waiting and _PRIORITIES[waiting[-1].operator] >= _PRIORITIES.get(item.operator, 1):
                items.append(waiting.pop())
        if item.operator == ")":
            waiting.pop()
        else:
            (waiting if item.operator else items).append(item)
    return items + waiting[::-1]


@lru_cache(maxsize=64)
def read_query(text: str) -> tuple[QueryItem, ...]:
    """Return the items of a query in the syntax of tsquery."""
    infix, depth, needs_operand = [], 0, True
    for word, flags, distance, sign in _TOKEN.findall(text):
        if word and needs_operand:
            weights = "".join(letter for letter in "ABCD" if letter in flags.upper())
            infix.append(QueryItem(lexeme=read_lexeme(word), weights=weights, is_prefix="*" in flags))
        elif distance and not needs_operand:
            infix.append(_followed_by(1 if distance == "-" else int(distance)))
        elif sign and sign in ("!(" if needs_operand else "&|)" if depth else "&|"):
            infix.append(QueryItem(sign))
            depth += (sign == "(") - (sign == ")")
        else:
            break
        needs_operand = not word and sign != ")"
    else:
        if not infix or not (depth or needs_operand):
            return tuple(_postfix(infix))
    raise sql_error("42601", f'syntax error in tsquery: "{text[:200]}"')


def _web_items(text: str) -> Iterator[QueryItem]:
    outline, place = outline_of(text), 0
    while operand := _WEB_OPERAND.match(outline, place):
        yield from [QueryItem("!")] * operand[1].count("-")
        yield QueryItem(lexeme=text[operand.start(2) : operand.end()].strip('"'))
        operator = _WEB_OPERATOR.match(outline, operand.end())
        if operator is None or (place := operator.end()) == len(text):
            return
        yield QueryItem("|" if operator[1] else "&")


def _printed(items: Sequence[QueryItem]) -> str:
    def shown(item: QueryItem, *operands: tuple[str, int]) -> tuple[str, int]:
        priority = _PRIORITIES[item.operator]
        if not operands:
            flags = "*" * item.is_prefix + item.weights
            return quoted_lexeme(item.lexeme) + ":" * bool(flags) + flags, priority
        least = (priority, priority + (item.operator == "<"))
        texts = [f"( {text} )" if own < needed else text for (text, own), needed in zip(operands, least, strict=False)]
        sign = item.operator if item.operator != "<" else "<->" if item.distance == 1 else f"<{item.distance}>"
        return sign + texts[0] if sign == "!" else f" {sign} ".join(texts), priority

    return reduced(items, shown)[0] if items else ""


class _Remainder(NamedTuple):
    """A part of a query without its stop words, and how many positions those took at each end."""

    items: list[QueryItem]
    before: int = 0
    after: int = 0


def _without_stop_words(item: QueryItem, left: _Remainder, right: _Remainder | None = None) -> _Remainder:
    if right is None:
        left.items.extend([item] if left.items else [])
        return left
    is_phrase = item.operator == "<"
    gap = left.after + item.distance + right.before if is_phrase else 0
    if left.items and right.items:
        left.items.extend([*right.items, _followed_by(gap) if is_phrase else item])
        return _Remainder(left.items, left.before * is_phrase, right.after * is_phrase)
    if not is_phrase:
        return left if left.items else right if right.items else max(left, right)
    return _Remainder(
        left.items or right.items, left.before if left.items else gap, right.after if right.items else gap
    )


def _normalized(configuration: str, items: Sequence[QueryItem], *, is_phrase: bool = True) -> str:
    """Replace the text of each operand by its lexemes."""

    def replaced(item: QueryItem, *operands: _Remainder) -> _Remainder:
        if operands:
            return _without_stop_words(item, *operands)
        found, last = [], 0
        for _, lexeme, position in analyzed(configuration, item.lexeme):
            if lexeme:
                found.append(item._replace(lexeme=lexeme))
                if last:
                    found.append(QueryItem("<", position - last) if is_phrase else QueryItem("&"))
                last = position
        return _Remainder(found)

    return _printed(reduced(items or [QueryItem()], replaced).items)


FORMS["tsquery"] = ValueForm(lambda text: _printed(read_query(text)))


@function("to_tsquery(text, text) -> tsquery")
def _to_tsquery(configuration: str, text: str) -> str:
    return _normalized(configuration, read_query(text))


@function("plainto_tsquery(text, text) -> tsquery")
def _plainto_tsquery(configuration: str, text: str) -> str:
    return _normalized(configuration, [QueryItem(lexeme=text)], is_phrase=False)


@function("phraseto_tsquery(text, text) -> tsquery")
def _phraseto_tsquery(configuration: str, text: str) -> str:
    return _normalized(configuration, [QueryItem(lexeme=text)])


@function("websearch_to_tsquery(text, text) -> tsquery")
def _websearch_to_tsquery(configuration: str, text: str) -> str:
    return _normalized(configuration, _postfix(_web_items(text)))


for _name in ("to_tsquery", "plainto_tsquery", "phraseto_tsquery", "websearch_to_tsquery"):
    declare(f"{_name}(text) -> tsquery", f"pg_{_name}({CURRENT_CONFIGURATION}, {{0}})")


def _joined(left: str, right: str, operator: QueryItem) -> str:
    return _printed([*read_query(left), *read_query(right), operator]) if left and right else left or right


@function("&& tsquery_and(tsquery, tsquery) -> tsquery")
def _tsquery_and(left: str, right: str) -> str:
    return _joined(left, right, QueryItem("&"))


@function("|| tsquery_or(tsquery, tsquery) -> tsquery")
def _tsquery_or(left: str, right: str) -> str:
    return _joined(left, right, QueryItem("|"))


@function("<-> tsquery_phrase(tsquery, tsquery) -> tsquery", "tsquery_phrase(tsquery, tsquery, int4) -> tsquery")
def _tsquery_phrase(left: str, right: str, distance: int = 1) -> str:
    return _joined(left, right, _followed_by(distance))


@function("!! tsquery_not(tsquery) -> tsquery")
def _tsquery_not(query: str) -> str:
    return query and _printed([*read_query(query), QueryItem("!")])


@function("numnode(tsquery) -> int4")
def _numnode(query: str) -> int:
    return len(read_query(query))


def _old_checksum(data: bytes) -> int:
    """Compute PostgreSQL's "legacy" CRC-32 as a signed number. It uses the usual table from the wrong end."""
    checksum = _ALL_BITS
    for byte in data:
        entry = zlib.crc32(bytes([checksum >> 24 ^ byte]), _ALL_BITS) ^ _ALL_BITS
        checksum = (entry ^ checksum << 8) & _ALL_BITS
    return int.from_bytes((checksum ^ _ALL_BITS).to_bytes(4), signed=True)


def _order_of_item(item: QueryItem, *operands: bytes) -> bytes:
    rank = bytes([("<", "|", "&", "!", "").index(item.operator)])
    if operands:
        return rank + b"".join(reversed(operands)) + (_ALL_BITS - item.distance).to_bytes(4)
    lexeme = item.lexeme.encode()
    return rank + (2**31 - 1 - _old_checksum(lexeme)).to_bytes(4) + lexeme + b"\0"


@function()
def _tsquery_order(query: str) -> bytes:
    """Return bytes in the order of `CompareTSQ`. Stored columns of this type have no collation that could give it."""
    if not (items := read_query(query)):
        return b""
    size = sum(len(one.lexeme.encode()) + 1 for one in items if not one.operator)
    return len(items).to_bytes(4) + size.to_bytes(4) + reduced(items, _order_of_item)
