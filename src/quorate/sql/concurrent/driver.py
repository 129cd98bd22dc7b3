"""Runs the statements of a connection that has an isolation level.

Queries read a version without locks. Writes and locking queries go through `write_scopes.py`. A change of the schema
begins a branch (`branches.py`). Anything else needs the turn of the database, as on a connection without a level.
"""

import sqlite3
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, Protocol, TypeVar

import apsw

from quorate.base.common.sql_errors import NotSupportedError, OperationalError, ProgrammingError, SerializationFailure
from quorate.client import fork_count
from quorate.kernel.errors import QuorateError, UsageError
from quorate.sql.concurrent import commits, kept_steps
from quorate.sql.concurrent.estimates import Estimates
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.item_batches import ItemBatches
from quorate.sql.concurrent.kinds import Control, StatementKind, control_of, kind_of
from quorate.sql.concurrent.limits import StatementClock
from quorate.sql.concurrent.lockless_statements import run_nested_query, run_setting, start_query
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.pinned_sessions import PinnedSession
from quorate.sql.concurrent.query_versions import show_alone, show_in, wait_on_branch
from quorate.sql.concurrent.temporary_tables import are_independent
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.concurrent.write_scopes import ScopedWrite, WriteScope
from quorate.sql.databases.errors import aborted, ended, to_sqlite
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.databases.keys import Step
from quorate.sql.databases.read_log import ReadLog
from quorate.sql.dbapi.results import Outcome, SeenResult
from quorate.sql.dbapi.statements import Statement
from quorate.sqlbase.core import Head, messages, with_code

T = TypeVar("T")

_CHECK_STEP_COUNT: Final = 20_000
_NOTHING: Final = Outcome((), ())


class Driven(Protocol):
    """What the driver needs of the connection that a statement comes from."""

    def _before_driven(self, *, is_write: bool, is_rows: bool) -> None: ...
    def _has_local_tables(self) -> bool: ...
    def _trace(self, text: str, parameters: Any) -> None: ...


class Companion(Protocol):
    """State of the connection that follows its statements and transactions."""

    def begin_statement(self, driver: "Driver") -> None:
        """Raise an error if the statement must not run."""

    def fire_deferred(self) -> None:
        """Run the triggers that wait for the commit."""

    def before_commit(self, driver: "Driver") -> None:
        """Add steps to a transaction that has written."""

    def end_transaction(self) -> None:
        """Handle the end of a transaction, or of a statement outside of one."""

    def close(self) -> None:
        """Release everything."""

    def abandon(self, *, is_final: bool) -> None:
        """Release what the transaction has, or else everything. Any thread may call it."""


