"""The stored definitions of functions and triggers. They belong to SQL format 3.

A function is the note of a view without rows. A trigger is the note of the first of its three *guards*: triggers of
SQLite that call GUARD before each insert, update and delete. So it follows its table through renames, copies and drops.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from quorate.sqlbase.core import SchemaEntry, Tokens, folded, formats
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, Part
from quorate.sqlbase.syntax.schema_texts import note_after

FUNCTION_PREFIX: Final = formats.FUNCTION_PREFIX
DEFAULT_COST: Final = 100
ROW_EVENTS: Final = ("insert", "update", "delete")
SEARCH_TRIGGER: Final = "tsvector_update_trigger"


class FunctionDefinition(Part, frozen=True):
    """A function. No two have the same name."""

    name: str
    # "sql" or "plpgsql".
    language: str = ""
    body: str = ""
    arguments: tuple[ColumnDefinition, ...] = ()
    # None for `void` and `trigger`.
    result: ColumnDefinition | None = None
    is_for_triggers: bool = False
    volatility: str = "volatile"
    is_strict: bool = False
    # Only the catalog and exports show these, because a database has one schema and no rights on single tables.
    security: str = "invoker"
    parallel: str = "unsafe"
    is_leakproof: bool = False
    cost: int = DEFAULT_COST
    # Empty if the function runs with the path of its caller.
    search_path: tuple[str, ...] = ()
    comment: str = ""
    # Whether the body follows RETURN. PostgreSQL reads such a body, and the defaults, when they are defined.
    is_bound: bool = False
    # The time zone at that moment, as `ZONE` has it.
    zone: str = ""

    @property
    def bound_texts(self) -> list[str]:
        """The parts whose names PostgreSQL looks up once, in the definition."""
        defaults = [one.default for one in self.arguments if one.default]
        return [*defaults, self.body] if self.is_bound else defaults


class TriggerDefinition(Part, frozen=True):
    """A trigger that calls a function."""

    name: str
    table: str
    # "before" or "after".
    timing: str
    # Some of ROW_EVENTS and "truncate".
    events: tuple[str, ...]
    # Those after UPDATE OF.
    columns: tuple[str, ...] = ()
    is_for_rows: bool = False
    condition: str = ""
    function: str = ""
    arguments: tuple[str, ...] = ()
    # The names after REFERENCING.
    old_table: str = ""
    new_table: str = ""
    is_constraint: bool = False
    is_deferrable: bool = False
    is_deferred: bool = False
    # As in `pg_trigger.tgenabled`: "O", "A" for ALWAYS, "R" for REPLICA or "D" for disabled.
    state: str = "O"
    comment: str = ""
    # A part of the names of its guards. It never changes.
    key: str = ""
    # The time zone in which its condition was defined, as `ZONE` has it.
    zone: str = ""

    @property
    def is_enabled(self) -> bool:
        """Whether it fires."""
        return self.state in ("O", "A")

    def guard(self, event: str) -> str:
        """Return the name of one of its guards."""
        return f"{formats.GUARD_PREFIX}{self.key}_{event}"


@lru_cache(4096)
def _definition_in(entry: SchemaEntry) -> FunctionDefinition | TriggerDefinition | None:
    if entry.kind == "view" and entry.name.startswith(FUNCTION_PREFIX):
        return note_after(Tokens(entry.sql), 2, FunctionDefinition)
    if entry.kind == "trigger" and entry.name.startswith(formats.GUARD_PREFIX):
        trigger = note_after(Tokens(entry.sql), 2, TriggerDefinition)
        return trigger and replace(trigger, table=entry.table)
    return None


def unstorable_call(name: str) -> Exception:
    """Return the error for a call in a schema. Nodes and connections in SQLite's dialect could not compute it."""
    what = f"the stored function {name} in a definition, such as a default, check, index or view,"
    return unsupported(what, "write out its expression, or call it from a statement or a trigger function")


class StoredRoutines:
    """Those of one version of a schema."""

    def __init__(self, entries: Iterable[SchemaEntry]) -> None:
        # By their folded names.
        self.functions: dict[str, FunctionDefinition] = {}
        # In the order in which they fire.
        self.triggers: list[TriggerDefinition] = []
        # The results of `reach_of` and `new_variable`.
        self.reaches: WeakKeyDictionary[object, Any] = WeakKeyDictionary()
        self.types: dict[str, TypedColumn] = {}
        for entry in entries:
            found = _definition_in(entry) if entry.name.startswith((FUNCTION_PREFIX, formats.GUARD_PREFIX)) else None
            if isinstance(found, FunctionDefinition):
                self.functions[folded(found.name)] = found
            elif found is not None:
                self.triggers.append(found)
        self.triggers.sort(key=lambda one: one.name)
        self._by_table: dict[str, list[TriggerDefinition]] = {}
        for trigger in self.triggers:
            self._by_table.setdefault(folded(trigger.table), []).append(trigger)

    def __bool__(self) -> bool:
        return bool(self.functions or self.triggers)

    def on_table(self, table: str) -> list[TriggerDefinition]:
        """Return the triggers of a table."""
        return self._by_table.get(folded(table), [])

    def fired_by(self, table: str, event: str) -> list[TriggerDefinition]:
        """Return the enabled triggers for an event."""
        return [one for one in self.on_table(table) if one.is_enabled and event in one.events]
