"""The functions whose results depend on the connection: clocks, random ids, settings, sequences and advisory locks.

The driver may run a write several times. Each run gets the results of the first, so that no effect happens twice.
"""

import asyncio
import os
import sqlite3
import uuid
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from typing import Any, Final

import apsw

from quorate.kernel import SECOND
from quorate.sql.concurrent import commits
from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.new_ids import lowest_new_id
from quorate.sql.concurrent.own_sequences import IDS, SequenceName, SequencePosition
from quorate.sql.concurrent.runs import UnloggableError
from quorate.sql.databases.errors import ended
from quorate.sql.databases.sessions import Session
from quorate.sql.typed import sequences
from quorate.sql.typed.advisory_locks import AdvisoryKey, AdvisoryLocks
from quorate.sql.typed.cluster_time import LocalMoment, cluster_time_ns, local_moment
from quorate.sql.typed.last_values import LastValues
from quorate.sql.typed.routines.state import RoutineState
from quorate.sql.typed.row_notes import RowNotes
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import INTEGER_BITS
from quorate.sql.typed.schema.editor import ENTRIES
from quorate.sql.typed.schema.identities import ids_name, rowid_column, sequence_of, table_of_ids
from quorate.sql.typed.schema.sequence_owners import owned_sequences
from quorate.sql.typed.sequence_connection import SequenceConnection
from quorate.sql.typed.settings import SessionSettings
from quorate.sql.typed.system.virtual_table import CatalogSource, install_catalog
from quorate.sql.typed.temporary_sequences import TemporarySequences
from quorate.sql.typed.wire.copied_rows import CopiedRows
from quorate.sqlbase.core import Schema, SchemaEntry, messages, quoted
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.schema_texts import shortened
from quorate.sqlbase.values import library, sql_error

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SLEEP_STEP_S: Final = 0.05
_WITH_EFFECTS: Final = ("pg_nextval", "pg_setval", "pg_sleep", "pg_advisory")
_NO_RUN: Final = object()

# The name of a function, and its arguments.
_CallKey = tuple[str, tuple[Any, ...]]


class NeedsTableError(Exception):
    """A statement sets the sequence of generated ids, for which it needs the table that is the argument."""


def _random_bytes(count: int) -> bytes:
    if not 1 <= count <= 1024:
        raise sql_error("39000", f"the number of random bytes must be from 1 to 1024, got {count}")
    return os.urandom(count)


def _is_typed_statement(driver: Callable[[], Driver | None]) -> bool:
    """Return whether the running statement was compiled, or is one that a commit repeats."""
    return (found := driver()) is not None and (found.space.expected_schema is not None or found.calls.is_replaying)


def _required(driver: Callable[[], Driver | None], what: str) -> Driver:
    if (found := driver()) is None:
        raise sql_error("0A000", f"{what} need a connection with an isolation level")
    return found


def _ends_live_import(driver: Driver, name: str, value: int, is_called: int) -> bool:
    """Return whether `setval` has the highest id of a written table, and its lock would stop others for long.

    `loaddata` ends in this way. New ids are above all rows anyway, so the lock would only serve to give used ids again.
    """
    space = driver.space
    if driver.tx is None or name not in space.log.tables or not space.engine.in_transaction:
        return False
    key = space.schema.table(space.engine, name).identity[0]
    last_id = value if is_called else value - 1
    if last_id != space.engine.execute(f"SELECT max({key}) FROM main.{quoted(name)}").get:
        return False
    return len(space.log) > commits.BRANCH_ROW_COUNT or bool(driver.tx.locks.busy_among({name: messages.WRITE}))


def _user_of(session: Session) -> str:
    """A store in the same process has no logins. An app forwards its commands to a client."""
    db = session.store.pages.db
    return str(getattr(getattr(db.executor, "_client", db).executor, "_user", "default"))


