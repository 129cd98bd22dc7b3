"""Runs the instructions of one call of a routine."""

import sqlite3
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from copy import copy
from typing import Any, Final

import apsw

from quorate.sql.typed.facts import Role
from quorate.sql.typed.path_checks import check_declaration
from quorate.sql.typed.routines import program
from quorate.sql.typed.routines.bindings import bind
from quorate.sql.typed.routines.conditions import error_of, is_caught, report_of
from quorate.sql.typed.routines.fragments import Fragment
from quorate.sql.typed.routines.grammar import ROW_VERBS, program_of, utility
from quorate.sql.typed.routines.reach import reach_of
from quorate.sql.typed.routines.site import FragmentResult, Services
from quorate.sql.typed.routines.variables import (
    Cell,
    RowVariable,
    TransitionTable,
    Variables,
    as_announced,
    chosen_variable,
    column_for,
    in_collation,
    new_variable,
)
from quorate.sql.typed.routines.visibility import check_loop
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.plain_statements import plain_statements
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.syntax.routine_model import FunctionDefinition
from quorate.sqlbase.values import BOOL, INT4, INT8, TEXT, SqlType, is_uncertain, sql_error

_ELEMENTS: Final = Fragment("SELECT unnest($1)")


class Interpreter:
    """One call. A method that runs instructions returns the kind of the jump that has ended them, if any."""

    def __init__(
        self,
        services: Services,
        function: FunctionDefinition,
        variables: Variables,
        tables: Mapping[str, TransitionTable] | None = None,
        collation: str = "",
    ) -> None:
        self._collation = collation
        self._services = services
        self._function = function
        self._found = Cell.of(BOOL, 0)
        self._row_count = Cell.of(INT8, 0)
        self._variables = ChainMap({program.ROW_COUNT: self._row_count, **variables})
        if function.language == "plpgsql":
            self._variables["found"] = self._found
        self._tables = tables or {}
        # The errors whose handlers are running.
        self._handled: list[Exception] = []
        self._result: Cell | RowVariable | None = None

    def run(self) -> Cell | RowVariable | None:
        """Run the body, and return what follows RETURN, with the type of the function's result."""
        with self._services.nested(), self._services.with_path(self._function.search_path):
            if self._function.search_path:
                for number, _ in enumerate(self._function.arguments, 1):
                    self._services.respell(self._variables[f"${number}"])
            self._block(program_of(self._function))
            if self._result is not None and self._function.result:
                column = column_for(self._function.result, self._services.catalog())
                self._result = Cell(column, self._services.converted(self._result, column))
        if self._result is None and (self._function.result or self._function.is_for_triggers):
            raise sql_error("2F005", f"control reached the end of the function {self._function.name} without RETURN")
        return self._result

    def _body(self, body: list[program.Instruction]) -> str:
        self._services.driver.clock.check()
        for instruction in body:
            if jump := self._instruction(instruction):
                return jump
        return ""

    def _instruction(self, one: program.Instruction) -> str:
        match one:
            case program.Branches():
                return self._body(self._chosen(one))
            case program.Jump(kind, value):
                if value is not None:
                    self._result = copy(self._value(value))  # the end of a loop still changes FOUND
                return kind
            case program.Block():
                return self._block(one)
            case program.ForLoop():
                return self._for(one)
            case program.WhileLoop():
                return self._while(one)
            case program.Assignment(place, value):
                self._store(place, self._value(value))
            case program.SqlStatement():
                self._sql(one)
            case program.Utility():
                self._utility(one)
            case program.Raise():
                self._raise(one)
        return ""

    # -- values --------

    def _query(self, fragment: Fragment, variables: Variables | None = None) -> FragmentResult:
        if fragment.needs_locks or (self._function.volatility != "volatile" and self._calls_writer(fragment)):
            self._require_volatile()
        visible = self._variables if variables is None else variables
        bindings, values = bind(fragment, visible, self._tables, prefers_columns=self._function.language == "sql")
        if self._function.is_bound:
            bindings = bindings._replace(zone=self._function.zone)
        return self._services.query(fragment, bindings, values)

    def _calls_writer(self, fragment: Fragment) -> bool:
        """In PostgreSQL, the later queries of a stable function would not see that write."""
        routines = self._services.catalog().routines
        called = (routines.functions[name] for name in fragment.calls & routines.functions.keys())
        return any(reach_of(program_of(one), routines).changes for one in called)

    def _require_volatile(self) -> None:
        if self._function.volatility != "volatile":
            raise sql_error("0A000", f"the function {self._function.name} writes or locks, so it must be VOLATILE")

    def _value(self, fragment: Fragment) -> Cell | RowVariable:
        if (variable := chosen_variable(fragment.term, self._variables)) is not None:
            return variable
        columns, rows, _ = self._query(fragment)
        if not fragment.is_simple:
            self._row_count.value = len(rows)
        if len(columns) != 1:
            raise sql_error("42601", f"an expression has returned {len(columns)} columns")
        if len(rows) > 1 and self._function.language != "sql":
            raise sql_error("21000", "query returned more than one row")
        return Cell(columns[0], rows[0][0] if rows else None)

    def _value_as(self, fragment: Fragment, kind: SqlType) -> Any:
        return self._services.converted(self._value(fragment), TypedColumn("", kind))

    def _required(self, fragment: Fragment, kind: SqlType, what: str) -> Any:
        if (value := self._value_as(fragment, kind)) is None:
            raise sql_error("22004", f"{what} cannot be null")
        return value

    def _store(self, place: program.Place, value: Cell | RowVariable) -> None:
        target = self._variables[folded(place.name)]
        if place.field:
            if isinstance(target, Cell):
                raise sql_error("42601", f'"{place.name}" is not a row')
            target.is_null = False
            target = target.field(place.name, place.field)
        if isinstance(target, RowVariable):
            self._store_row(target, value)
            return
        converted = self._services.converted(value, target.column)
        if converted is None and target.is_required:
            raise sql_error("22004", f'null value cannot be assigned to variable "{place.name}" declared NOT NULL')
        target.value = converted

    def _store_row(self, target: RowVariable, value: Cell | RowVariable) -> None:
        if isinstance(value, Cell):
            if value.value is not None:
                raise unsupported("this assignment to a row", "assign another row, or use SELECT INTO")
            value = RowVariable.of((one.column for one in target.cells.values()), None)
        if target.is_record:
            target.cells = {name: Cell(as_announced(one.column), one.value) for name, one in value.cells.items()}
        else:
            given = iter(value.cells.values())
            cells = target.cells.values()
            # If one conversion fails, no field changes.
            values = [self._services.converted(next(given, Cell(one.column)), one.column) for one in cells]
            for cell, converted in zip(cells, values, strict=True):
                cell.value = converted
        target.is_null = value.is_null

    def _store_into(self, places: list[program.Place], columns: list[TypedColumn], values: Sequence[Any]) -> None:
        if not places[0].field and isinstance(self._variables[folded(places[0].name)], RowVariable):
            self._store(places[0], RowVariable.of(columns, values))
            return
        given = map(Cell, columns, values)
        for place in places:
            self._store(place, next(given, Cell.of(TEXT, None)))

    # -- blocks and errors --------

    @contextmanager
    def _scope(self, variables: dict[str, Cell | RowVariable]) -> Iterator[None]:
        self._variables.maps.insert(0, variables)
        try:
            yield
        finally:
            del self._variables.maps[0]

    def _block(self, block: program.Block) -> str:
        with self._scope({}):
            for one in block.declarations:
                # A function without a path keeps the types that PostgreSQL has found for an earlier caller.
                if self._function.search_path or not self._function.name:
                    check_declaration(self._services.companion.settings.search_path, one.type, self._services.catalog())
                value = None if one.value is None else self._value(one.value)
                variable = new_variable(one.type, self._services.catalog(), self._variables)
                if isinstance(variable, Cell):
                    variable.column = in_collation(variable.column, self._collation)._replace(name=one.name)
                    variable.is_required = one.is_required
                self._variables[folded(one.name)] = variable
                if value is not None:
                    self._store(program.Place(one.name), value)
            return self._with_handlers(block) if block.handlers else self._body(block.body)

    def _with_handlers(self, block: program.Block) -> str:
        services = self._services
        reach = reach_of(block, services.catalog().routines)
        needs_savepoint = (reach.writes or Role.EFFECT in reach.volatility) and not services.driver.is_running
        try:
            with services.site._as_one() if needs_savepoint else nullcontext():
                return self._body(block.body)
        except (sqlite3.Error, apsw.Error) as cause:
            error = services.site.translated(cause)
            code = getattr(error, "sqlstate", None) or ""
            # PostgreSQL may have that function, syntax or value, so a handler must not hide that it is missing here.
            may_differ = is_uncertain(error) or (code == "42P01" and services.names_sequence(error))
            if may_differ and any(is_caught(code, one) for own in block.handlers for one in own.codes):
                raise unsupported(f"handling an error that PostgreSQL may not have ({error})") from cause
            may_be_ours = isinstance(cause, apsw.SQLError) or str(error).startswith("syntax error at")
            for handler in block.handlers:
                if any(is_caught(code, one) for one in handler.codes if one or not may_be_ours):
                    return self._handle(handler, error, code)
            raise

    def _handle(self, handler: program.Handler, error: Exception, code: str) -> str:
        message = str(error).partition("\nDETAIL:  ")[0].partition("\nHINT:  ")[0]
        self._handled.append(error)
        try:
            with self._scope({"sqlstate": Cell.of(TEXT, code), "sqlerrm": Cell.of(TEXT, message)}):
                return self._body(handler.body)
        finally:
            self._handled.pop()

    def _raise(self, one: program.Raise) -> None:
        if not one.options and not one.message:
            if self._handled:
                raise self._handled[-1]
            raise sql_error("0Z002", "RAISE without parameters cannot be used outside an exception handler")
        options = {name: self._required(value, TEXT, "an option of RAISE") for name, value in one.options.items()}
        if one.message:
            options["message"] = "".join(map(self._printed, one.message))
        report = report_of(one.level, options)
        if one.level == "exception":
            raise error_of(report)
        self._services.state.report(report)

    def _printed(self, part: str | Fragment) -> str:
        if isinstance(part, str):
            return part
        text = self._services.printed(self._value(part))
        return "<NULL>" if text is None else text

    # -- branches and loops --------

    def _chosen(self, one: program.Branches) -> list[program.Instruction]:
        with self._scope({program.SUBJECT: self._value(one.subject)}) if one.subject else nullcontext():
            for condition, body in one.branches:
                if self._value_as(condition, BOOL):
                    return body
        if one.otherwise is None:
            raise sql_error("20000", "case not found")
        return one.otherwise

    def _while(self, loop: program.WhileLoop) -> str:
        jump = ""
        while jump in ("", "continue") and self._value_as(loop.condition, BOOL):
            jump = self._body(loop.body)
        return jump if jump == "return" else ""

    def _for(self, loop: program.ForLoop) -> str:
        own: dict[str, Cell | RowVariable] = {}
        rows: Iterator[Sequence[Any]]
        if isinstance(loop.source, program.Numbers):
            name = loop.places[0].name
            own[folded(name)] = Cell(TypedColumn(name, INT4))
            columns = [TypedColumn("", INT4)]
            rows = zip(self._numbers(loop.source))
        else:
            result = self._result_of(loop.source)
            if isinstance(loop.source, Fragment) and len(result.rows) > 1:
                check_loop(loop.source, loop.body, self._services.catalog())
            columns = result.columns
            rows = iter(result.rows)
            if not result.rows and not isinstance(loop.source, program.Elements):
                self._store_into(loop.places, columns, [None] * len(columns))
        jump = ""
        has_run = False
        with self._scope(own):
            for row in rows:
                has_run = True
                self._store_into(loop.places, columns, row)
                if (jump := self._body(loop.body)) in ("exit", "return"):
                    break
        self._found.value = int(has_run)
        return jump if jump == "return" else ""

    def _numbers(self, bounds: program.Numbers) -> range:
        first = self._required(bounds.first, INT4, "lower bound of FOR loop")
        last = self._required(bounds.last, INT4, "upper bound of FOR loop")
        step = self._required(bounds.step, INT4, "BY value of FOR loop")
        if step <= 0:
            raise sql_error("22023", "BY value of FOR loop must be greater than zero")
        return range(first, last - 1, -step) if bounds.is_reversed else range(first, last + 1, step)

    # -- SQL --------

    def _result_of(self, source: Fragment | program.DynamicSql | program.Elements) -> FragmentResult:
        if isinstance(source, Fragment):
            return self._query(source)
        if isinstance(source, program.Elements):
            array = self._value(source.array)
            if isinstance(array, Cell) and array.value is None:
                raise sql_error("22004", "FOREACH expression must not be null")
            return self._query(_ELEMENTS, {"$1": array})
        script = self._required(source.text, TEXT, "the text of EXECUTE")
        parameters = {f"${number}": self._value(one) for number, one in enumerate(source.parameters, 1)}
        result = FragmentResult([], [], 0)
        for whole, verb in plain_statements(script):
            text = self._services.site.with_short_names(whole)
            result = self._query(Fragment(text), parameters) if verb in ROW_VERBS else self._utility(utility(text))
        return result

    def _utility(self, one: program.Utility) -> FragmentResult:
        self._require_volatile()
        self._row_count.value = self._services.run_utility(one.text)
        return FragmentResult([], [], self._row_count.value)

    def _sql(self, one: program.SqlStatement) -> None:
        columns, rows, count = self._result_of(one.source)
        self._row_count.value = count
        is_write = False
        if isinstance(one.source, Fragment):
            self._found.value = int(count > 0)
            is_write = isinstance(one.source.tree, nodes.Change)
        if not one.into:
            if columns and not one.may_drop_rows:
                raise sql_error("42601", "query has no destination for result data; use PERFORM or INTO")
            return
        if not columns:
            raise sql_error("42601", "INTO used with a command that cannot return data")
        if one.is_strict and not rows:
            raise sql_error("P0002", "query returned no rows")
        if len(rows) > 1 and (one.is_strict or is_write):
            raise sql_error("P0003", "query returned more than one row")
        if isinstance(one.source, Fragment):
            self._row_count.value = min(count, 1)
        self._store_into(one.into, columns, rows[0] if rows else [None] * len(columns))
