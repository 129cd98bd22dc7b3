"""The functions that make JSON from other values, or a changed copy of a document."""

from collections.abc import Iterable
from typing import Any, Literal

from quorate.sqlbase.values.aggregates import Collector
from quorate.sqlbase.values.array_text import GAP_MAX, dumped, flattened, unpacked
from quorate.sqlbase.values.forms import form_of
from quorate.sqlbase.values.hstores import hstore_to_json
from quorate.sqlbase.values.json_queries import IS_INDEX
from quorate.sqlbase.values.json_text import keys_of, kind_of, members_of, parsed, parts_of, printed
from quorate.sqlbase.values.records import shown_fields
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import sql_error


def _json_of(name: str, value: Any) -> str:
    if value is None:
        return "null"
    if name.endswith("[]"):
        return _json_of(name[:-2], unpacked(value, name))
    if isinstance(value, list):
        return f"[{','.join(_json_of(name, one) for one in value)}]"
    if name == "bool":
        return "true" if value else "false"
    if name == "hstore":
        return hstore_to_json(value)
    if name == "record":
        fields = shown_fields(value, is_json=True)
        return "{" + ",".join(f"{dumped(one.name)}:{_json_of(one.type, one.value)}" for one in fields) + "}"
    text = form_of(name).show(value)
    if name == "oid":
        return dumped(text)
    if name in ("json", "jsonb") or ((name == "numeric" or isinstance(value, int | float)) and text[-1].isdigit()):
        return text
    if name.startswith("timestamp"):
        text = text.replace(" ", "T", 1).replace("+00", "+00:00")
    return dumped(text)


def _members(names: Iterable[str], values: Iterable[Any]) -> str:
    members = []
    pairs = zip(names, values, strict=False)
    for (name, key), value in zip(pairs, pairs, strict=True):
        if key is None or name in ("json", "jsonb", "hstore", "record") or name.endswith("[]"):
            raise sql_error("22023", "the key of a JSON object must be a scalar that is not null")
        text = _json_of(name, key)
        members.append(f"{text if text.startswith(chr(34)) else dumped(text)} : {_json_of(*value)}")
    return ", ".join(members)


@function("to_json(any) -> json", "array_to_json(array) -> json", "row_to_json(record) -> json", with_types=True)
def _to_json(types: str, value: Any) -> str:
    return _json_of(types, value)


@function("json_build_array(any...) -> json", is_strict=False, with_types=True)
def _json_build_array(types: str, *values: Any) -> str:
    return f"[{', '.join(map(_json_of, types.split(','), values))}]"


@function("json_build_object(any...) -> json", is_strict=False, with_types=True)
def _json_build_object(types: str, *values: Any) -> str:
    if len(values) % 2:
        raise sql_error("22023", "argument list must have even number of elements")
    return "{" + _members(types.split(","), values) + "}"


@function(role="aggregate", is_strict=False)
class _Arguments(Collector):
    def value(self) -> str | None:
        return dumped(list(self.rows)) if self.rows else None


@function()
def _json_of_rows(types: str, collected: str) -> str:
    rows = unpacked(collected)
    names = types.split(",") * len(rows)
    pairs = zip(names, flattened(rows), strict=True)
    values = [bytes.fromhex(one) if name == "bytea" and one is not None else one for name, one in pairs]
    if "," in types:
        return "{ " + _members(names, values) + " }"
    first, *others = map(_json_of, names, values)
    if types == "record" or types.endswith("[]"):  # each of these begins a line
        others = [one if one == "null" else f"\n {one}" for one in others]
    return f"[{', '.join([first, *others])}]"


for _heading in ("_agg(any)", "_object_agg(any, any)"):
    _template = "pg_json_of_rows({types}, pg_arguments({all}){over})"
    declare(f"json{_heading} -> json", _template, "aggregate")
    declare(f"jsonb{_heading} -> jsonb", f"pg_jsonb_of_json({_template})", "aggregate")
declare("to_jsonb(any) -> jsonb", "pg_jsonb_of_json(pg_to_json({types}, {0}))")
declare("jsonb_build_array(any...) -> jsonb", "pg_jsonb_of_json(pg_json_build_array({types}, {all}))")
declare("jsonb_build_object(any...) -> jsonb", "pg_jsonb_of_json(pg_json_build_object({types}, {all}))")
declare("jsonb_strip_nulls(jsonb) -> jsonb", "pg_jsonb_of_json(pg_json_strip_nulls({0}))")


@function("json_strip_nulls(json) -> json")
def _json_strip_nulls(text: str) -> str:
    kind = kind_of(text)
    if kind == "object":
        kept = [f"{dumped(key)}:{_json_strip_nulls(one)}" for key, one in members_of(text) if one != "null"]
        return "{" + ",".join(kept) + "}"
    if kind == "array":
        return f"[{','.join(map(_json_strip_nulls, parts_of(text)))}]"
    return printed(parsed(text)) if kind == "string" else text.strip()


