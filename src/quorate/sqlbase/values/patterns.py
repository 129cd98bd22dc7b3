"""LIKE, SIMILAR TO, and the functions of regular expressions."""

import itertools
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from quorate.sqlbase.values.regex_search import RegexSearch, Spans
from quorate.sqlbase.values.regex_syntax import ONLY_ASCII, RegexReader
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.sizes import check_length
from quorate.sqlbase.values.strings import json_list
from quorate.sqlbase.values.types import sql_error

_INSERTION: Final = re.compile(r"\\([1-9&\\])")
_SIMILAR: Final = {"%": ".*", "_": ".", "(": "(?:", "\\": "\\\\", ".": "\\.", "^": "\\^", "$": "\\$"}
_compiled: Final = lru_cache(128)(RegexReader)


def _characters(pattern: str, escape: str) -> Iterator[tuple[str, bool]]:
    """Yield each character, and whether it is escaped."""
    if len(escape) > 1:
        raise sql_error("22025", "invalid escape string: it must be empty or one character")
    rest = iter(pattern)
    for character in rest:
        yield (next(rest, ""), True) if character == escape else (character, False)


@function()
def _glob_of_like(pattern: str, escape: str = "\\") -> str:
    """Translate for GLOB, which respects case and needs no call of Python for each row."""
    parts = []
    for character, is_escaped in _characters(pattern, escape):
        if not character:
            raise sql_error("22025", "LIKE pattern must not end with escape character")
        if character in "%_" and not is_escaped:
            parts.append("*" if character == "%" else "?")
        else:
            parts.append(f"[{character}]" if character in "*?[" else character)
    return "".join(parts)


@function("similar_to_escape(text) -> text", "similar_to_escape(text, text) -> text")
def _similar_to_escape(pattern: str, escape: str = "\\") -> str:
    parts, separators, depth, opened = ["^(?:"], ["){1,1}(?:", "){1,1}?("], 0, 0
    for character, is_escaped in _characters(pattern, escape):
        if is_escaped and character == '"' and not depth:
            if not separators:
                raise sql_error("2200C", "a pattern may not contain more than two escape-double-quote separators")
            parts.append(separators.pop())
        elif is_escaped:
            parts.append(character and "\\" + character)
        elif depth:
            # A bracket at the start of a class is a member of it.
            depth += (character == "[") - (character == "]" and parts[opened : opened + 2] not in ([], ["^"]))
            parts.append(character.replace("\\", "\\\\"))
        else:
            parts.append(_SIMILAR.get(character, character))
            depth, opened = int(character == "["), len(parts)
    return "".join(parts) + ")$"


@function()
def _ascii_pattern(pattern: str) -> str:
    return ONLY_ASCII + pattern


@function("regexp_like(text, text) -> bool", "regexp_like(text, text, text) -> bool")
def regexp_like(text: str, pattern: str, flags: str = "") -> bool:
    """Return whether a regular expression matches a part of a text."""
    return RegexSearch(_compiled(pattern, flags), text).exists()


def _all(text: str, pattern: str, flags: str, start: int = 1) -> Iterator[Spans]:
    if start < 1:
        raise sql_error("22023", f'invalid value for parameter "start": {start}')
    return RegexSearch(_compiled(pattern, flags), text).matches(start - 1)


def _first_or_all(text: str, pattern: str, flags: str) -> Iterator[Spans]:
    return itertools.islice(_all(text, pattern, flags.replace("g", "")), None if "g" in flags else 1)


def _group(text: str, spans: Spans, number: int) -> str | None:
    return text[slice(*spans[number])] if number in spans else None


def _groups(text: str, spans: Spans, pattern: str, flags: str) -> list[str | None]:
    count = _compiled(pattern, flags.replace("g", "")).group_count
    return [_group(text, spans, number) for number in range(min(count, 1), count + 1)]


