"""Calls the function of a trigger."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from quorate.sql.concurrent.spooled_rows import TaggedRows
from quorate.sql.typed.routines.bindings import bind
from quorate.sql.typed.routines.fragments import TRIGGER_ARGUMENTS, Fragment, expression
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.interpreter import Interpreter
from quorate.sql.typed.routines.reach import Reach, reach_of
from quorate.sql.typed.routines.site import Services
from quorate.sql.typed.routines.variables import Cell, RowVariable, TransitionTable
from quorate.sqlbase.core import Values, folded, quoted
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.routine_model import SEARCH_TRIGGER, FunctionDefinition, StoredRoutines, TriggerDefinition
from quorate.sqlbase.values import INT4, TEXT, sql_error


class TriggerEvent(NamedTuple):
    """What a trigger fires for. That of a statement has no rows."""

    trigger: TriggerDefinition
    table: Relation
    verb: str
    old: Values | None = None
    new: Values | None = None


@dataclass(frozen=True, slots=True)
class EventKind:
    """What the events of many rows have in common."""

    trigger: TriggerDefinition
    table: Relation = field(hash=False)
    verb: str

    def event(self, old: Values | None = None, new: Values | None = None) -> TriggerEvent:
        """Return that of a row, or of the statement."""
        return TriggerEvent(self.trigger, self.table, self.verb, old, new)


@lru_cache(1024)
def condition_of(trigger: TriggerDefinition) -> Fragment:
    """Return what follows WHEN."""
    return expression(trigger.condition or "true")


def function_of(trigger: TriggerDefinition, routines: StoredRoutines) -> FunctionDefinition:
    """Return the function that a trigger calls."""
    if trigger.function == SEARCH_TRIGGER:
        return _search_function(trigger)
    if trigger.function not in routines.functions:
        raise sql_error("42883", f"function {trigger.function}() does not exist")
    return routines.functions[trigger.function]


@lru_cache(128)
def _search_function(trigger: TriggerDefinition) -> FunctionDefinition:
    if (
        len(trigger.arguments) < 3
        or trigger.timing != "before"
        or not trigger.is_for_rows
        or "delete" in trigger.events
    ):
        text = f"{SEARCH_TRIGGER} runs before each inserted or updated row, with a vector, a configuration and texts"
        raise sql_error("42P17", text)
    vector, configuration, *texts = trigger.arguments
    # The semicolon keeps `<` in one text and `>` in the next from forming a tag.
    document = f"concat_ws(' ; ', {', '.join(f'new.{quoted(one)}' for one in texts)})"
    body = f"BEGIN new.{quoted(vector)} := to_tsvector({literal(configuration)}, {document}); RETURN new; END"
    return FunctionDefinition(SEARCH_TRIGGER, "plpgsql", body, is_for_triggers=True)


def reaches_of(trigger: TriggerDefinition, routines: StoredRoutines) -> list[Reach]:
    """Return what a trigger may do before the end of its statement."""
    reaches = [reach_of(condition_of(trigger), routines)]
    if trigger.timing == "before":
        reaches.append(reach_of(program_of(function_of(trigger, routines)), routines))
    return reaches


def watches(trigger: TriggerDefinition, table: Relation, updated: set[str]) -> bool:
    """Return whether a trigger fires for an update that sets some columns."""
    for name in trigger.columns:
        if folded(name) not in table.columns:
            text = f'the trigger "{trigger.name}" needs the column "{name}", which was renamed or dropped without it'
            raise sql_error("42703", text)
    if trigger.function == SEARCH_TRIGGER and updated.isdisjoint(map(folded, trigger.arguments[2:])):
        return False
    return not trigger.columns or not updated.isdisjoint(map(folded, trigger.columns))


def row_variables(event: TriggerEvent) -> dict[str, Cell | RowVariable]:
    """Return OLD and NEW."""
    columns = event.table.columns.values()
    return {"old": RowVariable.of(columns, event.old), "new": RowVariable.of(columns, event.new)}


def trigger_variables(event: TriggerEvent) -> dict[str, Cell | RowVariable]:
    """Return all variables that a trigger function begins with."""
    trigger = event.trigger
    texts = {
        "tg_name": trigger.name,
        "tg_when": trigger.timing.upper(),
        "tg_level": "ROW" if trigger.is_for_rows else "STATEMENT",
        "tg_op": event.verb.upper(),
        "tg_table_name": event.table.name,
        "tg_relname": event.table.name,
        "tg_table_schema": "public",
    }
    variables = row_variables(event) | {name: Cell.of(TEXT, text) for name, text in texts.items()}
    variables["tg_nargs"] = Cell.of(INT4, len(trigger.arguments))
    variables[TRIGGER_ARGUMENTS] = Cell.of(TEXT.array, json.dumps(trigger.arguments) if trigger.arguments else None)
    return variables


def is_due(services: Services, event: TriggerEvent) -> bool:
    """Return whether the condition of a trigger holds."""
    if not event.trigger.condition:
        return True
    condition = condition_of(event.trigger)
    bindings, values = bind(condition, row_variables(event), {}, prefers_columns=False)
    return bool(services.query(condition, bindings._replace(zone=event.trigger.zone), values).rows[0][0])


def fire(services: Services, event: TriggerEvent, tables: Mapping[str, TransitionTable] | None = None) -> Values | None:
    """Call the function, and return its row."""
    function = function_of(event.trigger, services.catalog().routines)
    services.note_call(function)
    with services.in_trigger():
        result = Interpreter(services, function, trigger_variables(event), tables).run()
    if isinstance(result, Cell) and result.value is not None:
        raise sql_error("42804", "a trigger function must return a row or NULL")
    if not isinstance(result, RowVariable) or result.is_null or not event.trigger.is_for_rows:
        return None
    columns = event.table.columns.values()
    if [one.column.type.name for one in result.cells.values()] != [one.type.name for one in columns]:
        raise sql_error("42804", "returned row structure does not match the structure of the triggering table")
    return tuple(map(services.converted, result.cells.values(), columns))


def pending_kinds(history: TaggedRows[EventKind], start: int = 0) -> dict[EventKind, int]:
    """Return the kinds of deferred events that have not fired, each with the place of the first such event.

    `RowTransaction.trigger_events` only grows, so that a savepoint is its length. The events of a kind fire together.
    Then an entry without rows is added, which says that none of the earlier ones is pending.
    """
    pending: dict[EventKind, int] = {}
    for place in range(start, len(history)):
        kind, old, new = history.at(place)
        if old is None and new is None:
            pending.pop(kind, None)
        else:
            pending.setdefault(kind, place)
    return pending


def is_deferred(services: Services, trigger: TriggerDefinition) -> bool:
    """Return whether a trigger waits for the commit."""
    return trigger.is_deferrable and services.space.deferrals.is_deferred(trigger.name, default=trigger.is_deferred)