@function("jsonb_pretty(jsonb) -> text")
def _jsonb_pretty(text: str) -> str:
    def pretty(value: Any, margin: str) -> str:
        inner = margin + "    "
        if isinstance(value, dict):
            lines = [f"{inner}{printed(key)}: {pretty(value[key], inner)}" for key in keys_of(value)]
            return "{" + ",".join(lines) + margin + "}"
        if isinstance(value, list):
            return f"[{','.join([inner + pretty(one, inner) for one in value])}{margin}]"
        return printed(value)

    return pretty(parsed(text), "\n")


# -- changes --------


@function("|| jsonb_concat(jsonb, jsonb) -> jsonb")
def _jsonb_concat(left: str, right: str) -> str:
    first, second = parsed(left), parsed(right)
    if isinstance(first, dict) and isinstance(second, dict):
        return printed(first | second)
    return printed([one for side in (first, second) for one in (side if isinstance(side, list) else [side])])


def _container(text: str) -> Any:
    if not isinstance(value := parsed(text), list | dict):
        raise sql_error("22023", f"cannot change a part of the scalar {text[:80]}")
    return value


@function("- jsonb_delete(jsonb, text) -> jsonb")
def _jsonb_delete(text: str, *keys: str) -> str:
    if isinstance(value := _container(text), dict):
        return printed({key: one for key, one in value.items() if key not in keys})
    return printed([one for one in value if one is None or one not in keys])


@function("- jsonb_delete(jsonb, text[]) -> jsonb")
def _jsonb_delete_all(text: str, keys: str) -> str:
    return _jsonb_delete(text, *flattened(unpacked(keys)))


@function("- jsonb_delete(jsonb, int4) -> jsonb")
def _jsonb_delete_index(text: str, index: int) -> str:
    if isinstance(value := _container(text), dict):
        raise sql_error("22023", "cannot delete from object using integer index")
    return printed(_changed(value, [str(index)], "delete"))


def _changed(
    value: Any, path: list[Any], how: Literal["delete", "replace", "set", "before", "after"], new: Any = None
) -> Any:
    if not path:
        return value
    key, *rest = path
    if key is None:
        raise sql_error("22004", "an element of the path is null")
    if isinstance(value, list):
        if not IS_INDEX(key):
            raise sql_error("22P02", f'an element of the path is not an integer: "{key}"')
        key = int(key) + len(value) * (int(key) < 0)
    elif not isinstance(value, dict):
        return value
    is_present = key in (value if isinstance(value, dict) else range(len(value)))
    if not is_present and (rest or how in ("delete", "replace")):
        return value
    value = value.copy()
    if rest:
        value[key] = _changed(value[key], rest, how, new)
    elif how == "delete":
        del value[key]
    elif isinstance(value, list) and (not is_present or how in ("before", "after")):
        value.insert(max(key + (how == "after"), 0), new)
    elif is_present and how in ("before", "after"):
        raise sql_error("22023", "cannot replace existing key; use jsonb_set")
    else:
        value[key] = new
    return value


@function("#- jsonb_delete_path(jsonb, text[]) -> jsonb")
def _jsonb_delete_path(text: str, path: str) -> str:
    value = _container(text)
    return printed(value and _changed(value, flattened(unpacked(path)), "delete"))


@function("jsonb_set(jsonb, text[], jsonb) -> jsonb", "jsonb_set(jsonb, text[], jsonb, bool) -> jsonb")
def _jsonb_set(text: str, path: str, new: str, may_create: int = 1) -> str:
    if not (value := _container(text)) and not may_create:
        return text
    return printed(_changed(value, flattened(unpacked(path)), "set" if may_create else "replace", parsed(new)))


@function("jsonb_insert(jsonb, text[], jsonb) -> jsonb", "jsonb_insert(jsonb, text[], jsonb, bool) -> jsonb")
def _jsonb_insert(text: str, path: str, new: str, is_after: int = 0) -> str:
    keys = flattened(unpacked(path))
    return printed(_changed(_container(text), keys, "after" if is_after else "before", parsed(new)))


@function("with_subscript(jsonb, jsonb, any, any...) -> jsonb", is_strict=False)
def _jsonb_with_part(text: str | None, new: str | None, *path: str | int | None) -> str:
    """Compute `SET a[key] = new`. Unlike `jsonb_set`, it creates the whole path, and fills arrays with null."""

    def assigned(value: Any, key: str, *rest: str) -> Any:
        def part(*old: Any) -> Any:
            return assigned(*old or [[] if IS_INDEX(rest[0]) else {}], *rest) if rest else parsed(new or "null")

        if isinstance(value, dict):
            return value | {key: part(value[key]) if key in value else part()}
        if not isinstance(value, list) or not IS_INDEX(key) or not -len(value) <= int(key) < len(value) + GAP_MAX:
            raise sql_error("22023", f'cannot assign the element "{key}" of {printed(value)[:80]}')
        at = int(key) + len(value) * (int(key) < 0)
        return [*value[:at], *[None] * (at - len(value)), part(*value[at : at + 1]), *value[at + 1 :]]

    if None in path:
        raise sql_error("22004", "jsonb subscript in assignment must not be null")
    return printed(assigned(parsed(text or ("[]" if isinstance(path[0], int) else "{}")), *map(str, path)))
