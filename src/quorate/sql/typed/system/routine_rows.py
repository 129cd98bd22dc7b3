"""The rows and functions about stored functions and triggers."""

import json
from collections.abc import Iterator
from functools import cache
from typing import Final

from msgspec.structs import replace

from quorate.sql.typed.routines.model import ROW_EVENTS, FunctionDefinition, TriggerDefinition
from quorate.sql.typed.routines.sources import trigger_source
from quorate.sql.typed.schema.columns import relation_of
from quorate.sql.typed.syntax import literal
from quorate.sql.typed.system.database_rows import CODEC_OIDS
from quorate.sql.typed.system.expressions import expression_text
from quorate.sql.typed.system.objects import NAMESPACES, PUBLIC, PgRelation, Row
from quorate.sql.typed.system.snapshot import CatalogSnapshot, catalog_function, database_rows, relation_rows
from quorate.sql.typed.system.standard_rows import full_name, standard_type
from quorate.sql.typed.type_oids import PG_TYPES, OidKind, assigned_oids, numbers_of
from quorate.sqlcore import folded
from quorate.sqlvalues import SIGNATURES, SqlType, dumped, quote_ident

_LANGUAGES: Final = {"internal": 12, "sql": 14, "plpgsql": 13563}
_TYPE_BITS: Final = {"row": 1, "before": 2, "insert": 4, "delete": 8, "update": 16, "truncate": 32}


@database_rows("pg_language")
def _languages(_snapshot: CatalogSnapshot) -> Iterator[Row]:
    for name, oid in _LANGUAGES.items():
        yield {"oid": oid, "lanname": name, "lanispl": name == "plpgsql", "lanpltrusted": name != "internal"}


def _result_oid(snapshot: CatalogSnapshot, function: FunctionDefinition) -> int:
    if function.result is None:
        return PG_TYPES["trigger" if function.is_for_triggers else "void"].oid
    return snapshot.objects.numbers_of(function.result).oid


def _declared_oid(declared: str) -> int:
    """Return the OID for a type in a `Signature`."""
    name = "record" if "," in declared else declared.rsplit(maxsplit=1)[-1]
    return numbers_of(SqlType({"array": "anyarray", "element": "anyelement"}.get(name, name))).oid


@cache
def _built_in_functions() -> list[Row]:
    """Describe those of the library. Migrations ask whether one exists before they use it."""
    forms = {
        f"{name} {one.arguments}": (name, one)
        for name in filter(str.isidentifier, SIGNATURES)
        for one in SIGNATURES[name]
    }
    common = {"pronamespace": NAMESPACES["pg_catalog"], "prolang": _LANGUAGES["internal"]}
    rows: list[Row] = [{"oid": oid, "proname": name, "proargtypes": "[]", **common} for name, oid in CODEC_OIDS.items()]
    for key, oid in assigned_oids(OidKind.BUILT_IN, forms).items():
        name, form = forms[key]
        row = {
            "oid": oid,
            "proname": name,
            "prokind": "a" if form.role == "aggregate" else "f",
            "proretset": form.role == "set",
            "pronargs": len(form.arguments),
            "prorettype": _declared_oid(form.result),
            "proargtypes": dumped(list(map(_declared_oid, form.arguments))),
        }
        rows.append(row | common)
    return rows


@database_rows("pg_proc")
def _functions(snapshot: CatalogSnapshot) -> Iterator[Row]:
    yield from _built_in_functions()
    for oid, function in snapshot.objects.functions.items():
        names = [one.name for one in function.arguments]
        yield {
            "oid": oid,
            "proname": function.name,
            "pronamespace": NAMESPACES[PUBLIC],
            "prolang": _LANGUAGES[function.language],
            "proisstrict": function.is_strict,
            "provolatile": function.volatility[0],
            "pronargs": len(names),
            "pronargdefaults": len([one for one in function.arguments if one.default]),
            "prorettype": _result_oid(snapshot, function),
            "proargtypes": dumped([snapshot.objects.numbers_of(one).oid for one in function.arguments]),
            "proargnames": dumped(names) if any(names) else None,
            "prosrc": function.body,
        }


@database_rows("information_schema.routines")
def _routines(snapshot: CatalogSnapshot) -> Iterator[Row]:
    for oid, function in snapshot.objects.functions.items():
        result = standard_type(snapshot, _result_oid(snapshot, function))
        yield {
            **full_name(snapshot, "specific", PUBLIC, f"{function.name}_{oid}"),
            **full_name(snapshot, "routine", PUBLIC, function.name),
            "data_type": result["data_type"],
            "type_udt_name": result["udt_name"],
            "routine_body": "SQL" if function.language == "sql" else "EXTERNAL",
            "routine_definition": function.body,
            "external_language": function.language.upper(),
            "is_deterministic": "YES" if function.volatility == "immutable" else "NO",
        }


