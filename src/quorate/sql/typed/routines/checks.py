"""Compiles the statements of a routine when it is defined, so that what Quorate lacks is refused then.

As in PostgreSQL, a body in PL/pgSQL may name tables and functions that do not exist yet.
"""

import contextlib
import sqlite3
from collections.abc import Mapping
from itertools import repeat
from typing import Final

import apsw

from quorate.sql.concurrent.locking_clauses import without_clauses
from quorate.sql.typed.operands import template_of
from quorate.sql.typed.path_checks import check_declaration, check_statement
from quorate.sql.typed.prepared import NeedsEngineError, TypedSchema
from quorate.sql.typed.routines import program
from quorate.sql.typed.routines.bindings import bind
from quorate.sql.typed.routines.compiling import compile_with_routines
from quorate.sql.typed.routines.firing import TriggerEvent, condition_of, function_of, row_variables, trigger_variables
from quorate.sql.typed.routines.fragments import Fragment
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.reach import parts_of
from quorate.sql.typed.routines.runtime import argument_variables
from quorate.sql.typed.routines.site import DEFINING_VERBS
from quorate.sql.typed.routines.variables import (
    Cell,
    RowVariable,
    TransitionTable,
    chosen_variable,
    column_for,
    new_variable,
)
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.search_paths import USUAL_PATH, SearchPath
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.syntax.routine_model import FunctionDefinition, TriggerDefinition
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import BOOL, INT4, TEXT, sql_error

# The beginnings of names that only PostgreSQL's own functions have.
_BUILT_IN: Final = ("pg_", "txid_", "inet_", "json_", "jsonb_", "current_", "lo_", "dblink")


class _Trial:
    """Compiles fragments with some variables."""

    def __init__(
        self, editor: Editor, variables: dict[str, Cell | RowVariable], tables: Mapping[str, TransitionTable]
    ) -> None:
        self._editor = editor
        self._schema = TypedSchema(b"", 0, editor.catalog)
        self._variables = variables
        self._tables = tables

    def columns_of(self, fragment: Fragment, path: SearchPath = USUAL_PATH) -> list[TypedColumn]:
        from apsw.ext import query_info

        schema = self._schema
        bindings, values = bind(fragment, self._variables, self._tables, prefers_columns=True)
        while True:
            try:
                compiled, _ = compile_with_routines(fragment.tree, schema, schema.catalog, (), values, bindings)
                break
            except NeedsEngineError as missing:
                schema.learn(self._editor.engine, missing.args[0])
        check_statement(path, compiled.unit, schema.catalog, bindings)
        try:
            query_info(self._editor.engine, without_clauses(compiled.text))
        except apsw.SQLError as error:
            name = str(error).removeprefix("no such function: ")
            if name.startswith(_BUILT_IN):
                raise unsupported(f"the function {name}") from None
            if name in fragment.calls:
                raise sql_error("42883", f"function {name} does not exist") from None
        return compiled.columns

    def check_body(self, function: FunctionDefinition) -> None:
        variables = self._variables
        variables |= {"found": Cell.of(BOOL, 0), "sqlstate": Cell.of(TEXT, ""), "sqlerrm": Cell.of(TEXT, "")}
        for part in parts_of(program_of(function)):
            match part:
                case program.Declaration(name, kind):
                    variables[folded(name)] = new_variable(kind, self._schema.catalog, variables)
                case program.ForLoop([place], program.Numbers()):
                    variables[folded(place.name)] = Cell.of(INT4, None)
                case program.Utility(text) if function.is_for_triggers and Reader(text).word in DEFINING_VERBS:
                    raise unsupported(f"{Reader(text).word.upper()} in a trigger")
                case Fragment() if chosen_variable(part.term, variables) is None:
                    with contextlib.suppress(sqlite3.ProgrammingError, sqlite3.DataError):
                        self.columns_of(part)


def check_function(editor: Editor, function: FunctionDefinition, path: SearchPath = USUAL_PATH) -> None:
    """Check a function that was just stored."""
    catalog = editor.catalog
    trial = _Trial(editor, argument_variables(function, repeat(None), catalog), {})
    result = function.result and column_for(function.result, catalog)
    if function.language == "plpgsql":
        for part in parts_of(program_of(function)):
            if isinstance(part, program.Declaration):
                check_declaration(path, part.type, catalog)
        trial.check_body(function)
        return
    columns = [trial.columns_of(one, path) for one in parts_of(program_of(function)) if isinstance(one, Fragment)]
    if result and (len(columns[-1]) != 1 or template_of(columns[-1][0].type, result.type, "assignment") is None):
        raise sql_error("42P13", f"return type mismatch in function declared to return {result.type}")


def check_trigger(editor: Editor, trigger: TriggerDefinition) -> None:
    """Check its condition, and its function for the columns of its table."""
    table = editor.catalog.relation(folded(trigger.table))
    assert table is not None, "it is locked"
    function = function_of(trigger, editor.catalog.routines)
    if not function.is_for_triggers:
        raise sql_error("42P17", f"function {function.name} must return type trigger")
    row = (None,) * len(table.columns)
    event = TriggerEvent(trigger, table, trigger.events[0], row, row)
    condition = condition_of(trigger)
    if any(isinstance(one, nodes.Subquery) for one in walk(condition.tree)):
        raise sql_error("0A000", "cannot use subquery in trigger WHEN condition")
    if [one.type for one in _Trial(editor, row_variables(event), {}).columns_of(condition)] != [BOOL]:
        raise sql_error("42804", "argument of WHEN must be type boolean")
    for name, lacking_event in (("old", "insert"), ("new", "delete")):
        if name in condition.names and (lacking_event in trigger.events or not trigger.is_for_rows):
            raise sql_error("42P17", f"the WHEN condition of this trigger cannot reference {name.upper()} values")
    used = condition.names.get("new", {}) if trigger.timing == "before" else {}
    if any(one.is_generated and (name in used or None in used) for name, one in table.columns.items()):
        raise sql_error("42P17", "BEFORE trigger's WHEN condition cannot reference NEW generated columns")
    changed = TransitionTable(tuple(table.columns.values()), "[]")
    tables = {folded(trigger.old_table): changed, folded(trigger.new_table): changed}
    _Trial(editor, trigger_variables(event), tables).check_body(function)
