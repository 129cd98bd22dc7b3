"""The types json and jsonb, and the functions that look into them. Those that return a part keep its text."""

import json
import re
import sqlite3
from decimal import Decimal
from functools import partial
from typing import Any, Final

from quorate.sqlbase.values.array_text import dumped, flattened, unpacked
from quorate.sqlbase.values.casts import converter
from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, add_casts, form_of, same
from quorate.sqlbase.values.json_text import checked, keys_of, kind_of, members_of, parsed, parts_of, printed, unquoted
from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.types import NUMERIC, SqlType, sql_error

IS_INDEX: Final = re.compile(r"\A\s*[+-]?\d{1,10}", re.ASCII).fullmatch


def _both(heading: str) -> tuple[str, str]:
    return heading, heading.replace("json", "jsonb")


def _validated(text: str) -> str:
    parsed(text)
    return text


@function()
def jsonb_of_json(text: str) -> str:
    """Return any document as jsonb."""
    return printed(parsed(text))


def _key_of(value: Any) -> tuple[Any, ...]:
    if isinstance(value, dict):
        return 5, len(value), *[_key_of(one) for key in keys_of(value) for one in (key, value[key])]
    if isinstance(value, list):
        return 4, len(value), *map(_key_of, value)
    if isinstance(value, str):
        return 1, (form_of("text").sort_key or same)(value)
    return (0,) if value is None else (3 if isinstance(value, bool) else 2, value)


def _sort_key(text: str) -> tuple[Any, ...]:
    return (-1,) if (value := parsed(text)) == [] else _key_of(value)  # as in PostgreSQL, [] is less than null


def _scalar(target: str, text: str) -> Any:
    if kind_of(text) != ("boolean" if target == "bool" else "number"):
        raise sql_error("22023", f"cannot cast jsonb {kind_of(text)} to type {target}")
    return int(text == "true") if target == "bool" else (converter(NUMERIC, SqlType(target), "explicit") or same)(text)


def _unwrapped(type_name: str, wrapper: Any) -> Any:
    text = (wrapper.dumps or json.dumps)(wrapper.obj)
    return FORMS[type_name].parse(text if isinstance(text, str) else text.decode())


FORMS.update(json=ValueForm(_validated), jsonb=ValueForm(jsonb_of_json, sort_key=_sort_key))
add_casts("json", "jsonb", "assignment", jsonb_of_json)
add_casts("jsonb", "json", "assignment")
for _name in ("bool", "int2", "int4", "int8", "float4", "float8", "numeric"):
    add_casts("jsonb", _name, "explicit", partial(_scalar, _name))
for _name in ("json", "jsonb"):
    CLASSES[f"psycopg.{_name.title()}"] = PythonClass(SqlType(_name), partial(_unwrapped, _name))


# -- parts --------


@function("-> json_object_field(json, text) -> json", "-> json_array_element(json, int4) -> json")
def _json_part(text: str, key: str | int) -> str | None:
    if isinstance(key, str):
        return dict(members_of(text)).get(key) if kind_of(text) == "object" else None
    parts = list(parts_of(text)) if kind_of(text) == "array" else []
    return parts[key] if -len(parts) <= key < len(parts) else None


@function("->> json_object_field_text(json, text) -> text", "->> json_array_element_text(json, int4) -> text")
def _json_part_text(text: str, key: str | int) -> str | None:
    return unquoted(_json_part(text, key))


@function("-> jsonb_object_field(jsonb, text) -> jsonb", "-> jsonb_array_element(jsonb, int4) -> jsonb")
def _jsonb_part(text: str, key: str | int) -> str | None:
    value = parsed(text)
    items = value if isinstance(value, list) else [value]  # PostgreSQL keeps a scalar as an array of one element
    try:
        if isinstance(value, dict):
            return printed(value[key]) if key in value else None
        return printed(items[key]) if isinstance(key, int) and -len(items) <= key < len(items) else None
    except sqlite3.DataError:  # see `stored_document`
        return _json_part(text, key) if isinstance(value, dict | list) else text


@function("->> jsonb_object_field_text(jsonb, text) -> text", "->> jsonb_array_element_text(jsonb, int4) -> text")
def _jsonb_part_text(text: str, key: str | int) -> str | None:
    part = _jsonb_part(text, key)
    if part and part[0] == '"' and "\\u0000" in part:  # see `stored_document`
        return "\0".join(map(checked, json.loads(part).split("\0")))
    return unquoted(part)


