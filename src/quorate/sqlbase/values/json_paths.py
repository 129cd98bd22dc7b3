"""SQL/JSON paths with keys, subscripts, wildcards and filters. Arithmetic and most methods are refused."""

import operator
import re
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final, TypeAlias

from quorate.sqlbase.values import patterns
from quorate.sqlbase.values.array_text import dumped
from quorate.sqlbase.values.forms import FORMS, ValueForm, add_casts
from quorate.sqlbase.values.json_path_text import path_text
from quorate.sqlbase.values.json_text import kind_of, parsed, printed
from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.types import sql_error

# Gives the items of an expression from the values of `$`, `@` and the variables. A predicate has one item.
_Path: TypeAlias = Callable[[dict[str, Any]], Iterable[Any]]
_Accessor: TypeAlias = Callable[[Any, dict[str, Any]], Iterable[Any]]

_TOKENS_MAX: Final = 300
_TOKEN: Final = re.compile(
    r'\$?"(?:[^"\\]|\\.)*+"?|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?|\$?[\w\x80-\U0010ffff]+|[=!<>]=|<>|&&|\|\||\*\*|\S',
    re.ASCII,
)
_START: Final = re.compile(r'(?s)[@$"].*|-?[0-9].*|true|false|null')
_KEY: Final = re.compile(r'(?s)\*+|["A-Za-z_\x80-\U0010ffff].*')
_INDEX: Final = re.compile("[0-9]{1,9}|last")
_ORDERS: Final = {"==": operator.eq, "!=": operator.ne, "<>": operator.ne, "<": operator.lt, "<=": operator.le,
                  ">": operator.gt, ">=": operator.ge}  # fmt: skip


def _compare(sign: str, left: Any, right: Any) -> bool | None:
    if left is None or right is None:
        return sign in (("==", "<=", ">=") if left is right else ("!=", "<>"))
    return None if type(left) is not type(right) or isinstance(left, list | dict) else _ORDERS[sign](left, right)


def _on_texts(test: Callable[[str, str], object], left: Any, right: Any) -> bool | None:
    return bool(test(left, right)) if isinstance(left, str) and isinstance(right, str) else None


def _first_among(truths: Iterable[bool | None], order: tuple[bool | None, ...]) -> list[bool | None]:
    found = {*truths, order[-1]}
    return [next(truth for truth in order if truth in found)]


def _unwrapped(items: Iterable[Any]) -> list[Any]:
    return [one for item in items for one in (item if isinstance(item, list) else [item])]


def _children(item: Any) -> list[Any]:
    return list(item.values()) if isinstance(item, dict) else item if isinstance(item, list) else []


def _descendants(item: Any) -> Iterator[Any]:
    yield item
    for child in _children(item):
        yield from _descendants(child)