class Driver:
    """The part of one connection, or of all connections on one transaction of the store."""

    def __init__(self, engine: apsw.Connection, file: DatabaseFile, session: PinnedSession) -> None:
        options = session.options
        self.tx: RowTransaction | None = None
        self.companion: Companion | None = None
        self.level = options.level
        # What SET has said, once that is committed. See `RowTransaction.settings`.
        self.settings: dict[str, str | None] = {}
        self.space = Workspace(engine, file, session)
        self._estimates = Estimates(self.space)
        self.clock = StatementClock(session.store.presence.now, options.statement_timeout_s)
        self.calls = ReadLog()
        self.idle_timeout_s = options.idle_timeout_s
        # `LockRequest.parent` for its next transaction.
        self.parent = b""
        self._is_joined = options.is_joined
        self.is_running = False
        # The running `executemany`, and whether an error of the latest write undoes exactly that write.
        self._batches: ItemBatches | None = None
        self._is_undoable = False
        engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1)
        engine.set_progress_handler(self.clock.is_over, _CHECK_STEP_COUNT, id=Driver)
        file.pragmas.is_transaction_implied = True
        if self._is_joined:
            self._begin()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if is_finalizing():  # modules have lost their globals, and no thread can send a request; the leases expire
            return
        if self.tx is not None:
            self.abandon("the connection was dropped")
        if self.companion is not None:
            self.companion.abandon(is_final=True)

    def abandon(self, why: str) -> None:
        """Release everything without using SQLite. Any thread may call it."""
        session, tx = self.space.session, self.tx
        if tx is not None:
            tx.refusal = tx.refusal or why
            if tx.holder is not None:
                tx.holder.abandon(why)
        session.release()
        if self.companion is not None:
            self.companion.abandon(is_final=self._is_joined)

    @property
    def in_transaction(self) -> bool:
        """Whether the application has begun one. On a transaction of the store, that is a savepoint."""
        return self.tx is not None and (not self._is_joined or bool(self.tx.savepoints))

    # -- statements --------

    def execute(self, connection: Driven, statement: Statement, parameters: Any) -> Outcome:
        """Run one statement."""
        self._flush_items()
        return self._execute(connection, statement, [parameters])

    def execute_together(self, connection: Driven, statement: Statement, items: Sequence[Any]) -> Outcome:
        """Run a statement for some items at once."""
        self._flush_items()
        return self._execute(connection, statement, items)

    def execute_many(self, connection: Driven, statement: Statement, items: Iterable[Any]) -> int:
        """Run a statement for each item, with one request for many of them. Return the number of changed rows."""
        if kind_of(statement) not in (StatementKind.WRITE, StatementKind.SCHEMA, StatementKind.OTHER):
            raise ProgrammingError("executemany() can only execute DML statements.")
        self._flush_items()
        outer = self._batches
        batches = self._batches = ItemBatches(
            lambda some: self._execute(connection, statement, some).changed_count, lambda: self._is_undoable
        )
        try:
            batches.run_all(items)
        finally:
            self._batches = outer
        return batches.changed_count if statement.changes_rows else -1

    def _flush_items(self) -> None:
        if self._batches is not None:
            self._batches.flush()

    def _execute(self, connection: Driven, statement: Statement, items: Sequence[Any]) -> Outcome:
        kind = kind_of(statement)
        if self.is_running:  # from a function of the application
            if kind is not StatementKind.QUERY:
                raise NotSupportedError("a function that SQL calls can only run queries on the same connection")
            return run_nested_query(self.space, statement, items)
        if kind is StatementKind.CONTROL:
            connection._trace(statement.text, ())
            self.control(statement.text)
            return _NOTHING
        is_rows = kind in (StatementKind.WRITE, StatementKind.LOCKING)
        connection._before_driven(is_write=kind not in (StatementKind.QUERY, StatementKind.SETTING), is_rows=is_rows)
        for parameters in items:
            connection._trace(statement.text, parameters)
        if self.companion is not None:
            self.companion.begin_statement(self)
        self.clock.start(is_schema_change=kind in (StatementKind.SCHEMA, StatementKind.OTHER))
        return self.guarded(statement.shown, partial(self._dispatch, connection, statement, kind, items))

    def guarded(self, text: str, work: Callable[[], T]) -> T:
        """Do some work of the open transaction, if any, and deal with its errors."""
        self._check_process()
        if self.space.file.level and not (self.space.pending or self.space.engine.in_transaction):
            raise ProgrammingError("close the open blob first, or open it inside a transaction")
        self.is_running, holder = True, None
        try:
            if (tx := self.tx) is not None:
                holder = tx.locks
                holder.statement, holder.idle_since_ns = text or holder.statement, None
                self._check_usable(tx)
            return work()
        except BaseException as error:
            if (replacement := self._on_error(error)) is error:
                raise
            raise replacement from replacement.__cause__
        finally:
            self.is_running = False
            self.clock.stop()
            self.space.sequences.of_statement.clear()
            if holder is not None:
                holder.idle_since_ns = self.clock.now()
                if tx is not None and (why := tx.refusal or holder.refusal) and tx is self.tx:
                    self.abandon(why)
            if self.tx is None:
                if holder is None:  # otherwise `_end` has just done this
                    self.space.clear()
                    if self.companion is not None:
                        self.companion.end_transaction()
                self.space.file.engine_cache.note_idle(self.space.engine)

    def _check_process(self) -> None:
        session, tx = self.space.session, self.tx
        if session.store.fork_count != fork_count():
            if tx is not None and (self._is_joined or tx.has_turn or (tx.holder and tx.holder.held)):
                raise to_sqlite(UsageError("this transaction began before fork(), and belongs to the parent process"))
            session._leave_parent()
            if tx is not None:
                tx.holder = None

    def _check_usable(self, tx: RowTransaction) -> None:
        if why := tx.refusal or (tx.holder and tx.holder.refusal):
            raise ended(why)
        if tx.failure is not None:
            raise aborted(tx.failure)

    def _on_error(self, error: BaseException) -> BaseException:
        """Return the error for the application, and leave the transaction as that error says."""
        tx, space = self.tx, self.space
        error = space.file.take_failure() or (to_sqlite(error) if isinstance(error, QuorateError) else error)
        if isinstance(error, apsw.InterruptError):
            try:
                self.clock.check()
            except sqlite3.Error as cause:
                error = cause
        self.clock.stop()
        if isinstance(error, SerializationFailure) and tx is not None and tx.holder is not None:
            error._transaction = tx.holder.id
        if tx is None or tx.failure is not None or tx.refusal:
            return error
        if isinstance(error, (sqlite3.Error, apsw.Error)):
            kept_steps.keep_after_error(tx)
        if (tx.writes_pages and not space.engine.in_transaction) or space.temporary.are_lost:
            if isinstance(error, apsw.ConstraintError) and not self._is_joined:  # OR ROLLBACK
                self._end()
            else:
                self.abandon(f"the transaction was rolled back after an error: {error}")
        elif isinstance(error, SerializationFailure):
            tx.failure = type(error)(str(error))  # without the frames, which refer to the connection
            tx.roll_back_to(len(tx.savepoints) - 1)
        return error

    def _dispatch(self, connection: Driven, statement: Statement, kind: StatementKind, items: Sequence[Any]) -> Outcome:
        tx, space = self.tx, self.space
        is_plain = space.engine.authorizer is None
        space.temporary.exist = is_plain and connection._has_local_tables()
        if space.temporary.exist:
            is_plain = len(space.engine.db_names()) <= 2 and are_independent(space.schema_of("temp"))
        if kind is not StatementKind.QUERY or statement.pragma:
            space.file.engine_cache.shrink(space.engine)
        if kind is StatementKind.QUERY:
            return self._query(
                statement, items[0], knows_tables=is_plain and not statement.pragma and statement.verb != "explain"
            )
        if kind is StatementKind.SETTING:
            return run_setting(space, tx, statement)
        if tx is None and is_plain and kind is not StatementKind.OTHER:
            return self._alone(statement, kind, items)
        if tx is None and statement.verb == "vacuum" and space.sequences.includes_ids:
            self._store_given_ids()
        return self._write(statement, items, is_plain=is_plain)

    def _store_given_ids(self) -> None:
        """Do what `branch_ids.py` asks for in a transaction of its own, because VACUUM cannot be part of one."""
        tx = self._begin()
        try:
            tx.take_turn()
            self._commit(tx)
        finally:
            self._end()

    def expect_pages(self, *, is_write: bool) -> None:
        """Prepare for SQLite to read or write anything."""
        tx, space = self.tx, self.space
        space.finish_queries()
        if tx is not None and tx.branch is not None:
            tx.branch.lock({messages.DATABASE: messages.WRITE} if is_write or tx.branch.locks_reads else {})
        elif tx is not None and not tx.has_turn:
            if is_write:
                tx.take_turn()
            else:
                tx.show_current()
                space.need()
                if tx.level != READ_COMMITTED:
                    tx.note_result((messages.DATABASE,), None)
        if is_write:
            space.session.store.latest = (Head(), 0)
        space.forget_schema()

    def _query(self, statement: Statement, parameters: Any, *, knows_tables: bool) -> Outcome:
        tx, space, text = self.tx, self.space, statement.text
        seen: SeenResult | None = None
        known_text = text if knows_tables else ""
        if tx is None and statement.reads_content:
            show_alone(space, self._holder_factory(), known_text, parameters)
            self._estimate_for(statement)
        elif tx is not None and tx.branch is not None:
            if statement.reads_content:
                tx.maybe_lock_for(known_text, parameters if knows_tables else ())
                wait_on_branch(tx, tx.branch, known_text, parameters)
        elif tx is not None and not tx.has_turn and (statement.reads_content or tx.level != READ_COMMITTED):
            show_in(tx, known_text, parameters)
            self._estimate_for(statement)
            if tx.level != READ_COMMITTED and statement.reads_content:
                space.check_schema()
                seen = self.calls.add_query(text, parameters)
                repeat = None if seen is None else partial(seen.is_repeated_by, space.engine)
                if knows_tables:
                    plan = space.plans.reads_of(space.engine, text, parameters)
                    tx.note_result(plan.tables, None if plan.reads_temporary else repeat, seen)
                else:
                    tx.note_result((messages.DATABASE,), repeat, seen)
        if statement.reads_content:
            space.check_schema()
            if not statement.pragma:
                space.file.engine_cache.enlarge(space.engine, space.head.size_bytes)
        if statement.pragma == "page_size":
            space.engine.pragma("schema_version")
        return start_query(space, self.clock, statement, parameters, seen)

    def _estimate_for(self, statement: Statement) -> None:
        if self._estimates.want(statement.planned_tables, self.space.head, self.tx):
            self._estimates.refresh()

    def _alone(self, statement: Statement, kind: StatementKind, items: Sequence[Any]) -> Outcome:
        tx = self._begin()
        tx.locks.statement = statement.shown
        tx.may_rebuild = False
        if kind is StatementKind.SCHEMA:
            tx.level = READ_COMMITTED
        try:
            outcome = self._write(statement, items, is_plain=True)
        except apsw.ConstraintError:
            # OR FAIL keeps the earlier rows.
            if (tx.writes_pages or self.space.temporary.has_changes) and self.space.engine.in_transaction:
                self._commit(tx)
            raise
        else:
            self._commit(tx)
        finally:
            self._end()
        return outcome

    def _write(self, statement: Statement, items: Sequence[Any], *, is_plain: bool) -> Outcome:
        self._is_undoable = False
        write = ScopedWrite(self.space, self.tx, statement, items, is_plain=is_plain)
        if write.scope is WriteScope.ROWS:
            try:
                outcome = write.maybe_run_on_rows(self.clock, self._estimates)
            finally:
                self._is_undoable = write.is_undoable
                if write.has_rolled_back:
                    self._roll_back()
            if outcome is not None:
                return outcome
        if write.scope is WriteScope.TABLES:
            write.lock_tables()
        if write.scope is WriteScope.DATABASE:
            self.expect_pages(is_write=True)
        return write.run_without_log()

    def join(self, step: Step) -> None:
        """Add the commands of a service to the open transaction, or commit them."""

        def add() -> None:
            is_alone = self.tx is None
            (tx := self.tx or self._begin()).steps.append(step)
            if is_alone:
                self._commit(tx)

        self.guarded("", add)

    # -- transactions --------

    def control(self, text: str) -> None:
        """Run a statement that begins or ends a transaction, or is about a savepoint."""
        self._flush_items()
        control, tx = control_of(text), self.tx
        if self.is_running:
            raise _error("a function that SQL calls cannot begin or end a transaction")
        if control.verb == "begin":
            self._on_begin(control)
        elif control.verb == "savepoint":
            if tx is None:
                (tx := self._begin()).began_with_savepoint = True
            self._check_usable(tx)
            tx.add_savepoint(control.name)
        elif control.verb in ("release", "rollback to"):
            self._on_savepoint(control)
        elif tx is None or not self.in_transaction:
            raise _error(f"cannot {control.verb} - no transaction is active")
        elif control.verb == "rollback":
            self._roll_back()
        elif control.verb == "commit":
            self._on_commit(tx)
        elif tx.has_snapshot and control.level != tx.level:
            raise _error("SET TRANSACTION ISOLATION LEVEL must come before the first query")
        else:
            tx.level = control.level

    def set_level(self, level: str) -> None:
        """Choose the level of later transactions, and of an open one that has not read yet."""
        if (tx := self.tx) is not None and level != tx.level:
            if tx.has_snapshot:
                raise ProgrammingError(f"the open transaction is {tx.level}, and cannot become {level}")
            tx.level = level
        self.level = level

    def _holder_factory(self) -> Callable[[], LockHolder]:
        return partial(LockHolder, self.space.session, self.clock, self.idle_timeout_s, self.parent)

    def _begin(self) -> RowTransaction:
        self.tx = RowTransaction(self.space, self.level, self.calls, self._holder_factory())
        return self.tx

    def _on_begin(self, control: Control) -> None:
        if self.in_transaction:
            raise _error("cannot start a transaction within a transaction")
        if self.tx is None:
            self._begin().level = control.level or self.level
        else:
            self._check_usable(self.tx)
            self.tx.add_savepoint("")
        if control.needs_turn:
            self.clock.start()
            try:
                self.guarded("BEGIN IMMEDIATE", partial(self.expect_pages, is_write=True))
            except BaseException:
                self._roll_back()
                raise

    def _on_savepoint(self, control: Control) -> None:
        tx = self.tx
        number = {one.name: at for at, one in enumerate(tx.savepoints if tx else ())}.get(control.name)
        if tx is None or number is None:
            raise _error(f"no such savepoint: {control.name}")
        if control.verb == "rollback to":
            tx.failure = None
            self.guarded("", partial(tx.roll_back_to, number))
        elif number == 0 and tx.began_with_savepoint:
            self._on_commit(tx)
        else:
            self._check_usable(tx)
            tx.release_savepoint(number)

    def _on_commit(self, tx: RowTransaction) -> None:
        if self._is_joined:
            self._check_usable(tx)
            tx.release_savepoint(0)
            return
        try:
            if tx.trigger_events and self.companion is not None:
                self._check_usable(tx)
                self.companion.fire_deferred()
            if tx.holder is not None:
                self.guarded("", partial(self._commit, tx))
        finally:
            self._end()

    def before_commit(self) -> None:
        """Add what a transaction that has written requires."""
        if self.companion is not None and self.tx is not None and (self.space.log or self.tx.writes_pages):
            self.companion.before_commit(self)

    def _commit(self, tx: RowTransaction) -> None:
        self.clock.stop()
        self.before_commit()
        try:
            commits.commit(tx)
            self.space.temporary.is_committed = True
            self.settings.update((name, value) for name, value, is_local in tx.settings if not is_local)
        except QuorateError as cause:
            error = to_sqlite(cause, is_commit=True)
            raise error from error.__cause__
        finally:
            self._end()

    def _roll_back(self) -> None:
        tx = self.tx
        if not self._is_joined:
            self._end()
        elif tx is not None and tx.savepoints:
            tx.failure = None
            tx.roll_back_to(0)
            tx.release_savepoint(0)

    def _end(self) -> None:
        try:
            if self.tx and self.space.sequences.may_have_moved and self.space.session.store.fork_count == fork_count():
                kept_steps.keep_at_end(self.tx)
        finally:
            self._release_all()

    def _release_all(self) -> None:
        tx, self.tx = self.tx, None
        if tx is not None:
            try:
                self.calls.clear()
                self.space.clear()
            finally:
                if tx.writes_pages:
                    self.space.forget_schema()
                if tx.holder is not None:
                    tx.holder.end()
                if self.companion is not None:
                    self.companion.end_transaction()

    def close(self) -> None:
        """Roll back before the connection closes."""
        self.space.pending.clear()
        self._end()
        if self.companion is not None:
            self.companion.close()


def _error(text: str) -> Exception:
    return with_code(OperationalError(text), apsw.SQLITE_ERROR)