@function(
    *_both("json_extract_path(json, text...) -> json"),
    "subscript(jsonb, text) -> jsonb",
    "subscript(jsonb, int4) -> jsonb",
)
def _json_extract(text: str, *path: str | int | None) -> str | None:
    found = None if None in path else text.strip()
    for key in map(str, path):
        found = found and _json_part(found, int(key) if found[0] == "[" and IS_INDEX(key) else key)
    return found


@function(*_both("json_extract_path_text(json, text...) -> text"))
def _json_extract_text(text: str, *path: str) -> str | None:
    return unquoted(_json_extract(text, *path))


@function(*_both("#> json_extract_path_op(json, text[]) -> json"))
def _json_at(text: str, path: str) -> str | None:
    return _json_extract(text, *flattened(unpacked(path)))


@function(*_both("#>> json_extract_path_text_op(json, text[]) -> text"))
def _json_text_at(text: str, path: str) -> str | None:
    return unquoted(_json_at(text, path))


@function(*_both("json_typeof(json) -> text"))
def _json_typeof(text: str) -> str:
    return kind_of(text)


def _expect(kind: str, text: str) -> str:
    if kind_of(text) != kind:
        raise sql_error("22023", f"expected a JSON {kind}, got {text[:80]}")
    return text


@function(*_both("json_array_length(json) -> int4"))
def _json_array_length(text: str) -> int:
    return len(parsed(_expect("array", text)))


@function(*_both("json_array_elements(json) -> value json"), role="set")
def _json_array_elements(text: str) -> str:
    return dumped(list(parts_of(_expect("array", text))))


@function(*_both("json_array_elements_text(json) -> value text"), role="set")
def _json_array_elements_text(text: str) -> str:
    return dumped(list(map(unquoted, parts_of(_expect("array", text)))))


@function(*_both("json_object_keys(json) -> text"), role="set")
def _json_object_keys(text: str) -> str:
    return dumped([key for key, _ in members_of(_expect("object", text))])


@function(*_both("json_each(json) -> key text, value json"), role="set")
def _json_each(text: str) -> str:
    return dumped(members_of(_expect("object", text)))


@function(*_both("json_each_text(json) -> key text, value text"), role="set")
def _json_each_text(text: str) -> str:
    return dumped([(key, unquoted(value)) for key, value in members_of(_expect("object", text))])


# -- containment --------


def _contains(whole: Any, part: Any) -> bool:
    if type(whole) is not type(part):
        return False
    if isinstance(part, dict):
        return all(key in whole and _contains(whole[key], one) for key, one in part.items())
    if not isinstance(part, list):
        return bool(whole == part)
    plain = {one for one in whole if isinstance(one, str | Decimal)}
    return all(
        one in plain if isinstance(one, str | Decimal) else any(_contains(other, one) for other in whole)
        for one in part
    )


@function("@> jsonb_contains(jsonb, jsonb) -> bool")
def _jsonb_contains(left: str, right: str) -> bool:
    whole, part = parsed(left), parsed(right)
    return _contains(whole, [part] if isinstance(whole, list) and not isinstance(part, list | dict) else part)


@function("<@ jsonb_contained(jsonb, jsonb) -> bool")
def _jsonb_contained(left: str, right: str) -> bool:
    return _jsonb_contains(right, left)


def top_keys(text: str) -> set[str]:
    """Return the texts that the operator `?` finds."""
    value = parsed(text)
    return {one for one in (value if isinstance(value, list | dict) else [value]) if isinstance(one, str)}


@function("? jsonb_exists(jsonb, text) -> bool")
def _jsonb_exists(text: str, key: str) -> bool:
    return key in top_keys(text)


@function("?| jsonb_exists_any(jsonb, text[]) -> bool")
def _jsonb_exists_any(text: str, keys: str) -> bool:
    return not top_keys(text).isdisjoint(flattened(unpacked(keys)))


@function("?& jsonb_exists_all(jsonb, text[]) -> bool")
def _jsonb_exists_all(text: str, keys: str) -> bool:
    return set(flattened(unpacked(keys))) - {None} <= top_keys(text)
