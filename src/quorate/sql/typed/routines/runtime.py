"""The ways by which a typed connection runs routines."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from msgspec import msgpack

from quorate.sql.concurrent.workspace import SchemaChangedError
from quorate.sql.dbapi.results import Outcome
from quorate.sql.typed.dependencies import StatementDependencies, note_later_definitions
from quorate.sql.typed.prepared import TypedSchema
from quorate.sql.typed.routines.compiling import RoutinePlan
from quorate.sql.typed.routines.firing import TriggerEvent, fire, is_deferred, is_due, pending_kinds
from quorate.sql.typed.routines.interpreter import Interpreter
from quorate.sql.typed.routines.row_writes import run_query, transaction_of
from quorate.sql.typed.routines.site import RoutineSite, Services
from quorate.sql.typed.routines.triggered_writes import TriggerQueue
from quorate.sql.typed.routines.variables import Cell, RowVariable, column_for, in_collation
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.search_paths import USUAL_PATH, SearchPath
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.syntax.routine_model import FunctionDefinition
from quorate.sqlbase.values import sql_error


def argument_variables(
    function: FunctionDefinition, values: Iterable[Any], catalog: Catalog, collation: str = ""
) -> dict[str, Cell | RowVariable]:
    """Return the arguments by their numbers, by their names, and as fields of the name of the function."""
    columns = (in_collation(column_for(one, catalog), collation) for one in function.arguments)
    cells = list(map(Cell, columns, values))
    named = {folded(one.column.name): one for one in cells if one.column.name}
    numbered = {f"${number}": one for number, one in enumerate(cells, 1)}
    return {folded(function.name): RowVariable(named, is_label=True), **named, **numbered}


class RoutineRuntime:
    """It has no state of its own."""

    def __init__(self, site: RoutineSite) -> None:
        self._site = site
        self._services = Services(site)

    def call(self, name: str, collation: str, *arguments: Any) -> Any:
        """Return the result of a function with a folded name."""
        catalog = self._services.catalog()
        function = catalog.routines.functions.get(name)
        if function is None or len(function.arguments) != len(arguments):
            raise sql_error("42883", f"function {name} does not exist")
        self._services.note_call(function)
        if function.is_strict and None in arguments:
            return None
        variables = argument_variables(function, arguments, catalog, collation)
        result = Interpreter(self._services, function, variables, collation=collation).run()
        if function.result is None or result is None:
            return None if function.language == "sql" else ""
        assert isinstance(result, Cell), "the interpreter has converted it"
        if function.search_path:
            self._services.respell(result)
        return result.value

    def path_for_check(self, function: FunctionDefinition) -> SearchPath:
        """Return the path under which the body of a new function must be valid."""
        settings = self._services.companion.settings
        if settings.show("check_function_bodies") == "off":
            return USUAL_PATH
        with self._services.with_path(() if function.is_bound else function.search_path):
            return settings.search_path

    def _current_schema(self) -> TypedSchema:
        """Inside a routine, the schema of its own statement is recent enough."""
        moves = not self._services.state.call_depth
        return self._site.driver.guarded("", partial(self._site._shown, moves=moves))

    def run_block(self, text: str) -> None:
        """Run DO."""
        reader = Reader(text)
        reader.expect("do")
        language = ("language plpgsql", "language 'plpgsql'", 'language "plpgsql"')
        reader.take(*language)
        body = "" if reader.word == "language" else reader.string()
        reader.take(*language)
        if reader.word == "language":
            raise unsupported("DO in another language than plpgsql")
        reader.expect_end()
        body = self._site.with_short_names(body, is_plain=False)
        with self._site._as_one(self._site.driver.level), self._services.as_statement():
            note_later_definitions(self._site.driver)
            self._current_schema()
            Interpreter(self._services, FunctionDefinition("", "plpgsql", body), {}).run()

    def run_steps(
        self,
        dependencies: StatementDependencies,
        plan: RoutinePlan,
        given: Sequence[Any],
        run: Callable[[list[Any]], Outcome],
    ) -> Outcome:
        """Run a statement that fires triggers or calls a function that writes. `run` runs its compiled text."""
        services = self._services
        values = list(given)
        if plan.write is not None:
            services.companion.settings.require_writable(plan.write.verb.upper())
        with self._site._as_one(self._site.driver.level), services.as_statement():
            if plan.early_calls and self._current_schema().tag != dependencies.schema.tag:
                raise SchemaChangedError
            for function, query in plan.early_calls:
                if needed := run_query(services, query, values, reads_tables=plan.reads_content):
                    values.append(self.call(folded(function.name), *needed[0][1:]))
                else:
                    values.append(None)
            if plan.write is not None:
                return TriggerQueue(services, dependencies).run(plan.write, values)
            outcome = dependencies.run_step(partial(run, [values]))
            rows = list(map(list, outcome.rows))
            for row in rows:
                for place in plan.late_places:
                    row[place] = self.call(*msgpack.decode(row[place]))
            return outcome._replace(rows=list(map(tuple, rows)))

    def fire_deferred(self, *, is_commit: bool) -> None:
        """Fire the deferred triggers: all of them, or those that SET CONSTRAINTS has made immediate."""
        services = self._services
        history = transaction_of(services).trigger_events
        done_count = 0
        with services.as_statement():
            note_later_definitions(services.driver)
            while done_count < len(history):  # a trigger may add events
                pending = pending_kinds(history, done_count)
                done_count = len(history)
                due = {one: at for one, at in pending.items() if is_commit or not is_deferred(services, one.trigger)}
                for kind in due:
                    history.add(kind)
                for place in range(min(due.values(), default=done_count), done_count):
                    kind, old, new = history.at(place)
                    if kind in due and due[kind] <= place:
                        existing = services.catalog().routines.on_table(kind.table.name)
                        if any(one.key == kind.trigger.key for one in existing):
                            fire(services, kind.event(old, new))

    def fire_for_truncate(self, name: str, timing: str) -> None:
        """Fire the triggers of a locked table, whose name is folded."""
        catalog = self._services.catalog()
        table = catalog.relation(name)
        assert table is not None, "it is locked"
        with self._services.as_statement():
            for trigger in catalog.routines.fired_by(name, "truncate"):
                event = TriggerEvent(trigger, table, "truncate")
                if trigger.timing == timing and is_due(self._services, event):
                    fire(self._services, event)
