"""The type `hstore`: texts by their keys. Its form is the text that PostgreSQL prints."""

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final, TypeAlias

from quorate.sqlbase.values.array_text import dumped, flattened, mapped, shape_of, unpacked
from quorate.sqlbase.values.forms import FORMS, ValueForm, add_casts
from quorate.sqlbase.values.json_text import keys_of, printed
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import sql_error

_Pairs: TypeAlias = dict[str, str | None]

_SPACE: Final = " \t\n\r\f"
_QUOTED: Final = r'"(?:[^"\\]++|\\.)*+"'
_KEY: Final = rf'{_QUOTED}|(?!")(?:[^{_SPACE}=\\]++|\\.)++'
_VALUE: Final = rf'{_QUOTED}|(?:[^{_SPACE}"\\]|\\.)(?:[^{_SPACE},\\]++|\\.)*+'
_GAP: Final = f"[{_SPACE}]*+"
_PAIR: Final = re.compile(rf"({_KEY}){_GAP}=>{_GAP}({_VALUE}){_GAP}(?:,{_GAP}|\Z)", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_JSON_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?")


def _unquoted(word: str) -> str:
    if word.startswith('"'):
        word = word[1:-1]
    return _ESCAPE.sub(r"\1", word) if "\\" in word else word


@lru_cache(16)
def _read(text: str) -> _Pairs:
    """Callers share the result, and must not change it."""
    pairs: _Pairs = {}
    offset = len(text) - len(text.lstrip(_SPACE))
    while offset < len(text):
        if (found := _PAIR.match(text, offset)) is None:
            raise sql_error("42601", f'syntax error in hstore at "{text[offset:]:.80}"')
        value = _unquoted(found[2])
        is_null = not found[2].startswith('"') and value.lower() == "null"
        pairs.setdefault(_unquoted(found[1]), None if is_null else value)
        offset = found.end()
    return pairs


def dict_of_hstore(text: str) -> dict[str, str | None]:
    """Return the keys and values of an hstore."""
    return dict(_read(text))


def _quoted(text: str | None) -> str:
    if text is None:
        return "NULL"
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def hstore_of_dict(pairs: Mapping[str, str | None]) -> str:
    """Return the form of an hstore. Its keys have the same order as those of jsonb."""
    if not all(isinstance(key, str) and isinstance(value, str | None) for key, value in pairs.items()):
        raise sql_error("22000", "the keys of an hstore must be strings, and its values strings or None")
    return ", ".join(f"{_quoted(key)}=>{_quoted(pairs[key])}" for key in keys_of(dict(pairs)))


def _sort_key(text: str) -> Any:
    """Follow `hstore_cmp`, which compares all bytes in a row, and then the places where each text ends."""
    words = [word for pair in _read(text).items() for word in pair]
    encoded = [(word or "").encode() for word in words]
    ends = zip(accumulate(map(len, encoded)), [word is None for word in words], strict=True)
    return b"".join(encoded), len(words), list(ends)


def _listed(array: str) -> list[Any]:
    return flattened(unpacked(array))


# -- construction --------


def _of_pairs(keys: Iterable[str | None], values: Iterable[str | None]) -> str:
    pairs: _Pairs = {}
    for key, value in zip(keys, values, strict=True):
        if key is None:
            raise sql_error("22004", "null value not allowed for hstore key")
        pairs.setdefault(key, value)
    return hstore_of_dict(pairs)


@function("hstore(text, text) -> hstore", is_strict=False)
def _hstore_of_pair(key: str | None, value: str | None) -> str | None:
    return None if key is None else hstore_of_dict({key: value})


@function("hstore(text[]) -> hstore")
def _hstore_of_array(array: str) -> str:
    items = _listed(array)
    if len(items) % 2 or shape_of(unpacked(array))[1:] not in ([], [2]):
        raise sql_error("2202E", "array must have an even number of elements, or two columns")
    return _of_pairs(items[::2], items[1::2])


@function("hstore(text[], text[]) -> hstore", is_strict=False)
def _hstore_of_arrays(key_array: str | None, value_array: str | None) -> str | None:
    if key_array is None:
        return None
    keys = unpacked(key_array)
    values = [None] * len(keys) if value_array is None else unpacked(value_array)
    if len(shape_of(keys)) > 1 or shape_of(keys) != shape_of(values):
        raise sql_error("2202E", "the arrays must have one dimension and the same length")
    return _of_pairs(keys, values)


@function("|| hs_concat(hstore, hstore) -> hstore")
def _hstore_concat(left: str, right: str) -> str:
    return hstore_of_dict(_read(left) | _read(right))


@function("with_subscript(hstore, text, text) -> hstore", is_strict=False)
def _hstore_with(text: str | None, value: str | None, key: str | None) -> str:
    return _hstore_concat(text or "", _of_pairs([key], [value]))


@function("- delete(hstore, text) -> hstore")
def _hstore_without(text: str, *keys: str) -> str:
    unwanted = set(keys)
    return hstore_of_dict({key: value for key, value in _read(text).items() if key not in unwanted})


@function("- delete(hstore, text[]) -> hstore")
def _hstore_without_keys(text: str, keys: str) -> str:
    return _hstore_without(text, *_listed(keys))


@function("- delete(hstore, hstore) -> hstore")
def _hstore_without_pairs(text: str, others: str) -> str:
    return hstore_of_dict(dict(_read(text).items() - _read(others).items()))


@function("slice(hstore, text[]) -> hstore")
def _hstore_slice(text: str, keys: str) -> str:
    pairs = _read(text)
    return hstore_of_dict({key: pairs[key] for key in _listed(keys) if key in pairs})


# -- questions --------


@function("-> subscript(hstore, text) -> text")
def _hstore_value(text: str, key: str) -> str | None:
    return _read(text).get(key)


@function("-> slice_array(hstore, text[]) -> text[]")
def _hstore_values_at(text: str, keys: str) -> str:
    return dumped(mapped(_read(text).get, unpacked(keys)))


@function("? exist(hstore, text) -> bool")
def _hstore_has(text: str, key: str) -> bool:
    return key in _read(text)


@function("?| exists_any(hstore, text[]) -> bool")
def _hstore_has_any(text: str, keys: str) -> bool:
    return not _read(text).keys().isdisjoint(_listed(keys))


@function("?& exists_all(hstore, text[]) -> bool")
def _hstore_has_all(text: str, keys: str) -> bool:
    return _read(text).keys() >= set(_listed(keys)) - {None}


@function("defined(hstore, text) -> bool")
def _hstore_defines(text: str, key: str) -> bool:
    return _read(text).get(key) is not None


@function("@> hs_contains(hstore, hstore) -> bool")
def _hstore_contains(whole: str, part: str) -> bool:
    return _read(whole).items() >= _read(part).items()


# -- conversions --------


@function("akeys(hstore) -> text[]")
def _hstore_keys(text: str) -> str:
    return dumped(list(_read(text)))


@function("avals(hstore) -> text[]")
def _hstore_values(text: str) -> str:
    return dumped(list(_read(text).values()))


@function("hstore_to_matrix(hstore) -> text[]")
def _hstore_to_matrix(text: str) -> str:
    return dumped(list(_read(text).items()))


@function("hstore_to_array(hstore) -> text[]")
def _hstore_to_array(text: str) -> str:
    return dumped([word for pair in _read(text).items() for word in pair])


@function("hstore_to_json(hstore) -> json", "hstore_to_jsonb(hstore) -> jsonb")
def hstore_to_json(text: str) -> str:
    """Return an object whose values are strings or null."""
    return printed(_read(text))


def _guessed_json(value: str | None) -> str:
    if value in ("t", "f"):
        return printed(value == "t")
    return value if value and _JSON_NUMBER.fullmatch(value) else printed(value)


@function("hstore_to_json_loose(hstore) -> json")
def _hstore_to_json_loose(text: str) -> str:
    return "{" + ", ".join(f"{printed(key)}: {_guessed_json(value)}" for key, value in _read(text).items()) + "}"


declare("hstore_to_jsonb_loose(hstore) -> jsonb", "pg_jsonb_of_json(pg_hstore_to_json_loose({0}))")
declare("<@ hs_contained(hstore, hstore) -> bool", "pg_hstore_contains({1}, {0})")
declare("skeys(hstore) -> text", "pg_hstore_keys({0})", "set")
declare("svals(hstore) -> text", "pg_hstore_values({0})", "set")
declare("each(hstore) -> key text, value text", "pg_hstore_to_matrix({0})", "set")
FORMS["hstore"] = ValueForm(lambda text: hstore_of_dict(_read(text)), sort_key=_sort_key)
add_casts("hstore", "json jsonb", "explicit", hstore_to_json)
add_casts("text[]", "hstore", "explicit", _hstore_of_array)