@catalog_function("pg_get_function_arguments")
def _arguments_text(snapshot: CatalogSnapshot, oid: int, *, with_defaults: bool = True) -> str | None:
    objects = snapshot.objects
    if not (row := snapshot.row("pg_proc", "oid", oid)):
        return None
    if oid not in objects.functions:
        return ", ".join(snapshot.call("format_type", one, None) for one in json.loads(row["proargtypes"]))
    texts = []
    for one in objects.functions[oid].arguments:
        words = [quote_ident(one.name)] if one.name else []
        words.append(snapshot.call("format_type", objects.numbers_of(one).oid, None))
        if one.default and with_defaults:
            words += [
                "DEFAULT",
                expression_text(one.default, {}, objects.relations, objects.type_of(one).name, is_pretty=False),
            ]
        texts.append(" ".join(words))
    return ", ".join(texts)


@catalog_function("pg_get_function_identity_arguments")
def _signature_text(snapshot: CatalogSnapshot, oid: int) -> str | None:
    return _arguments_text(snapshot, oid, with_defaults=False)


@catalog_function("pg_get_function_result")
def _result_text(snapshot: CatalogSnapshot, oid: int) -> str | None:
    text: str | None = snapshot.call("format_type", snapshot.row("pg_proc", "oid", oid).get("prorettype"), None)
    return text


@catalog_function("pg_get_functiondef")
def _function_text(snapshot: CatalogSnapshot, oid: int) -> str | None:
    if (function := snapshot.objects.functions.get(oid)) is None:
        return None
    options = "" if function.volatility == "volatile" else f" {function.volatility.upper()}"
    if function.is_strict:
        options += " STRICT"
    tag = "$function"
    while tag in function.body:
        tag += "x"
    lines = [
        f"CREATE OR REPLACE FUNCTION {PUBLIC}.{quote_ident(function.name)}({_arguments_text(snapshot, oid)})",
        f" RETURNS {_result_text(snapshot, oid)}",
        f" LANGUAGE {function.language}",
        options,
        f"AS {tag}${function.body}{tag}$",
    ]
    return "".join(f"{line}\n" for line in lines if line)


# -- triggers --------


@relation_rows("pg_trigger", "tgrelid")
def _triggers(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    objects = snapshot.objects
    for trigger in relation.triggers:
        words = [trigger.timing, "row" if trigger.is_for_rows else "statement", *trigger.events]
        yield {
            "oid": objects.trigger_oids[trigger.key],
            "tgrelid": relation.oid,
            "tgname": trigger.name,
            "tgfoid": next((oid for oid, one in objects.functions.items() if one.name == trigger.function), 0),
            "tgtype": sum(bit for word, bit in _TYPE_BITS.items() if word in words),
            "tgenabled": trigger.state,
            "tgconstraint": objects.constraint_oid(relation, trigger.name) if trigger.is_constraint else 0,
            "tgdeferrable": trigger.is_deferrable,
            "tginitdeferred": trigger.is_deferred,
            "tgnargs": len(trigger.arguments),
            "tgattr": dumped(list(map(relation.number_of, trigger.columns))),
            "tgargs": "".join(f"{one}\0" for one in trigger.arguments).encode(),
            "tgoldtable": trigger.old_table or None,
            "tgnewtable": trigger.new_table or None,
        }


def _condition(snapshot: CatalogSnapshot, trigger: TriggerDefinition, *, is_pretty: bool) -> str:
    if not trigger.condition:
        return ""
    rows = dict.fromkeys(("old", "new"), relation_of(snapshot.objects.tables[folded(trigger.table)].table))
    return expression_text(trigger.condition, rows, snapshot.objects.relations, "bool", is_pretty=is_pretty)


@catalog_function("pg_get_triggerdef")
def _trigger_text(snapshot: CatalogSnapshot, oid: int, is_pretty: int = 0) -> str | None:
    if not (row := snapshot.row("pg_trigger", "oid", oid)):
        return None
    table = snapshot.objects.by_oid[row["tgrelid"]]
    trigger = next(one for one in table.triggers if one.name == row["tgname"])
    trigger = replace(trigger, condition=_condition(snapshot, trigger, is_pretty=bool(is_pretty)))
    return trigger_source(trigger, quote_ident, "" if is_pretty else f"{table.schema}.")


@relation_rows("information_schema.triggers", "event_object_table")
def _standard_triggers(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    for event in ROW_EVENTS:
        fired = [one for one in relation.triggers if event in one.events]
        for trigger in fired:
            alike = [one for one in fired if (one.timing, one.is_for_rows) == (trigger.timing, trigger.is_for_rows)]
            arguments = ", ".join(map(literal, trigger.arguments))
            yield {
                **full_name(snapshot, "trigger", relation.schema, trigger.name),
                **full_name(snapshot, "event_object", relation.schema, relation.name),
                "event_object_table": relation.name,
                "event_manipulation": event.upper(),
                "action_order": alike.index(trigger) + 1,
                "action_condition": _condition(snapshot, trigger, is_pretty=False) or None,
                "action_statement": f"EXECUTE FUNCTION {quote_ident(trigger.function)}({arguments})",
                "action_orientation": "ROW" if trigger.is_for_rows else "STATEMENT",
                "action_timing": trigger.timing.upper(),
                "action_reference_old_table": trigger.old_table or None,
                "action_reference_new_table": trigger.new_table or None,
            }