class _PathReader:
    """Turns a path of the default mode, `lax`, into a function."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._tokens: list[str] = ["", *reversed(_TOKEN.findall(text))]
        self._predicates: set[_Path] = set()
        if len(self._tokens) > _TOKENS_MAX or text.count("(") > _TOKENS_MAX // 6:
            raise sql_error("54001", "the JSON path is too complex")
        self._take("lax")
        self.path = self._joined("||")
        self._require(self._tokens == [""])

    def _take(self, *words: str) -> str:
        return self._tokens.pop() if self._tokens[-1] in words else ""

    def _require(self, condition: object) -> None:
        if not condition:
            where = repr(self._tokens[-1]) if self._tokens[-1] else "its end"
            raise sql_error("0A000", f"the JSON path {self._text[:200]!r} is invalid or not supported at {where}")

    def _next(self, expected: str | Callable[[str], object]) -> str:
        word = self._tokens[-1]
        self._require(word in expected.split() if isinstance(expected, str) else expected(word))
        return self._tokens.pop()

    def _predicate(self, path: _Path, *operands: _Path) -> _Path:
        self._require(self._predicates.issuperset(operands))
        self._predicates.add(path)
        return path

    def _enclosed(self) -> _Path:
        _, path, _ = self._next("("), self._joined("||"), self._next(")")
        return path

    def _joined(self, sign: str) -> _Path:
        parts: list[_Path] = []
        while not parts or self._take(sign):
            parts.append(self._joined("&&") if sign == "||" else self._comparison())
        if len(parts) == 1:
            return parts[0]
        order = (sign == "||", None, sign != "||")
        return self._predicate(
            lambda names: _first_among((one for part in parts for one in part(names)), order), *parts
        )

    def _comparison(self) -> _Path:
        left = self._value()
        if not (sign := self._take(*_ORDERS, "starts", "like_regex")):
            return left
        self._require(sign != "starts" or self._take("with"))
        right, test = self._value(), partial(_compare, sign)
        if sign == "starts":
            test = partial(_on_texts, str.startswith)
        elif sign == "like_regex":
            flags = "p" + (parsed(self._next('"i" ""')) if self._take("flag") else "")
            test = partial(_on_texts, partial(patterns.regexp_like, flags=flags))

        def compared(names: dict[str, Any]) -> list[bool | None]:
            others = _unwrapped(right(names))
            return _first_among((test(a, b) for a in _unwrapped(left(names)) for b in others), (True, None, False))

        return self._predicate(compared)

    def _start(self) -> _Path:
        if self._take("!"):
            inner = self._start()
            return self._predicate(lambda names: [None if one is None else not one for one in inner(names)], inner)
        if self._take("exists"):
            inner = self._enclosed()
            return self._predicate(lambda names: [bool(list(inner(names)))])
        if self._tokens[-1] == "(":
            inner = self._enclosed()
            if self._take("is") and self._next("unknown"):
                return self._predicate(lambda names: [one is None for one in inner(names)], inner)
            return inner
        word = self._next(_START.fullmatch)
        if word.startswith('$"'):
            word = f"${parsed(word[1:])}"
        return lambda names: [names[word] if word[0] in "$@" else parsed(word)]

    def _value(self) -> _Path:
        start, accessors = self._start(), []
        while sign := self._take(".", "[", "?"):
            accessors.append({".": self._member, "[": self._subscripts, "?": self._filter}[sign]())

        def followed(names: dict[str, Any]) -> Iterable[Any]:
            items = start(names)
            for accessor in accessors:
                items = [one for item in items for one in accessor(item, names)]
            return items

        return followed if accessors else start

    def _filter(self) -> _Accessor:
        test = self._enclosed()
        self._require(test in self._predicates)
        return lambda item, names: [one for one in _unwrapped([item]) if all(test(names | {"@": one}))]

    def _member(self) -> _Accessor:
        word = self._next(_KEY.fullmatch)
        if word in ("size", "type") and self._take("(") and self._next(")"):
            return lambda item, _: [Decimal(len(_unwrapped([item]))) if word == "size" else kind_of(printed(item))]
        if word == "**":
            return lambda item, _: _descendants(item)
        key = parsed(word) if word[0] == '"' else word

        def members(item: Any, _: object) -> list[Any]:
            objects = [one for one in _unwrapped([item]) if isinstance(one, dict)]
            return [one[name] for one in objects for name in (one if word == "*" else [key]) if name in one]

        return members

    def _subscripts(self) -> _Accessor:
        spans = [("0", "last")] if self._take("*") else []
        while not spans or self._take(","):
            low = self._next(_INDEX.fullmatch)
            spans.append((low, self._next(_INDEX.fullmatch) if self._take("to") else low))
        self._next("]")
        cuts = [
            slice(-1 if low == "last" else int(low), None if high == "last" else int(high) + 1) for low, high in spans
        ]
        return lambda item, _: [one for cut in cuts for one in _unwrapped([item])[cut]]


_read: Final = lru_cache(maxsize=64)(_PathReader)


def _parse(text: str) -> str:
    _read(text)
    return path_text(_TOKEN.findall(text))


FORMS["jsonpath"] = ValueForm(_parse)
add_casts("jsonpath", "text", "implicit")
add_casts("text", "jsonpath", "assignment", _parse)


def _items(text: str, path: str, variables: str = "{}", _is_silent: int = 0) -> list[Any]:
    if not isinstance(given := parsed(variables), dict):
        raise sql_error("22023", '"vars" argument is not an object')
    try:
        return list(_read(path).path({f"${name}": value for name, value in given.items()} | {"$": parsed(text)}))
    except KeyError as missing:
        raise sql_error("42704", f"could not find jsonpath variable {missing}") from None


def _headings(name: str, result: str) -> list[str]:
    return [f"{name}(jsonb, text{rest}) -> {result}" for rest in ("", ", jsonb", ", jsonb, bool")]


@function(*_headings("@? jsonb_path_exists", "bool"))
def _jsonb_path_exists(*arguments: Any) -> bool:
    return bool(_items(*arguments))


@function(*_headings("jsonb_path_match", "bool"))
def _jsonb_path_match(text: str, path: str, variables: str = "{}", is_silent: int = 0) -> bool | None:
    match _items(text, path, variables):
        case [bool() | None as truth]:
            return truth
    if is_silent:
        return None
    raise sql_error("22038", "single boolean result is expected")


@function("@@ jsonb_path_match_opr(jsonb, text) -> bool")
def _jsonb_path_match_opr(text: str, path: str) -> bool | None:
    return _jsonb_path_match(text, path, is_silent=1)


@function(*_headings("jsonb_path_query", "jsonb"), role="set")
def _jsonb_path_query(*arguments: Any) -> str:
    return dumped(list(map(printed, _items(*arguments))))


@function(*_headings("jsonb_path_query_array", "jsonb"))
def _jsonb_path_query_array(*arguments: Any) -> str:
    return printed(_items(*arguments))


@function(*_headings("jsonb_path_query_first", "jsonb"))
def _jsonb_path_query_first(*arguments: Any) -> str | None:
    return next(map(printed, _items(*arguments)), None)
