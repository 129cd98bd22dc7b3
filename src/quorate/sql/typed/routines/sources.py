"""The statements that define a function or a trigger again, here or in PostgreSQL."""

from collections.abc import Callable
from typing import Final

from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.routine_model import DEFAULT_COST, FunctionDefinition, TriggerDefinition
from quorate.sqlbase.syntax.schema_model import ColumnDefinition

SWITCHES: Final = {
    "enable trigger": "O",
    "enable always trigger": "A",
    "enable replica trigger": "R",
    "disable trigger": "D",
}
"""The actions of ALTER TABLE, each with its `TriggerDefinition.state`."""


def _type(declared: ColumnDefinition) -> str:
    element = declared.type.element.name
    if declared.enum:
        element = quoted(declared.enum)
    elif declared.is_varchar:
        element = "varchar"
    return f"{element}[]" if declared.type.is_array else element


def _argument(declared: ColumnDefinition) -> str:
    words = [
        declared.name and quoted(declared.name),
        _type(declared),
        declared.default and f"DEFAULT {declared.default}",
    ]
    return " ".join(filter(None, words))


def option_lines(function: FunctionDefinition) -> list[str]:
    """Return the options that differ from their defaults, in the order of `pg_get_functiondef`."""
    options = {
        function.volatility.upper(): function.volatility != "volatile",
        f"PARALLEL {function.parallel.upper()}": function.parallel != "unsafe",
        "STRICT": function.is_strict,
        "SECURITY DEFINER": function.security == "definer",
        "LEAKPROOF": function.is_leakproof,
        f"COST {function.cost}": function.cost != DEFAULT_COST,
    }
    lines = [" ".join(text for text, applies in options.items() if applies)]
    if function.search_path:
        lines.append(f"SET search_path TO {', '.join(map(literal, function.search_path))}")
    return list(filter(None, lines))


def function_source(function: FunctionDefinition) -> str:
    """Return CREATE FUNCTION."""
    result = "trigger" if function.is_for_triggers else "void"
    if function.result is not None:
        result = _type(function.result)
    words = [f"CREATE FUNCTION {quoted(function.name)}({', '.join(map(_argument, function.arguments))})"]
    words.append(f"RETURNS {result} LANGUAGE {function.language}")
    return " ".join([*words, *option_lines(function), "AS", literal(function.body)])


def trigger_source(trigger: TriggerDefinition, quote: Callable[[str], str] = quoted, schema: str = "") -> str:
    """Return CREATE TRIGGER, in the order of `pg_get_triggerdef`."""
    events = {one: one.upper() for one in ("insert", "delete", "update", "truncate") if one in trigger.events}
    if trigger.columns:
        events["update"] += f" OF {', '.join(map(quote, trigger.columns))}"
    words = ["CREATE CONSTRAINT TRIGGER" if trigger.is_constraint else "CREATE TRIGGER", quote(trigger.name)]
    words += [trigger.timing.upper(), " OR ".join(events.values()), "ON", schema + quote(trigger.table)]
    if trigger.is_constraint:
        words.append("DEFERRABLE" if trigger.is_deferrable else "NOT DEFERRABLE")
        words.append("INITIALLY DEFERRED" if trigger.is_deferred else "INITIALLY IMMEDIATE")
    tables = {"OLD": trigger.old_table, "NEW": trigger.new_table}
    if any(tables.values()):
        words += ["REFERENCING", *(f"{side} TABLE AS {quote(name)}" for side, name in tables.items() if name)]
    words.append("FOR EACH ROW" if trigger.is_for_rows else "FOR EACH STATEMENT")
    if trigger.condition:
        words.append(f"WHEN ({trigger.condition})")
    words.append(f"EXECUTE FUNCTION {quote(trigger.function)}({', '.join(map(literal, trigger.arguments))})")
    return " ".join(words)