@function("regexp_match(text, text) -> text[]", "regexp_match(text, text, text) -> text[]")
def _regexp_match(text: str, pattern: str, flags: str = "") -> str | None:
    return next((json_list(_groups(text, spans, pattern, flags)) for spans in _all(text, pattern, flags)), None)


@function("regexp_matches(text, text) -> text[]", "regexp_matches(text, text, text) -> text[]", role="set")
def _regexp_matches(text: str, pattern: str, flags: str = "") -> str:
    return json_list(json_list(_groups(text, spans, pattern, flags)) for spans in _first_or_all(text, pattern, flags))


@function("substring(text, text) -> text")
def _regexp_substring(text: str, pattern: str) -> str | None:
    return next((_groups(text, spans, pattern, "")[0] for spans in _all(text, pattern, "")), None)


@function("regexp_substr(text, text) -> text", "regexp_substr(text, text, int4) -> text")
def _regexp_substr(text: str, pattern: str, start: int = 1) -> str | None:
    return _group(text, next(_all(text, pattern, "", start), {}), 0)


@function(*(f"regexp_count(text, text{more}) -> int4" for more in ("", ", int4", ", int4, text")))
def _regexp_count(text: str, pattern: str, start: int = 1, flags: str = "") -> int:
    return sum(1 for _ in _all(text, pattern, flags, start))


def _inserted(text: str, spans: Spans, mark: str) -> str:
    return "\\" if mark == "\\" else _group(text, spans, int(mark.replace("&", "0"))) or ""


@function("regexp_replace(text, text, text) -> text", "regexp_replace(text, text, text, text) -> text")
def _regexp_replace(text: str, pattern: str, new: str, flags: str = "") -> str:
    parts, offset, length = list[str](), 0, 0
    pieces = _INSERTION.split(new)  # every second one is what follows a backslash
    marks = pieces[1::2]
    for spans in _first_or_all(text, pattern, flags):
        inserted = {mark: _inserted(text, spans, mark) for mark in set(marks)}
        pieces[1::2] = map(inserted.__getitem__, marks)
        length += sum(map(len, pieces))
        check_length(length)
        parts += text[offset : spans[0][0]], *pieces
        offset = spans[0][1]
    return "".join(parts) + text[offset:]


@function("regexp_split_to_array(text, text) -> text[]", "regexp_split_to_array(text, text, text) -> text[]")
def _regexp_split(text: str, pattern: str, flags: str = "") -> str:
    parts, offset = [], 0
    for start, end in (spans[0] for spans in _all(text, pattern, flags)):
        if start < len(text) and end > offset:
            parts.append(text[offset:start])
            offset = end
    return json_list([*parts, text[offset:]])


def _add_test(symbol: str, name: str, negated_name: str, arguments: str, template: str) -> None:
    # A pattern sees the spaces at the end of a `bpchar`, which a cast to text would remove.
    for kind in ("text", "bpchar"):
        declare(f"{symbol} {kind}{name}({kind}, {arguments}) -> bool", template)
        declare(f"!{symbol} {kind}{negated_name}({kind}, {arguments}) -> bool", f"(NOT {template})")


_add_test("~", "regexeq", "regexne", "text", "pg_regexp_like({all})")
_add_test("~*", "icregexeq", "icregexne", "text", "pg_regexp_like({all}, 'i')")
for _arguments, _glob in {"text": "pg_glob_of_like({1})", "text, text": "pg_glob_of_like({1}, {2})"}.items():
    _add_test("~~", "like", "nlike", _arguments, f"({{0}} GLOB {_glob})")
    _add_test("~~*", "iclike", "icnlike", _arguments, f"(pg_lower({{0}}) GLOB pg_lower({_glob}))")
    declare(f"regexp_split_to_table(text, {_arguments}) -> text", "pg_regexp_split({all})", "set")
declare("substring(text, text, text) -> text", "pg_regexp_substring({0}, pg_similar_to_escape({1}, {2}))")
