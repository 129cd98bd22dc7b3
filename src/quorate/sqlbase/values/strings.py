"""Text: its types, and the functions that need no pattern."""

import json
import re
from collections.abc import Iterable
from typing import Any, AnyStr, Final

from quorate.sqlbase.values.casts import converter
from quorate.sqlbase.values.dictionary import text_key
from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, add_casts, form_of, same
from quorate.sqlbase.values.identifiers import quote_ident
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.sizes import REPEATED_LENGTH_MAX, check_item_count, check_length, checked_join
from quorate.sqlbase.values.types import TEXT, UNKNOWN, SqlType, sql_error

_PLACEHOLDER: Final = re.compile(r"%(?:([1-9][0-9]{0,8})\$)?(-?)([0-9]{0,8})(.?)", re.DOTALL)


def json_list(items: Iterable[Any]) -> str:
    """Return the form of an array of text, or the rows of a set."""
    return json.dumps(list(items), ensure_ascii=False, separators=(",", ":"))


def _encode(text: str) -> str:
    if "\0" in text:
        raise sql_error("22021", "text fields cannot contain NUL (0x00) bytes")
    return str.__str__(text)


def _fit(text: str, length: int, type_name: str = "character varying") -> str:
    if text[length:].strip(" "):
        raise sql_error("22001", f"value too long for type {type_name}({length})")
    return text[:length]


def _shown(types: str, values: Iterable[Any]) -> list[str | None]:
    names = types.split(",")
    return [value if value is None else form_of(name).show(value) for name, value in zip(names, values, strict=True)]


@function("concat(any, any...) -> text", is_strict=False, with_types=True)
def _concat(types: str, *values: Any) -> str:
    return "".join(filter(None, _shown(types, values)))


@function("concat_ws(text, any, any...) -> text", is_strict=False, with_types=True)
def _concat_ws(types: str, *values: Any) -> str | None:
    separator, *texts = _shown(types, values)
    return None if separator is None else checked_join(separator, [text for text in texts if text is not None])


@function("||(text, any) -> text", "||(any, text) -> text", with_types=True)
def _append_as_text(types: str, *values: Any) -> str:
    casts = (converter(SqlType(name), TEXT, "explicit") or str for name in types.split(","))
    return "".join(cast(value) for cast, value in zip(casts, values, strict=True))


@function("quote_literal(text) -> text")
def _quote_literal(text: str) -> str:
    return "E" * ("\\" in text) + "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


@function("format(text, any...) -> text", is_strict=False, with_types=True)
def _format(types: str, *values: Any) -> str | None:
    texts, index = _shown(types, values), 0

    def text_for(match: re.Match[str]) -> str:
        nonlocal index
        if match[0] == "%%":
            return "%"
        index = int(match[1] or index + 1)
        if match[4] not in {"s", "I", "L"}:
            raise sql_error("22023", f'format() has the specifiers %s, %I and %L, got "{match[0]}"')
        if index >= len(texts):
            raise sql_error("22023", "too few arguments for format()")
        text = texts[index]
        if match[4] == "s":
            text = text or ""
        elif match[4] == "L":
            text = "NULL" if text is None else _quote_literal(text)
        elif text is None:
            raise sql_error("22004", "null values cannot be formatted as an SQL identifier")
        else:
            text = quote_ident(text)
        return text

    def fill(match: re.Match[str]) -> str:
        text = next(inserted)
        return (text.ljust if match[2] else text.rjust)(int(match[3] or 0))

    if not texts[0]:
        return texts[0]
    found = []
    length = 0
    for match in _PLACEHOLDER.finditer(texts[0]):
        found.append(text_for(match))
        length += max(len(found[-1]), int(match[3] or 0))
        check_length(length)
    inserted = iter(found)
    return _PLACEHOLDER.sub(fill, texts[0])


@function(*(f"substr substring({t}, int4{count}) -> {t}" for t in ("text", "bytea") for count in ("", ", int4")))
def _substring(text: AnyStr, start: int, count: int = 2**33) -> AnyStr:
    if count < 0:
        raise sql_error("22011", "negative substring length not allowed")
    return text[max(start - 1, 0) : max(start - 1 + count, 0)]


@function(*(f"overlay({t}, {t}, int4{count}) -> {t}" for t in ("text", "bytea") for count in ("", ", int4")))
def _overlay(text: AnyStr, new: AnyStr, start: int, count: int | None = None) -> AnyStr:
    return _substring(text, 1, start - 1) + new + _substring(text, start + (len(new) if count is None else count))


