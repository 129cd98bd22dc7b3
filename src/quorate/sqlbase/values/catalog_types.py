"""The types of PostgreSQL's catalog, and the signatures of its functions. No schema can store them.

Whatever depends on the schema is a call of `pg_catalog`, which each typed connection supplies.
"""

import json
from itertools import product
from typing import Any, Final

from quorate.sqlbase.values.array_text import dumped
from quorate.sqlbase.values.forms import FORMS, ValueForm, add_casts, same
from quorate.sqlbase.values.signatures import SIGNATURES, UNSTORABLE, declare, function
from quorate.sqlbase.values.types import ALIAS_TYPES, VECTOR_TYPES, sql_error

_INTEGERS: Final = "int2 int4 int8"
_NAME_START: Final = 11


def _name_of(form: str) -> str:
    return form[_NAME_START:]


def _needs_schema(value: Any) -> Any:
    raise sql_error("0A000", f"{value!r} cannot be looked up in this place; pass it as text, and add a CAST")


@function(is_storable=False)
def _oid(number: int) -> int:
    if not -(2**31) <= number < 2**32:
        raise sql_error("22003", "OID out of range")
    return number % 2**32


def _show_vector(form: str) -> str:
    return " ".join(map(str, json.loads(form)))


FORMS["oid"] = ValueForm(lambda text: _oid(FORMS["int8"].parse(text)))
FORMS["name"] = ValueForm(same)
FORMS["char"] = ValueForm(lambda text: text[:1])
add_casts(_INTEGERS, "oid", "implicit", _oid, "pg_oid({0})")
add_casts("oid", "int8", "assignment")
add_casts("oid", "int4", "assignment", lambda oid: (oid + 2**31) % 2**32 - 2**31)
add_casts("unknown char", "name", "implicit")
add_casts("text", "name", "assignment")
add_casts("name char", "text", "implicit")
add_casts("bpchar", "name", "implicit", lambda text: text.rstrip(" "))
add_casts("bpchar", "char", "implicit", lambda text: text[:1])
for _name in VECTOR_TYPES:
    FORMS[_name] = ValueForm(lambda text: dumped(list(map(int, text.split()))), _show_vector, _show_vector)
for _name in ALIAS_TYPES:
    FORMS[_name] = ValueForm(_needs_schema, _name_of, _name_of)
    _one = f"pg_catalog('alias', '{_name}', {{0}})"
    _each = f"pg_catalog('aliases', '{_name}', {{0}})"
    add_casts(f"unknown text {_INTEGERS}", _name, "implicit", _needs_schema, _one)
    add_casts("oid name dynamic", _name, "assignment", _needs_schema, _one)
    add_casts("unknown", f"{_name}[]", "implicit", _needs_schema, _each)
    add_casts("text text[] name[] oid[] int4[]", f"{_name}[]", "explicit", _needs_schema, _each)
    add_casts(_name, "oid", "implicit", lambda form: int(form[:_NAME_START]), "(CAST({0} AS INTEGER) + 0)")
    add_casts(_name, "int4 int8", "assignment", lambda form: int(form[:_NAME_START]))
    declare(f"to_{_name}(text) -> {_name}", f"pg_catalog('maybe_alias', '{_name}', {{0}})")

UNSTORABLE.add("pg_catalog")
_VISIBLE: Final = ("table", "type", "function", "collation", "opclass")
_OF_SCHEMA: Final = (
    "col_description(oid, int4) -> text",
    "current_schemas(bool) -> name[]",
    "format_type(oid, int4) -> text",
    "obj_description(oid) -> text",
    "obj_description(oid, text) -> text",
    "pg_database_size(text) -> int8",
    "pg_get_constraintdef(oid) -> text",
    "pg_get_constraintdef(oid, bool) -> text",
    "pg_get_function_arguments(oid) -> text",
    "pg_get_function_identity_arguments(oid) -> text",
    "pg_get_function_result(oid) -> text",
    "pg_get_function_sqlbody(oid) -> text",
    "pg_get_functiondef(oid) -> text",
    "pg_get_indexdef(oid) -> text",
    "pg_get_indexdef(oid, int4, bool) -> text",
    "pg_get_triggerdef(oid) -> text",
    "pg_get_triggerdef(oid, bool) -> text",
    "pg_get_userbyid(oid) -> name",
    "pg_my_temp_schema() -> oid",
    *(f"pg_{kind}_is_visible(oid) -> bool" for kind in _VISIBLE),
)
_OF_RELATION: Final = (
    "pg_get_viewdef({}) -> text",
    "pg_indexes_size({}) -> int8",
    "pg_relation_size({}) -> int8",
    "pg_table_size({}) -> int8",
    "pg_total_relation_size({}) -> int8",
    "pg_relation_is_publishable({}) -> bool",
)
for _heading in _OF_SCHEMA:
    declare(_heading, f"pg_catalog('{_heading.partition('(')[0]}', {{all}})")
