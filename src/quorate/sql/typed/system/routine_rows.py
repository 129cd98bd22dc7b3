"""The rows and functions about stored functions and triggers."""

import json
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from quorate.sql.typed.routines.sources import option_lines, trigger_source
from quorate.sql.typed.schema.columns import relation_of
from quorate.sql.typed.system.built_in_functions import built_in_functions
from quorate.sql.typed.system.expressions import expression_text
from quorate.sql.typed.system.objects import LANGUAGES, NAMESPACES, PUBLIC, PgRelation, Row, SchemaObjects
from quorate.sql.typed.system.snapshot import CatalogSnapshot, catalog_function, database_rows, relation_rows
from quorate.sql.typed.system.standard_rows import full_name, standard_type
from quorate.sql.typed.type_oids import PG_TYPES
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.routine_model import ROW_EVENTS, FunctionDefinition, TriggerDefinition
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.values import dumped, quote_ident

_TYPE_BITS: Final = {"row": 1, "before": 2, "insert": 4, "delete": 8, "update": 16, "truncate": 32}


@database_rows("pg_language")
def _languages(_snapshot: CatalogSnapshot) -> Iterator[Row]:
    for name, oid in LANGUAGES.items():
        yield {"oid": oid, "lanname": name, "lanispl": name == "plpgsql", "lanpltrusted": name != "internal"}


def _result_oid(snapshot: CatalogSnapshot, function: FunctionDefinition) -> int:
    if function.result is None:
        return PG_TYPES["trigger" if function.is_for_triggers else "void"].oid
    return snapshot.objects.numbers_of(function.result).oid


def _default_text(objects: SchemaObjects, argument: ColumnDefinition) -> str:
    return expression_text(argument.default, {}, objects.relations, objects.type_of(argument).name, is_pretty=False)


@database_rows("pg_proc")
def _functions(snapshot: CatalogSnapshot) -> Iterator[Row]:
    installed = ("", *snapshot.objects.catalog.extensions())
    yield from (row for extension, row in built_in_functions() if extension in installed)
    for oid, function in snapshot.objects.functions.items():
        names = [one.name for one in function.arguments]
        defaults = ", ".join(_default_text(snapshot.objects, one) for one in function.arguments if one.default)
        path = ", ".join(map(quote_ident, function.search_path))
        yield {
            "oid": oid,
            "proname": function.name,
            "pronamespace": NAMESPACES[PUBLIC],
            "prolang": LANGUAGES[function.language],
            "proisstrict": function.is_strict,
            "provolatile": function.volatility[0],
            "pronargs": len(names),
            "pronargdefaults": len([one for one in function.arguments if one.default]),
            "prorettype": _result_oid(snapshot, function),
            "proargtypes": dumped([snapshot.objects.numbers_of(one).oid for one in function.arguments]),
            "proargnames": dumped(names) if any(names) else None,
            "prosrc": "" if function.is_bound else function.body,
            "proargdefaults": json.dumps([defaults, defaults]) if defaults else None,
            "prosecdef": function.security == "definer",
            "proleakproof": function.is_leakproof,
            "proparallel": function.parallel[0],
            "proconfig": dumped([f"search_path={path}"]) if path else None,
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
            "routine_definition": "" if function.is_bound else function.body,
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
            words += ["DEFAULT", _default_text(objects, one)]
        texts.append(" ".join(words))
    return ", ".join(texts)


@catalog_function("pg_get_function_identity_arguments")
def _signature_text(snapshot: CatalogSnapshot, oid: int) -> str | None:
    return _arguments_text(snapshot, oid, with_defaults=False)


@catalog_function("pg_get_function_result")
def _result_text(snapshot: CatalogSnapshot, oid: int) -> str | None:
    text: str | None = snapshot.call("format_type", snapshot.row("pg_proc", "oid", oid).get("prorettype"), None)
    return text


@catalog_function("pg_get_function_sqlbody")
def _bound_body(snapshot: CatalogSnapshot, oid: int) -> str | None:
    function = snapshot.objects.functions.get(oid)
    if function is None or not function.is_bound:
        return None
    return f"RETURN {function.body.removeprefix('SELECT ')}"


@catalog_function("pg_get_functiondef")
def _function_text(snapshot: CatalogSnapshot, oid: int) -> str | None:
    if (function := snapshot.objects.functions.get(oid)) is None:
        return None
    tag = "$function"
    while tag in function.body:
        tag += "x"
    lines = [
        f"CREATE OR REPLACE FUNCTION {PUBLIC}.{quote_ident(function.name)}({_arguments_text(snapshot, oid)})",
        f" RETURNS {_result_text(snapshot, oid)}",
        f" LANGUAGE {function.language}",
        *(f" {one}" for one in option_lines(function)),
        _bound_body(snapshot, oid) or f"AS {tag}${function.body}{tag}$",
    ]
    return "".join(f"{line}\n" for line in lines)


# -- triggers --------


@relation_rows("pg_trigger", "tgrelid")
def _triggers(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    objects = snapshot.objects
    for trigger in relation.triggers:
        stored = objects.catalog.routines.functions.get(trigger.function)
        words = [trigger.timing, "row" if trigger.is_for_rows else "statement", *trigger.events]
        yield {
            "oid": objects.trigger_oids[trigger.key],
            "tgrelid": relation.oid,
            "tgname": trigger.name,
            "tgfoid": snapshot.row("pg_proc", "proname", stored.name if stored else trigger.function)["oid"],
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