@function("left(text, int4) -> text")
def _left(text: str, count: int) -> str:
    return text[:count]


@function("right(text, int4) -> text")
def _right(text: str, count: int) -> str:
    return text[-count:] if count else ""


def _padding(count: int, fill: str) -> str:
    check_length(count if fill else 0, REPEATED_LENGTH_MAX)
    return fill and (fill * (count // len(fill) + 1))[:count]


@function("lpad(text, int4) -> text", "lpad(text, int4, text) -> text")
def _lpad(text: str, length: int, fill: str = " ") -> str:
    return _padding(length - len(text), fill) + text[: max(length, 0)]


@function("rpad(text, int4) -> text", "rpad(text, int4, text) -> text")
def _rpad(text: str, length: int, fill: str = " ") -> str:
    return text[: max(length, 0)] + _padding(length - len(text), fill)


@function("repeat(text, int4) -> text")
def _repeat(text: str, count: int) -> str:
    return _padding(len(text) * count, text)


@function("replace(text, text, text) -> text")
def _replace(text: str, old: str, new: str) -> str:
    if not old:
        return text
    check_length(text.count(old) * len(new), REPEATED_LENGTH_MAX)
    return text.replace(old, new)


@function("reverse(text) -> text")
def _reverse(text: str) -> str:
    return text[::-1]


@function("translate(text, text, text) -> text")
def _translate(text: str, old: str, new: str) -> str:
    return text.translate({ord(old[index]): new[index : index + 1] for index in reversed(range(len(old)))})


@function("split_part(text, text, int4) -> text")
def _split_part(text: str, separator: str, number: int) -> str:
    if not number:
        raise sql_error("22023", "field position must not be zero")
    count = text.count(separator) + 1 if separator else 1
    position = number if number > 0 else count + 1 + number
    if not 1 <= position <= count:
        return ""
    check_item_count(position, "parts of a text")
    return text.split(separator, position)[position - 1] if separator else text


@function("string_to_array(text, text) -> text[]", "string_to_array(text, text, text) -> text[]", is_strict=False)
def _string_to_array(text: str | None, separator: str | None, null: str | None = None) -> str | None:
    if text is None:
        return None
    if separator != "":
        check_item_count(len(text) if separator is None else text.count(separator) + 1, "parts of a text")
    parts = text if separator is None or not text else text.split(separator) if separator else [text]
    return json_list(None if part == null else part for part in parts)


@function("ascii(text) -> int4")
def _ascii(text: str) -> int:
    return ord(text[0]) if text else 0


@function("chr(int4) -> text")
def _chr(code: int) -> str:
    if not 0 < code < 0x110000 or 0xD800 <= code < 0xE000:
        raise sql_error("22023" if code < 0 else "54000", f"requested character not valid for encoding: {code}")
    return chr(code)


@function()
def _to_hex(value: int, bit_count: int) -> str:
    return f"{value % 2**bit_count:x}"


declare("||(text, text) -> text", "({0} || {1})")
declare("char_length character_length(text) -> int4", "length({0})")
declare("^@ starts_with(text, text) -> bool", "(instr({all}) = 1)")
declare("strpos position(text, text) -> int4", "instr({all})")
declare("quote_nullable(text) -> text", "coalesce(pg_quote_literal({0}), 'NULL')")
declare("to_hex(int4) -> text", "pg_to_hex({0}, 32)")
declare("to_hex(int8) -> text", "pg_to_hex({0}, 64)")
declare("octet_length(bpchar) -> int4", "octet_length({0})")
for _name in ("text", "bytea"):
    declare(f"length({_name}) -> int4", "length({0})")
    declare(f"octet_length({_name}) -> int4", "octet_length({0})")
    declare(f"bit_length({_name}) -> int4", "(octet_length({0}) * 8)")
for _more in ("", ", text"):
    declare(f"string_to_table(text, text{_more}) -> text", "pg_string_to_array({all})", "set")
    for _name in ("btrim", "ltrim", "rtrim"):
        declare(f"{_name}(text{_more}) -> text", _name.removeprefix("b") + "({all})")

FORMS["text"] = ValueForm(same, sort_key=text_key, fit=_fit)
FORMS["bpchar"] = ValueForm(
    same,
    sort_key=lambda text: text_key(text.rstrip(" ")),
    fit=lambda text, length: _fit(text, length, "character").ljust(length),
)
add_casts("bpchar", "text", "implicit", lambda text: text.rstrip(" "), "rtrim({0})")
add_casts("text", "bpchar", "assignment")
CLASSES["builtins.str"] = PythonClass(UNKNOWN, _encode)
