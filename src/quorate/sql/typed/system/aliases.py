"""Converts names and OIDs to regclass and its relatives."""

import json
import re
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.sql.typed.long_names import is_defined
from quorate.sql.typed.system.objects import NAMESPACES, PUBLIC, TEMPORARY
from quorate.sql.typed.system.snapshot import CatalogSnapshot, catalog_function
from quorate.sql.typed.system.type_names import modifiers_of, type_text
from quorate.sql.typed.type_oids import PG_TYPES
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.reader import TYPE_NAMES, Reader
from quorate.sqlbase.syntax.schema_texts import shortened
from quorate.sqlbase.values import FORMS, SqlType, alias_form, dumped, mapped, quote_ident, read_literal, sql_error

_PART: Final = r'\s*+(?:"((?:[^"]|"")++)"|([^\s."][^\s.]*+))\s*+'
_SEARCHED: Final = (TEMPORARY, PUBLIC, "pg_catalog")
_NAMESPACE_COLUMNS: Final = {
    "regclass": ("pg_class", "relnamespace"),
    "regtype": ("pg_type", "typnamespace"),
    "regproc": ("pg_proc", "pronamespace"),
    "regprocedure": ("pg_proc", "pronamespace"),
}


def is_hidden(snapshot: CatalogSnapshot, kind: str, oid: int) -> bool:
    """Return whether an object is in `public`, while the `search_path` lacks that."""
    if kind not in _NAMESPACE_COLUMNS or not snapshot.settings.search_path.hides_public:
        return False
    table, column = _NAMESPACE_COLUMNS[kind]
    return snapshot.row(table, "oid", oid).get(column) == NAMESPACES[PUBLIC]


@catalog_function("stored_name")
def _stored_name(snapshot: CatalogSnapshot, name: str) -> str:
    """See `long_names.py`."""
    short = shortened(name)
    if short == name or name in snapshot.objects.by_name or is_defined(snapshot.objects.catalog, name):
        return name
    return short


@catalog_function("stored_names")
def _stored_names(snapshot: CatalogSnapshot, array: str) -> str:
    return dumped(mapped(partial(_stored_name, snapshot), json.loads(array)))


def _name_parts(snapshot: CatalogSnapshot, text: str) -> list[str]:
    """Unlike in a statement, a part without quotes may have any character but a dot or a space."""
    if not re.fullmatch(rf"{_PART}(?:\.{_PART})*+", text):
        raise sql_error("42602", f'invalid name syntax: "{text:.200}"')
    return [_stored_name(snapshot, inner.replace('""', '"') or folded(bare)) for inner, bare in re.findall(_PART, text)]


def _relation_oid(snapshot: CatalogSnapshot, text: str) -> int | None:
    *qualifiers, name = _name_parts(snapshot, text)
    schemas = [TEMPORARY if one == "pg_temp" else one for one in qualifiers[-1:]] or _SEARCHED
    return next((one.oid for one in snapshot.objects.by_name.get(name, ()) if one.schema in schemas), None)


def _relation_name(snapshot: CatalogSnapshot, oid: int) -> str | None:
    if (relation := snapshot.objects.by_oid.get(oid)) is None:
        return None
    return quote_ident(relation.name) if relation.schema in _SEARCHED else relation.qualified


def _type_oid(snapshot: CatalogSnapshot, text: str) -> int | None:
    reader = Reader(text)
    schema = reader.take("pg_catalog .", '"pg_catalog" .', "public .", '"public" .')
    if (
        not schema
        and reader.word in TYPE_NAMES
        and (reader.word not in PG_TYPES or reader.word in ("char", "time", "timestamp"))
    ):
        name = reader.type().element.name.replace("text", "varchar")
    else:
        name = _stored_name(snapshot, reader.name())
    row = snapshot.row("pg_type", "typname", name)
    return row.get("oid" if {"[", "array"}.isdisjoint(reader.words) else "typarray")


def _type_name(snapshot: CatalogSnapshot, oid: int, modifier: int | None = None) -> str | None:
    if not (row := snapshot.row("pg_type", "oid", oid)):
        return None
    name = row["typname"]
    if name.startswith("_") and row.get("typelem"):
        return f"{_type_name(snapshot, row['typelem'], modifier)}[]"
    if row["typtype"] in ("c", "e"):
        return quote_ident(name)
    return PG_TYPES[name].spelling if modifier is None else type_text(SqlType(name, modifiers_of(name, modifier)))