for _name in ("regclass", "oid"):
    for _heading in _OF_RELATION:
        declare(_heading.format(_name), f"pg_catalog('{_heading.partition('(')[0]}', CAST({{0}} AS INTEGER))")
    declare(f"pg_get_viewdef({_name}, bool) -> text", "pg_catalog('pg_get_viewdef', CAST({0} AS INTEGER), {1})")
    declare(
        f"pg_index_column_has_property({_name}, int4, text) -> bool",
        "pg_catalog('pg_index_column_has_property', CAST({0} AS INTEGER), {1}, {2})",
    )
    declare(f"pg_partition_ancestors({_name}) -> relid regclass", "'[]'", "set")  # no table has partitions
declare("nextval(regclass) -> int8", f"pg_nextval(substr({{0}}, {_NAME_START + 1}))")
declare("currval(regclass) -> int8", f"pg_currval(substr({{0}}, {_NAME_START + 1}))")
declare("setval(regclass, int8) -> int8", f"pg_setval(substr({{0}}, {_NAME_START + 1}), {{1}})")
declare("setval(regclass, int8, bool) -> int8", f"pg_setval(substr({{0}}, {_NAME_START + 1}), {{1}}, {{2}})")
_WITH_PRIVILEGES: Final = ("table", "any_column", "schema", "database", "function")
for _name, _user, _object in product(_WITH_PRIVILEGES, ("", "text,", "oid,"), ("text", "oid")):
    declare(
        f"has_{_name}_privilege({_user} {_object}, text) -> bool", f"pg_catalog('has_privilege', '{_name}', {{all}})"
    )
declare("getdatabaseencoding() -> name", "('UTF8')")
declare("pg_tablespace_location(oid) -> text", "substr('', {0})")
# The catalog has an expression as a JSON array of its plain and its pretty text.
declare("pg_get_expr(text, oid) -> text", "({0} ->> 0)")
declare("pg_get_expr(text, oid, bool) -> text", "({0} ->> {2})")
# Nothing can exist that these describe.
declare("pg_get_statisticsobjdef_columns pg_get_partkeydef(oid) -> text", "(NULL)")
declare("shobj_description(oid, text) -> text", "(NULL)")
declare("pg_is_other_temp_schema(oid) -> bool", "({0} < 0)")
declare("pg_encoding_to_char(int4) -> name", "pg_catalog('pg_encoding_to_char', {0})")


@function("pg_size_pretty(int8) -> text", "pg_size_pretty(numeric) -> text", is_storable=False)
def _size_pretty(size: int | str) -> str:
    count = int(str(size).partition(".")[0])
    if abs(count) < 10 * 1024:
        return f"{size} bytes"
    halves = abs(count) >> 9
    units = ["kB", "MB", "GB", "TB", "PB"]
    while halves >= 20 * 1024 - 1 and len(units) > 1:
        halves >>= 10
        del units[0]
    return f"{'-' if count < 0 else ''}{(halves + 1) // 2} {units[0]}"


@function("_pg_expandarray(int4[]) -> numbered", role="set", is_storable=False)
def _expand_array(form: str) -> str:
    """Return each element with its position, as the record (x, n). JDBC reads the keys of indexes with it."""
    return dumped([f"({element},{position})" for position, element in enumerate(json.loads(form), 1)])


FORMS["numbered"] = ValueForm(same)
declare("x(numbered) -> int4", "CAST(substr({0}, 2) AS INTEGER)")
declare("n(numbered) -> int4", "CAST(substr({0}, instr({0}, ',') + 1) AS INTEGER)")
for _name in ("x", "n"):
    SIGNATURES[f"{_name} of a record"] = SIGNATURES.pop(_name)