class ConnectionFunctions:
    """Those of one engine. The engine refers to them, so they refer only weakly to it and to its driver."""

    def __init__(
        self,
        engine: apsw.Connection,
        session: Session,
        driver: Driver | None,
        connect: Callable[[], sqlite3.Connection],
    ) -> None:
        self.locks = AdvisoryLocks(session)
        self.row_notes = RowNotes(engine)
        self.copied_rows = CopiedRows()
        copied_value: Callable[..., Any] = self.copied_rows.value
        engine.create_scalar_function("quorate_copied", copied_value, 2, flags=apsw.SQLITE_DIRECTONLY)
        self._engine = engine
        self._session = session
        self._driver: Callable[[], Driver | None] = type(None) if driver is None else weakref.ref(driver)
        self.routines = RoutineState(engine, partial(_is_typed_statement, self._driver))
        self.has_cluster_time = False
        self._statement_start: LocalMoment | None = None
        self._transaction_start: LocalMoment | None = None
        # The cluster's times at those two, which a new comparison of the clocks must not change.
        self._start_times_ns: dict[LocalMoment, int] = {}
        # The results of the calls in this statement, those that the current run has not used yet, and that run.
        self._results: dict[_CallKey, list[Any]] = {}
        self._unused: dict[_CallKey, list[Any]] = {}
        self._run: object = None
        # Those of them that the next statement takes over. See `repeating`.
        self._inherited: dict[_CallKey, list[Any]] = {}
        # The latest result of each call with an effect in this transaction.
        self._effects: dict[_CallKey, Any] = {}
        # See `transaction_commands.py`.
        self.is_strict = False
        self.last_values = LastValues()
        self.temporary_sequences = TemporarySequences()
        self.settings = SessionSettings(partial(_required, self._driver, "settings"), _user_of(session))
        self._apart = SequenceConnection(connect, self._driver)
        if driver is not None:
            driver.space.sequences.commit_apart = self._apart.commit_positions
        # Returns the schema that the running statement sees. Each typed connection sets it.
        self.shown_catalog: Callable[[], Catalog] | None = None
        # The rows of pg_catalog, and whether this statement has checked that they are current.
        self._system: Any = None
        self._is_system_current = False
        install_catalog(engine, self._system_catalog)
        register = partial(engine.create_scalar_function, flags=apsw.SQLITE_INNOCUOUS)
        register("pg_now", lambda *_: self._time(self._transaction_start), 0, deterministic=True)
        register(
            "pg_statement_time",
            self._recorded("time", lambda: self._time(self._statement_start)),
            0,
            deterministic=True,
        )
        configuration = self._recorded("configuration", lambda: self.settings.search_configuration)
        register("pg_search_configuration", configuration, 0, deterministic=True)
        register("pg_set_config", self._recorded("set", self._set_config))
        volatile: dict[str, Callable[..., Any]] = {
            "pg_clock_time": self._time,
            "pg_random_uuid": lambda: uuid.uuid4().hex,  # noqa: TID251  (applications use them as secrets)
            "pg_random_bytes": _random_bytes,
            "pg_nextval": self._step,
            "pg_setval": lambda name, value, is_called=1: self._step(name, value, is_called),
            "pg_currval": lambda *name: self.last_values.get(*[Reader(one).table_name() for one in name]),
            "pg_setting": self._setting,
            "pg_connection_number": lambda: self.backend_pid,
            "pg_sleep": self._sleep,
            "pg_serial_sequence": self._serial_sequence,
            "pg_database_name": lambda: session.store.name,
            "pg_advisory": self._advisory,
        }
        for name, function in volatile.items():
            register(name, self._recorded(name, partial(self._once, name, function)))

    def _recorded(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        return function if (driver := self._driver()) is None else driver.calls.recorded(name, function)

    def _once(self, name: str, function: Callable[..., Any], *values: Any) -> Any:
        if None in values:
            return None
        driver, key = self._driver(), (name, values)
        run = driver and driver.space.recorder.changes
        if run is not self._run:
            self._run, self._unused = run, {key: results[::-1] for key, results in self._results.items()}
        if unused := self._unused.get(key):
            return unused.pop()
        has_effect = driver is not None and name in _WITH_EFFECTS
        if driver is not None and has_effect and driver.calls.is_replaying:
            return self._effects[key]  # a commit is checking an earlier write, and takes LookupError for a difference
        recorded_count = self._recorded_count()
        result = function(*values)
        if self._recorded_count() != recorded_count:
            # It has moved a sequence that only this transaction can use. That is among the changes of the run, and is
            # undone with them. So the next run has to take the step again, and gets the same value.
            return result
        if has_effect:
            self._effects[key] = result
        if run is not None or has_effect:
            self._results.setdefault(key, []).append(result)
        return result

    @contextmanager
    def repeating(self) -> Iterator[None]:
        """Give the next statement the results of the one that raised NeedsTableError, because it is that one again.

        The locks of a transaction are taken again. They may have ended, and to take one twice changes nothing.
        """
        self._inherited = {
            (name, values): results
            for (name, values), results in self._results.items()
            if not (name == "pg_advisory" and "xact" in values[0])
        }
        try:
            yield
        finally:
            self._inherited = {}

    def _time(self, start: LocalMoment | None = None) -> Any:
        moment = start or local_moment(self._session)
        time_ns = moment.wall_ns
        if self.has_cluster_time:
            time_ns = self._start_times_ns.get(moment) or cluster_time_ns(self._session, moment)
            if start is not None:
                self._start_times_ns[start] = time_ns
        return library.encode(_EPOCH + timedelta(microseconds=time_ns // 1000))

    def _sleep(self, span_s: float) -> str:
        clock = _required(self._driver, "pauses").clock
        end_ns = clock.now() + span_s * SECOND
        while (left_ns := end_ns - clock.now()) > 0:
            self._session.runner.run(asyncio.sleep(min(left_ns / SECOND + 0.001, _SLEEP_STEP_S)))
            clock.is_interrupted |= clock.is_unwanted()
            clock.check()
        return ""

    @cached_property
    def backend_pid(self) -> int:
        """A number for this connection. It is random, because the connections to a database are on many machines."""
        return int(self._session.store.pages.db.executor.rng.randrange(1, 2**31))

    def _system_catalog(self) -> CatalogSource:
        if not self._is_system_current:
            from quorate.sql.typed.system.loading import current_snapshot

            catalog = (self.shown_catalog or self._catalog)()
            driver = self._driver()
            temporary = {} if driver is None else self.temporary_sequences.rows(driver.space)
            self._system = current_snapshot(
                self._system, catalog, self._engine, self._session, self.settings, temporary
            )
            self._is_system_current = True
        source: CatalogSource = self._system
        return source

    def _setting(self, name: str, may_lack: int = 0) -> str | None:
        return self.settings.find(name) if may_lack else self.settings.show(name)

    def _set_config(self, name: str | None, value: str | None, is_local: int | None) -> str:
        return self.settings.change(name or "", value, is_local=bool(is_local))

    # -- what the driver reports --------

    def begin_statement(self, driver: Driver) -> None:
        """See `Companion`."""
        if not driver.clock.is_held:
            self._statement_start = local_moment(self._session)
        self._results = self._inherited
        self._inherited = {}
        self._run = _NO_RUN
        self._apart.begin_statement()
        self._is_system_current = False
        self._transaction_start = self._transaction_start or self._statement_start
        self.settings.apply()
        if self.locks.has_lost_any():
            driver.abandon(why := "the connection has lost its advisory locks, because it could not renew them in time")
            self.locks.abandon()
            raise ended(why)

    def fire_deferred(self) -> None:
        """See `Companion`."""
        self.routines.runtime().fire_deferred(is_commit=True)

    def before_commit(self, driver: Driver) -> None:
        """See `Companion`."""
        self.settings.apply()
        if self.locks and driver.tx is not None and self.locks.require_in not in driver.tx.steps:
            driver.tx.steps.append(self.locks.require_in)

    def end_transaction(self) -> None:
        """See `Companion`."""
        self.copied_rows.close()
        self.routines.end_transaction()
        self._transaction_start = None
        self._start_times_ns.clear()
        self._effects.clear()
        self.settings.apply()
        self.locks.end_transaction()

    def close(self) -> None:
        """See `Companion`."""
        self.locks.unlock(None)
        self._apart.close()

    def abandon(self, *, is_final: bool) -> None:
        """See `Companion`."""
        self.locks.abandon(keeps_own=not is_final)

    # -- advisory locks --------

    def _advisory(self, name: str, *numbers: int) -> bool | str:
        key, driver = AdvisoryKey(numbers, "shared" in name), _required(self._driver, "advisory locks")
        if "unlock" in name:
            return self.locks.unlock(key) if numbers else self.locks.unlock(None) or ""
        savepoints = tuple(driver.tx.savepoints) if driver.tx else ()
        is_got = self.locks.take(
            key,
            driver.clock,
            driver.tx.holder if driver.tx else None,
            waits="try" not in name,
            is_for_transaction="xact" in name,
            savepoints=savepoints,
        )
        return is_got if "try" in name else ""

    # -- sequences --------

    def _run_here(self, sql: str, parameters: Any = ()) -> list[Any]:
        rows: list[Any] = self._engine.execute(sql, parameters).fetchall()
        return rows

    def _has_locked(self, table: str, *rows: str) -> bool:
        """Return whether this transaction has a table or the key of a row, so that another connection would wait."""
        driver = self._driver()
        if driver is None or driver.tx is None or driver.tx.branch is None:
            return driver is None or self._session.ticket is not None
        return table not in driver.tx.branch.schema.entries or not driver.tx.branch.owned.keys().isdisjoint(
            (table, *rows, messages.DATABASE)
        )

    def _catalog(self) -> Catalog:
        driver = self._driver()
        run = self._run_here if driver is None or self._engine.in_transaction else self._apart.run
        return Catalog(map(SchemaEntry._make, run(ENTRIES.format("main"))))

    def _step(self, spelled: str, *position: int) -> int:
        """Run `nextval`, or `setval` for a value and whether it counts as used."""
        self.settings.require_writable("setval()" if position else "nextval()")
        name = Reader(spelled).table_name()
        driver = self._driver()
        if driver is not None and (value := self.temporary_sequences.step(driver.space, name, position)) is not None:
            if not position or position[1]:
                self.last_values.note_call(name, value, is_next=not position, is_of_ids=False)
            return value
        recorded_count = self._recorded_count()
        is_here = self._has_locked(sequences.TABLE, sequences.key_of_sequence(name))
        if position or is_here:
            self._apart.forget(name)
        try:
            if position:
                value = sequences.move(self._run_here if is_here else self._apart.run, name, *position)
            elif is_here:
                value = sequences.advance(self._run_here, name)
            else:
                value = self._apart.advance(name)
        except (apsw.SQLError, sqlite3.OperationalError) as error:
            if not str(error).startswith("no such table"):
                raise
            value = None
        if is_here and value is not None and driver is not None:
            driver.space.sequences.note_call(
                SequenceName(sequences.TABLE, name), SequencePosition(value, *position[1:])
            )
        if value is None and shortened(name) != name:
            return self._step(quoted(shortened(name)), *position)
        is_of_ids, value = value is None, self._step_ids(name, position) if value is None else value
        if position and is_of_ids and self._recorded_count() != recorded_count:  # a replay never sets ids back
            raise UnloggableError
        if not position or position[1]:
            self.last_values.note_call(name, value, is_next=not position, is_of_ids=is_of_ids)
        return value

    def _recorded_count(self) -> int:
        driver = self._driver()
        return 0 if driver is None else len(driver.space.recorder.changes or ())

    def _has_ids_alone(self, driver: Driver, table: str) -> bool:
        branch = None if driver.tx is None else driver.tx.branch
        if branch is not None and (table in branch.owned or branch.schema.stored_table(table) is None):
            return True
        return self._has_locked("sqlite_sequence")

    def _step_ids(self, name: str, position: tuple[int, ...]) -> int:
        catalog = self._catalog()
        table = catalog.describe(table_of_ids(catalog, name) or "")
        if table is None or (key := rowid_column(table)) is None:
            raise sequences.missing_sequence(name)
        limit = 2 ** (INTEGER_BITS[key.type.name if key.is_typed and self.is_strict else "int8"] - 1)
        if position and position[0] >= limit:
            raise sql_error("22003", f'setval: value {position[0]} is out of bounds for sequence "{name}"')
        if (value := self._move_ids(table.name, position)) >= limit:
            raise sequences.exhausted(name)
        return value

    def _move_ids(self, table: str, position: tuple[int, ...]) -> int:
        driver = self._driver()
        if driver is not None and not self._has_ids_alone(driver, table):
            driver.space.cached_ids.forget(table)
            if position and _ends_live_import(driver, table, *position):
                return position[0]
            # A transaction that has the whole table generates ids from its snapshot.
            needs_table = position or (driver.tx is not None and driver.tx.locks.held.get(table) == messages.WRITE)
            if needs_table or (number := self._apart.next_id(driver.tx, table)) is None:
                raise NeedsTableError(table)
            return number
        value, is_called = position or (lowest_new_id(self._engine, Schema(self._engine).table(self._engine, table)), 1)
        if not position:
            value = max(value, self.routines.reserved_ids.get(table, 0) + 1)
        if value >= 2**63:  # it cannot be stored, and the caller refuses it
            return value
        last_row = self._engine.last_insert_rowid()
        sequences.set_last_id(self._run_here, table, value - (not is_called))
        self._engine.set_last_insert_rowid(last_row)
        if driver is not None:
            driver.space.sequences.note_call(SequenceName(IDS, table), SequencePosition(value - (not is_called)))
        return value

    def _serial_sequence(self, table_name: str, column_name: str) -> str | None:
        # A query of pg_catalog may ask for each column.
        catalog = self._system.objects.catalog if self._is_system_current else self._catalog()
        given = Reader(table_name).table_name()
        table = catalog.describe(given) or catalog.describe(shortened(given))
        if table is None and self._is_system_current and self._system.call("maybe_alias", "regclass", table_name):
            return None
        if table is None or (column := table.column(column_name)) is None:
            raise sql_error("42703", f'column "{column_name}" of relation {table_name} does not exist')
        if own := sequence_of(column):
            name = Reader(own).table_name()
        elif column.identity:
            name = ids_name(table, column)
            if not self._is_system_current:  # a listing of all columns must not fail
                table_of_ids(catalog, name, expected=table.name)
        elif owned := owned_sequences(catalog, table.name, column.name):
            name = owned[0]
        else:
            return None
        return "public." + (name if name.isidentifier() and name.islower() else quoted(name))
