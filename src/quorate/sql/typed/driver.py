"""Runs the statements of a typed connection through the driver that locks rows.

A statement is compiled for the schema that the client saw last, which needs no request. If the driver then shows
another schema, it raises SchemaChangedError before the statement has any effect, and this compiles it again.
"""

import contextlib
import re
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import groupby, islice
from typing import Any, Final, Protocol, TypeVar, cast

import apsw

from quorate.base.common.sql_errors import ProgrammingError
from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.kinds import StatementKind, kind_of
from quorate.sql.concurrent.known_listings import keep_listing, known_listing
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.spooled_rows import SpooledRows, collected
from quorate.sql.concurrent.transaction import current_head
from quorate.sql.concurrent.workspace import SchemaChangedError
from quorate.sql.databases.errors import not_serializable
from quorate.sql.dbapi.inlining import inlined
from quorate.sql.dbapi.parameters import bindable
from quorate.sql.dbapi.results import Outcome
from quorate.sql.dbapi.rows import spooled
from quorate.sql.dbapi.statements import Statement, StatementWatch, check_text, words_of
from quorate.sql.typed.connection_functions import ConnectionFunctions, NeedsTableError
from quorate.sql.typed.dependencies import StatementDependencies
from quorate.sql.typed.explanations import with_analysis
from quorate.sql.typed.float_literals import with_decimals
from quorate.sql.typed.local_times import in_zone
from quorate.sql.typed.long_names import is_defined, may_have_long_names, with_short_names
from quorate.sql.typed.loose_names import refuse_loose_names
from quorate.sql.typed.maintenance import maintenance_statements
from quorate.sql.typed.own_functions import with_own_functions
from quorate.sql.typed.path_checks import check_utility
from quorate.sql.typed.prepared import NeedsEngineError, Parsed, Prepared, TypedSchema, parse_for
from quorate.sql.typed.routines.runtime import RoutineRuntime
from quorate.sql.typed.schema.catalog import Catalog, Hints
from quorate.sql.typed.schema.definitions import run_definition
from quorate.sql.typed.schema.editor import shown_catalog
from quorate.sql.typed.schema.errors import is_out_of_ids, translated
from quorate.sql.typed.schema.namesakes import is_skipped
from quorate.sql.typed.schema.sequence_statements import run_for_sequence
from quorate.sql.typed.scripts import ScriptConnection, ScriptRun
from quorate.sql.typed.sequences import TABLE, all_sequences, exhausted
from quorate.sql.typed.setting_statements import run_setting
from quorate.sql.typed.spelled_json import with_spellings
from quorate.sql.typed.steps import SteppedWrite
from quorate.sql.typed.table_locks import run_lock
from quorate.sql.typed.transaction_commands import (
    StrictConnection,
    command_of,
    refuse_if_aborted,
    run_command,
)
from quorate.sql.typed.wire.declared_parameters import StoredParameters
from quorate.sqlbase.core import messages
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.plain_statements import COMPILED_VERBS, PlainStatement, plain_statements
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.syntax.strict_rules import with_strict_rules
from quorate.sqlbase.values import SqlType, needs_postgresql, sql_error

T = TypeVar("T")

_DEFINITIONS: Final = ("create", "alter", "drop", "truncate", "refresh", "comment")
_WITH_NAMES: Final = (*_DEFINITIONS, "lock", "analyze")
_ADVICE: Final = {
    "call": "define a function, and call it with SELECT",
    **dict.fromkeys(("grant", "revoke"), "users and their rights are those of the cluster"),
    "copy": "use executemany, or `quorate sql --import`",
    "merge": "use INSERT with ON CONFLICT",
}
_UNKNOWN_NAME: Final = re.compile(r"no such (function|collation)(?: sequence)?: (.*)")
_ITEM_COUNT: Final = 1_000

_Bound = tuple[tuple[SqlType | None, ...], list[Any]]


def _fail_for_later_row() -> None:
    raise not_serializable("another transaction has added a conflicting row")