@catalog_function("format_type")
def _format_type(snapshot: CatalogSnapshot, oid: int, modifier: int | None = None) -> str:
    if (name := _type_name(snapshot, oid, modifier)) is None:
        return "???" if oid else "-"
    return f"{PUBLIC}.{name}" if is_hidden(snapshot, "regtype", oid) else name


def _oid_in(table: str, column: str, snapshot: CatalogSnapshot, text: str) -> int | None:
    rows = snapshot.rows(table, column, _name_parts(snapshot, text)[-1])
    return rows[0]["oid"] if len(rows) == 1 else None


def _name_in(table: str, column: str, snapshot: CatalogSnapshot, oid: int) -> str | None:
    row = snapshot.row(table, "oid", oid)
    return quote_ident(row[column]) if row else None


def _signature_oid(snapshot: CatalogSnapshot, text: str) -> int | None:
    name, _, arguments = text.strip().removesuffix(")").partition("(")
    types = dumped([_type_oid(snapshot, one) for one in arguments.split(",") if one.strip()])
    rows = snapshot.rows("pg_proc", "proname", _name_parts(snapshot, name)[-1])
    return next((row["oid"] for row in rows if row["proargtypes"] == types), None)


def _signature_name(snapshot: CatalogSnapshot, oid: int) -> str | None:
    if not (row := snapshot.row("pg_proc", "oid", oid)):
        return None
    types = ",".join(_format_type(snapshot, one) for one in json.loads(row["proargtypes"]))
    return f"{quote_ident(row['proname'])}({types})"


class _AliasType(NamedTuple):
    # For the error about a missing object.
    noun: str
    sqlstate: str
    oid_of: Callable[[CatalogSnapshot, str], int | None]
    name_of: Callable[[CatalogSnapshot, int], str | None]


_TYPES: Final = {
    "regclass": _AliasType("relation", "42P01", _relation_oid, _relation_name),
    "regtype": _AliasType("type", "42704", _type_oid, _type_name),
    "regproc": _AliasType(
        "function", "42883", partial(_oid_in, "pg_proc", "proname"), partial(_name_in, "pg_proc", "proname")
    ),
    "regprocedure": _AliasType("function", "42883", _signature_oid, _signature_name),
    "regnamespace": _AliasType(
        "schema", "3F000", partial(_oid_in, "pg_namespace", "nspname"), partial(_name_in, "pg_namespace", "nspname")
    ),
    "regrole": _AliasType(
        "role", "42704", partial(_oid_in, "pg_roles", "rolname"), partial(_name_in, "pg_roles", "rolname")
    ),
}


@catalog_function("maybe_alias")
def _maybe_alias(snapshot: CatalogSnapshot, kind: str, text: str) -> str | None:
    oid = _TYPES[kind].oid_of(snapshot, text)
    if not oid or (is_hidden(snapshot, kind, oid) and not re.match(rf"{_PART}\.", text.partition("(")[0])):
        return None
    return _alias(snapshot, kind, oid)


@catalog_function("alias")
def _alias(snapshot: CatalogSnapshot, kind: str, given: int | str) -> str:
    if given in (0, "0", "-"):
        return alias_form(0, "-")
    if isinstance(given, int) or (given.isascii() and given.isdigit()):
        oid = FORMS["oid"].parse(str(given))
        name = _TYPES[kind].name_of(snapshot, oid) or str(oid)
        return alias_form(oid, f"{PUBLIC}.{name}" if is_hidden(snapshot, kind, oid) else name)
    if (found := _maybe_alias(snapshot, kind, given)) is None:
        if _TYPES[kind].oid_of(snapshot, given):  # PostgreSQL would find it for a view or a body after RETURN
            raise snapshot.settings.search_path.refusal(f'the {kind} "{given}"', "write public. before the name")
        raise sql_error(_TYPES[kind].sqlstate, f'{_TYPES[kind].noun} "{given:.200}" does not exist')
    return found


@catalog_function("aliases")
def _aliases(snapshot: CatalogSnapshot, kind: str, array: str) -> str:
    items = json.loads(array) if array.startswith("[") else read_literal(array)
    return dumped(mapped(partial(_alias, snapshot, kind), items))


@catalog_function("respelled")
def _respelled(snapshot: CatalogSnapshot, kind: str, form: str) -> str:
    if form.startswith("["):
        return dumped(mapped(partial(_respelled, snapshot, kind), json.loads(form)))
    return _alias(snapshot, kind, int(form.partition(" ")[0]))