def _runs_each_alone(prepared: Prepared, items: list[_Bound]) -> bool:
    if prepared.depends_on_values and not all(prepared.fits(values) for _, values in items[1:]):
        return True
    has_steps = (prepared.steps and prepared.steps.returning) or (
        prepared.routines and prepared.routines.has_several_steps
    )
    return bool(prepared.source or prepared.has_lists or has_steps)


class TypedConnection(ScriptConnection, StrictConnection, Protocol):
    """What this needs of the connection."""

    _type_hints: Hints | None
    _text_collation: str
    _time_zone: str
    _statements: dict[str, Statement]
    _watch: StatementWatch

    def _using(self) -> contextlib.AbstractContextManager[apsw.Connection]: ...
    def _statement(self, sql: str) -> Statement: ...


class TypedDriver:
    """The part of one connection, to which it refers weakly. It is also the `DefinitionSite`."""

    # Takes the names and types of a result, and returns what replaces `Prepared.decode`.
    own_decoder: Callable[[Any], Callable[[Any], Any]] | None = None
    selected_count = -1
    # Whether all results are like those for `StoredParameters`.
    gives_stored_rows = False
    # See `ScriptRun.on_outcome`.
    on_script_outcome: Callable[[str, Outcome], None] | None = None

    def __init__(self, connection: TypedConnection, driver: Driver) -> None:
        self.driver, self._connection, self._space = driver, connection, driver.space
        assert isinstance(driver.companion, ConnectionFunctions), "the library is installed"
        self._settings, self._last_values = driver.companion.settings, driver.companion.last_values
        self.temporary_sequences = driver.companion.temporary_sequences
        self._functions = driver.companion
        driver.space.session.heeds_locks = True
        weak = weakref.proxy(self)
        self._shown_catalog = lambda: weak._shown().catalog
        self._advisory_locks = driver.companion.locks
        self._repeating = driver.companion.repeating
        # The schema with the definitions that no other connection sees.
        self._own: TypedSchema | None = None

    # -- schemas --------

    def _own_number(self) -> int:
        space = self._space
        return space.definition_count if space.has_definitions or self._connection._has_local_tables() else 0

    def _known(self) -> TypedSchema | None:
        if number := self._own_number():
            own, hints = self._own, self._connection._type_hints
            return own if own and own.number == number and (not hints or own.catalog.hints == hints) else None
        shared: TypedSchema | None = self._space.session.store.typed_schemas.get(self._connection._type_hints)
        return shared

    def _shown(self, *, moves: bool = False) -> TypedSchema:
        """Return the schema of the shown version, after a move to the one that a query would see now."""
        tx, space, hints = self.driver.tx, self._space, self._connection._type_hints
        if moves:
            if tx is None:
                space.pin(current_head(space.session))
            elif not tx.writes_pages:
                tx.show_current()
        if (schema := self._known()) is None or schema.tag != space.head.schema:
            schema = TypedSchema(space.head.schema, self._own_number(), shown_catalog(space, hints))
            if schema.number:
                self._own = schema
            else:
                others = space.session.store.typed_schemas.copy().items()
                space.session.store.typed_schemas = {key: one for key, one in others if one.tag == schema.tag} | {
                    hints: schema
                }
        return schema

    def _on_current(self, work: Callable[[TypedSchema], T]) -> T:
        if self.driver.is_running:  # from a function of the application
            return work(self._shown())
        return self.driver.guarded("", lambda: work(self._shown(moves=True)))

    def catalog(self) -> Catalog:
        """Return the current schema as it is stored, and not a copy (`foreign_definitions.py`)."""

        def stored(_: TypedSchema) -> Catalog:
            self._space.need()
            return self._shown().catalog

        return self._on_current(stored)

    def with_schema(self, work: Callable[[TypedSchema], T]) -> T:
        """Compile something for the current schema. If that is known, the transaction stays on its version."""

        def run() -> T:
            tx = self.driver.tx
            known = self._known()
            sees_commits = tx is None or (tx.level == READ_COMMITTED and not tx.writes_pages)
            if known is not None and sees_commits and current_head(self._space.session).schema == known.tag:
                with contextlib.suppress(NeedsEngineError):
                    return work(known)
            schema = self._shown(moves=True)
            while True:
                try:
                    return work(schema)
                except NeedsEngineError as missing:
                    schema.learn(self._space.engine, missing.args[0])

        return self.driver.guarded("", run)

    def _prepared(self, parsed: Parsed, bound: _Bound, *, is_doubtful: bool) -> tuple[TypedSchema, Prepared]:
        def prepare(schema: TypedSchema) -> tuple[TypedSchema, Prepared]:
            while True:
                try:
                    return schema, schema.prepared(engine, parsed, *bound, self._settings.time_zone)
                except NeedsEngineError as missing:
                    schema.learn(engine, missing.args[0])

        engine, known = self._space.engine, self._known()
        # Beside local tables, the driver runs a write outside of a transaction without showing a version first.
        if known is not None and not is_doubtful and (self.driver.tx is not None or not known.number):
            with contextlib.suppress(NeedsEngineError, sqlite3.Error):
                return known, known.prepared(engine, parsed, *bound, self._settings.time_zone)
        return self._on_current(prepare)

    def _with_checked_names(
        self, parsed: Parsed, bound: _Bound, schema: TypedSchema, prepared: Prepared
    ) -> tuple[TypedSchema, Prepared]:
        """See `loose_names.py`."""
        if self.is_strict:  # another client may have renamed the object
            schema, prepared = self._prepared(parsed, bound, is_doubtful=True)
        if self.is_strict or parsed.bindings is not None:
            refuse_loose_names(prepared.loose_names, heeds_case=self.is_strict)
        return schema, prepared

    def translated(self, error: Exception) -> Exception:
        """Return PostgreSQL's error for one of SQLite."""
        if isinstance(error, RecursionError):
            return sql_error("54001", "the statement is nested too deeply")
        if isinstance(error, apsw.SQLError) and (found := _UNKNOWN_NAME.fullmatch(str(error))):
            return sql_error("42883" if found[1] == "function" else "42704", f"{found[1]} {found[2]} does not exist")
        if self._connection._is_strict and isinstance(error, apsw.SQLError) and str(error).endswith(": syntax error"):
            return sql_error("42601", str(error))
        if self._connection._is_strict and isinstance(error, apsw.SQLError) and str(error).endswith("it is a view"):
            return unsupported("a write to a view", "write to its table")
        schema = self._known() or self._own
        result = translated(error, schema.catalog if schema else Catalog([]))
        if self._own and getattr(result, "sqlstate", "") == "23503" and not getattr(result, "constraint_name", ""):
            return translated(error, self._own.catalog)  # the failed commit has taken its definition back
        return result

    # -- statements --------

    def execute(self, sql: str, parameters: Any) -> Outcome:
        """Run a statement. Without parameters it may be several, and the result is that of the last."""
        statements = self._statements_of(sql)
        try:
            if len(statements) == 1:
                settings = self.driver.settings
                try:
                    return self._execute_one(statements[0], parameters)
                except Exception:
                    self.driver.settings = settings
                    raise
            if parameters:
                raise sql_error("42601", "You can only execute one statement at a time with parameters.")
            if self.driver.is_running:  # a function of the application can only run queries
                return [self._execute_whole(one) for one in statements][-1]
            as_one = partial(self._as_one, self.driver.level)
            return ScriptRun(self._connection, self._execute_whole, as_one, self.on_script_outcome).run(statements)
        finally:
            if self._settings.of_script and not self.driver.is_running:
                self._settings.of_script.clear()
                self._settings.apply()

    def _statements_of(self, sql: str) -> tuple[PlainStatement, ...]:
        # Several connections can share one driver.
        self._functions.shown_catalog = self._shown_catalog
        self._functions.is_strict = self._connection._is_strict
        self._space.sequences.includes_ids = self._connection._is_strict
        self._settings.zone_of_connection = self._connection._time_zone
        check_text(self._space.engine, sql, ProgrammingError)
        statements = plain_statements(sql) or (PlainStatement("", ""),)
        self._connection._watch.start(statements[0].text)
        if self._connection._is_strict:
            refuse_if_aborted(self._connection, statements[0])
        return statements

    def with_short_names(self, text: str, *, is_plain: bool = True) -> str:
        """See `long_names.py`."""
        if not self._connection._is_strict or (is_plain and not may_have_long_names(text)):
            return text
        return with_short_names(text, self._has_name)

    def _has_name(self, name: str) -> bool:
        catalog = self.catalog()
        return is_defined(catalog, name) or (TABLE in catalog.by_name and name in all_sequences(self.run))

    def _execute_whole(self, plain: PlainStatement) -> Outcome:
        """Run a statement of a script. Its error is translated before a rollback removes the tables that it names."""
        self._connection._watch.start(plain.text)
        with self._connection._using():
            outcome = self._execute_one(plain, ())
            return outcome._replace(rows=list(outcome.rows))

    def _execute_one(self, plain: PlainStatement, parameters: Any) -> Outcome:
        sql, verb = plain
        if verb in COMPILED_VERBS or verb in _WITH_NAMES or verb in ("set", "reset", "show", "vacuum"):
            sql = self.with_short_names(sql)
        if verb in COMPILED_VERBS:
            parsed = parse_for(sql, self._space.own_words, is_strict=self.is_strict)
            outcome = self._run_compiled(parsed, [parsed.bind(parameters)])
            if parsed.analyzed:
                return with_analysis(
                    outcome,
                    partial(self._execute_one, plain_statements(parsed.analyzed)[0], parameters),
                    self.driver.clock.now,
                )
            return outcome
        if self._connection._is_strict and (command := command_of(plain)):
            run_command(self._connection, self._settings, command)
            if command.verb == "rollback to":
                self.release_undone_locks()
            return Outcome((), ())
        if verb in _WITH_NAMES and not (path := self._settings.search_path).begins_with_public:
            check_utility(path, sql, self.catalog(), is_in_routine=self._functions.routines.call_depth > 0)
        if verb in _DEFINITIONS:
            self._settings.require_writable(verb.upper())
        if verb in _DEFINITIONS or (verb == "set" and Reader(sql).has("set constraints")):
            if parameters:
                raise sql_error("42P02", "a definition cannot have parameters; write the values into it")
            self._settings.apply()
            self.selected_count = -1
            with self._as_one(), in_zone(self._settings.time_zone), with_own_functions(self._space.own_words):
                # Otherwise this would count as another run of the last statement, and get its numbers and random ids.
                self._functions.begin_statement(self.driver)
                if not (self._connection._is_strict and is_skipped(self, sql)):
                    with with_strict_rules(are_on=self.is_strict):
                        self.define(sql)
            return Outcome((), (), self.selected_count if self._connection._is_strict else -1)
        if verb in ("set", "reset", "show") and not Reader(sql).has("set transaction"):
            if parameters:
                raise sql_error("42P02", f"{verb.upper()} cannot have parameters; use set_config()")
            # Where a write would begin a transaction, SET LOCAL does too.
            self._connection._before_driven(is_write=False, is_rows=Reader(sql).has("set local"))
            run = partial(self._run_setting, sql)
            return run() if self.driver.is_running else self.driver.guarded(sql, run)
        if verb == "lock":
            self._connection._before_driven(is_write=False, is_rows=True)
            self._settings.apply()
            run_lock(self.driver, sql, self.catalog)
            return Outcome((), ())
        if verb in ("listen", "unlisten", "notify"):
            raise needs_postgresql(verb.upper(), "use a stream or a queue")
        if verb == "do":
            if parameters:
                raise sql_error("42P02", "DO cannot have parameters; write the values into it")
            self._before_routine()
            self.routines().run_block(sql)
            return Outcome((), ())
        if verb in _ADVICE:
            raise unsupported(verb.upper(), _ADVICE[verb])
        if verb in ("vacuum", "analyze", "analyse") and not parameters:
            for text in maintenance_statements(sql, self.catalog(), in_transaction=self._connection.in_transaction):
                self.run(text)
            return Outcome((), ())
        statement = self._connection._statements.get(sql) or self._connection._statement(sql)
        outcome = self.driver.execute(self._connection, statement, bindable(parameters))
        if verb == "rollback" and self.driver.tx and self.driver.tx.savepoints:
            self.release_undone_locks()
        return outcome

    def _run_setting(self, sql: str) -> Outcome:
        self._space.finish_queries()
        return run_setting(self._settings, sql)

    def release_undone_locks(self) -> None:
        """Give up the advisory locks that the transaction has taken since its last savepoint, or else all."""
        if self.driver.tx and self.driver.tx.savepoints:
            self._advisory_locks.roll_back_to(self.driver.tx.savepoints[-1])
        else:
            self._advisory_locks.end_transaction()

    def execute_many(self, sql: str, items: Iterable[Any]) -> int:
        """Run a statement for each item, and return the number of rows that it has changed or found."""
        (sql, verb), *others = self._statements_of(sql)
        if others:
            raise sql_error("42601", "You can only execute one statement at a time.")
        if verb not in COMPILED_VERBS:
            raise ProgrammingError("executemany() can only execute DML statements.")
        parsed = parse_for(self.with_short_names(sql), self._space.own_words, is_strict=self.is_strict)
        rest, count = iter(items), 0
        if isinstance(parsed.tree, nodes.Query):
            return sum(1 for item in rest for _ in self._run_compiled(parsed, [parsed.bind(item)]).rows)
        while some := list(map(parsed.bind, islice(rest, _ITEM_COUNT))):
            # NULL has every type. As an operand it needs a text of its own, but not as the value of a column.
            types = tuple(next(filter(None, column), None) for column in zip(*(one for one, _ in some), strict=True))
            if parsed.is_plain_insert:
                some = [(tuple(a or b for a, b in zip(own, types, strict=True)), values) for own, values in some]
            for _, alike in groupby(some, lambda bound: bound[0]):
                count += max(self._run_compiled(parsed, list(alike)).changed_count, 0)
        return count

    def _run_compiled(self, parsed: Parsed, items: list[_Bound], *, has_locked_ids: bool = False) -> Outcome:
        space, is_doubtful, outer = self._space, self.driver.is_running, self._space.expected_schema
        if (path := self._settings.search_path) != parsed.path:
            parsed = parsed._replace(path=path)
        while True:
            schema, prepared = self._prepared(parsed, items[0], is_doubtful=is_doubtful)
            if prepared.loose_names:
                schema, prepared = self._with_checked_names(parsed, items[0], schema, prepared)
            if len(items) > 1 and _runs_each_alone(prepared, items):
                return Outcome((), (), sum(self._run_compiled(parsed, [one]).changed_count for one in items))
            space.expected_schema, count = schema.tag, 0
            dependencies = StatementDependencies(self.driver, self._shown, schema, parsed)
            outer_check = space.check_dependencies
            space.check_dependencies = dependencies.check
            if prepared.ids:
                self._last_values.forget(prepared.ids)
            try:
                dependencies.begin(prepared)
                run = partial(self._run_skipping, dependencies) if prepared.source else self._run_prepared
                if prepared.routines is not None:
                    run = partial(self._run_with_routines, dependencies)
                given = (with_decimals(values, prepared.decimals) for _, values in items)
                rows, _, count = run(schema, prepared, [with_spellings(values, prepared.spelled) for values in given])
                if prepared.has_lists:  # a later group may fail too
                    rows = spooled(rows)
                if parsed.bindings is not None:
                    return Outcome(rows, cast("Any", prepared._typed_columns), count)
                if type(items[0]) is StoredParameters or (self.gives_stored_rows and not self.driver.is_running):
                    return prepared.stored_outcome(schema, rows, count)
                decode = (
                    self.own_decoder(prepared.columns)
                    if self.own_decoder and not parsed.explanation
                    else prepared.decode
                )
                return Outcome(map(decode, rows) if decode else rows, prepared.columns, count)
            except (SchemaChangedError, apsw.SQLError) as error:
                # A query without tables shows no version, but another client may have defined its function.
                may_be_stale = space.head.schema != schema.tag or (
                    _UNKNOWN_NAME.fullmatch(str(error)) and not prepared.statement.reads_content
                )
                if isinstance(error, apsw.SQLError) and (is_doubtful or not may_be_stale):
                    raise
                is_doubtful = True
            except (apsw.ConstraintError, apsw.FullError) as error:
                if prepared.ids and is_out_of_ids(error, prepared.ids.sequence, space.file.pragmas.settings):
                    raise exhausted(prepared.ids.sequence) from error
                raise
            except apsw.TooBigError:
                if not prepared.has_lists:
                    raise
                parsed = parsed._replace(allows_lists=False)
            except NeedsTableError as needed:
                if self.driver.is_running:  # the statement that has called the function begins again
                    raise
                with self._repeating(), self._as_one():
                    self.driver.guarded(parsed.text, partial(self._lock_ids, needed.args[0], of_all=has_locked_ids))
                    outcome = self._run_compiled(parsed, items, has_locked_ids=True)
                    return outcome._replace(rows=list(outcome.rows))
            finally:
                space.expected_schema = outer
                space.check_dependencies = outer_check
                if prepared.ids:
                    self._last_values.note_ids(prepared.ids, space.engine.last_insert_rowid() if count > 0 else None)

    def _lock_ids(self, table: str, *, of_all: bool) -> None:
        """A statement that sets the ids of a second table locks the database, because it would run again for each."""
        assert self.driver.tx is not None, "the caller has begun one"
        if of_all:
            self.driver.expect_pages(is_write=True)
        else:
            self.driver.tx.lock_for_definition({table: messages.WRITE})

    def _run_prepared(self, schema: TypedSchema, prepared: Prepared, items: list[Any]) -> Outcome:
        statement, given = prepared.statement, [[values[number] for number in prepared.order] for values in items]
        if (kind := kind_of(statement)) is StatementKind.LOCKING:
            self._settings.require_writable("SELECT FOR UPDATE")
        elif kind is StatementKind.WRITE:
            self._settings.require_writable(statement.verb.upper())
        if len(given) == 1 and (short := inlined(statement.text, given[0]))[1] is not given[0]:
            statement, given = Statement(self._space.engine, short[0]), [short[1]]
            statement.has_effects = prepared.statement.has_effects
            statement.planned_tables = prepared.statement.planned_tables
        if prepared.steps is not None:
            steps = SteppedWrite(self.driver, prepared.steps, schema.links, items[0], prepared.checks)
            statement = steps.added_to(statement)
        return self.driver.execute_together(self._connection, statement, given)

    def _run_skipping(
        self, dependencies: StatementDependencies, schema: TypedSchema, prepared: Prepared, items: list[Any]
    ) -> Outcome:
        """Insert the rows that violate no exclusion constraint. A batch with a violation is tried again in halves."""
        assert prepared.source is not None, "the statement was split"
        self._connection._before_driven(is_write=True, is_rows=True)
        rows, count, given = SpooledRows(), 0, {at: items[0][at] for at in prepared.order if at < len(items[0])}
        with self._as_one(self.driver.level):
            found = collected(self._run_prepared(schema, prepared.source, items).rows)
            new = (given | dict(enumerate(row, len(items[0]))) for row in found)
            batches: list[list[Any]] = []
            while batch := batches.pop() if batches else list(islice(new, _ITEM_COUNT)):
                try:
                    with self._as_one():
                        outcome = dependencies.run_step(partial(self._run_prepared, schema, prepared, batch))
                    rows.add_all(outcome.rows)
                    count += outcome.changed_count
                except (apsw.ConstraintError, sqlite3.IntegrityError) as error:
                    if getattr(self.translated(error), "constraint_name", None) not in prepared.skipped:
                        raise
                    if isinstance(error, sqlite3.IntegrityError):  # no trigger saw that row, so the snapshot lacks it
                        self.driver.guarded("", _fail_for_later_row)
                    if half := len(batch) // 2:
                        batches += [batch[half:], batch[:half]]
        return Outcome(rows, (), count)

    @contextlib.contextmanager
    def _as_one(self, level: str = READ_COMMITTED) -> Iterator[None]:
        """Make several statements succeed or fail together, in a transaction of their own if none is open."""
        driver, run, is_alone = self.driver, self._connection._run, self.driver.tx is None
        run(f"BEGIN ISOLATION LEVEL {level}" if is_alone else "SAVEPOINT quorate_statement")
        try:
            self._connection._before_driven(is_write=True, is_rows=False)
            yield
        except BaseException:
            failure = driver.tx.failure if driver.tx else None
            with contextlib.suppress(sqlite3.Error):  # the transaction has ended, and the first error says why
                for text in (
                    ["ROLLBACK"] if is_alone else ["ROLLBACK TO quorate_statement", "RELEASE quorate_statement"]
                ):
                    run(text)
            if failure is not None and driver.tx is not None:
                driver.tx.failure = failure
                driver.tx.roll_back_to(len(driver.tx.savepoints) - 1)
            raise
        run("COMMIT" if is_alone else "RELEASE quorate_statement")

    # -- routines --------

    def routines(self) -> RoutineRuntime:
        """Return what runs functions and triggers. SQLite's calls of stored functions now come to this connection."""
        self._functions.shown_catalog = self._shown_catalog
        self._functions.routines.caller = weakref.WeakMethod(self.routines)
        return RoutineRuntime(self)

    def _before_routine(self) -> None:
        if self.driver.is_running:
            raise unsupported("a write in a function that SQL calls on the same connection")
        self._connection._before_driven(is_write=True, is_rows=True)

    def _run_with_routines(
        self, dependencies: StatementDependencies, schema: TypedSchema, prepared: Prepared, items: list[Any]
    ) -> Outcome:
        assert prepared.routines is not None, "the caller has checked that"
        runtime = self.routines()
        if not prepared.routines.has_several_steps:
            return self._run_prepared(schema, prepared, items)
        self._before_routine()
        run = partial(self._run_prepared, schema, prepared)
        return runtime.run_steps(dependencies, prepared.routines, items[0], run)

    def _run_together(self, statement: Statement, items: list[Any]) -> Outcome:
        return self.driver.execute_together(self._connection, statement, items)

    # -- definitions --------

    @property
    def collation(self) -> str:
        """See `DefinitionSite`."""
        return self._connection._text_collation

    @property
    def is_strict(self) -> bool:
        """See `DefinitionSite`."""
        return self._connection._is_strict

    @property
    def time_zone(self) -> str:
        """See `DefinitionSite`."""
        return self._settings.time_zone

    def run(self, sql: str, parameters: Any = ()) -> list[Any]:
        """See `DefinitionSite`."""
        return list(self.driver.execute(self._connection, Statement(self._space.engine, sql), parameters).rows)

    def define(self, text: str) -> None:
        """Run a definition."""
        words = list(islice(words_of(text), 2))
        listing = None
        try:
            if words[1:] == ["sequence"]:
                run_for_sequence(self, text, self._last_values)
            else:
                run_definition(self, text)
            listing = known_listing(self._space)
        finally:
            if words[0] not in ("set", "refresh"):
                keep_listing(self._space, listing)
