"""A connection to a database: it takes the turn before writes, and records what queries have shown."""

import contextlib
import sqlite3
import weakref
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Any, Final

import apsw

from quorate.api import parse_isolation
from quorate.base.common.commands import needs_format
from quorate.base.common.sql_errors import OperationalError, ProgrammingError
from quorate.kernel.errors import Conflict, QuorateError, UsageError
from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.options import READ_COMMITTED, DriverOptions
from quorate.sql.concurrent.pinned_sessions import PinnedSession
from quorate.sql.databases.errors import ended, in_failed_transaction, new_encoding, to_sqlite
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.databases.keys import Step
from quorate.sql.databases.outbox import ADD, Outbox
from quorate.sql.databases.reads import catch_up, run_outside
from quorate.sql.databases.sessions import Session
from quorate.sql.databases.vfs import open_engine
from quorate.sql.databases.writers import EARLIER_FAILED, Ticket
from quorate.sql.dbapi.connection import Connection
from quorate.sql.dbapi.results import SeenResult
from quorate.sql.dbapi.statements import Statement, words_of
from quorate.sqlbase.core import SQLITE, formats, split_script
from quorate.workers.app import App

# For statements that SQLite has marked as not read-only.
_SCHEMA_VERBS: Final = ("create", "drop", "alter", "analyze", "reindex")
_JOURNAL_PRAGMAS: Final = ("journal_mode", "wal_checkpoint")
# Inside a transaction, SQLite ignores or refuses a new value for these.
_OUTSIDE_PRAGMAS: Final = ("page_size", "synchronous", "temp_store")
# Two calls of `nextval` wait for each other briefly, which a short `lock_timeout` must not turn into an error.
_SEQUENCE_TIMEOUT_S: Final = 5.0
_TEMPORARY: Final = "SELECT 1 FROM temp.sqlite_schema LIMIT 1"


class Database(Connection):
    """A connection to a database in the cluster. It behaves as `sqlite3.Connection`."""

    _app: App | None = None
    # Whether SQLAlchemy has it, which rolls back without being asked to.
    _is_pooled = False
    _is_in_script = False
    _driver: Driver | None
    # For a typed connection: the types that models have for the columns of old tables, and "C" for the order of bytes
    # in new ones.
    _type_hints: Callable[[str, str], str | None] | None = None
    _text_collation = ""
    _time_zone = ""
    _is_strict = False

    def __init__(self, session: Session, *, cached_statements: int = 128, **options: Any) -> None:
        self.name, self._cached_statement_count = session.store.name, cached_statements
        self._file, self._watch = DatabaseFile(session), session.attendance
        self._outbox: Outbox | None = None
        self._unfinished = weakref.WeakSet()
        engine = open_engine(self._file, cached_statements)
        if isinstance(session, PinnedSession):
            self._driver = Driver(engine, self._file, session)
        self._file.on_library = partial(_install_functions, weakref.ref(self._driver) if self._driver else None)
        # The session waits for other writers. SQLite's own timeout only has to allow one more attempt.
        super().__init__(engine, timeout=max(session.timeout_s, 0.001), **options)

    def _become_typed(self) -> None:
        from quorate.sql.typed.driver import TypedDriver

        if self._driver is None:
            raise UsageError(
                "this transaction already has a connection without an isolation level; "
                'open that one with isolation="read committed", or after this one'
            )
        with self._using():
            self._file.install_library()
        self._typed = TypedDriver(weakref.proxy(self), self._driver)

    def _become_strict(self) -> None:
        """Make a typed connection a session of PostgreSQL: errors abort transactions, and `now()` is the cluster's."""
        self._is_strict = True
        self._typed.driver.companion.has_cluster_time = True
        self._typed.driver.space.has_wide_locks = False

    @property
    def _is_aborted(self) -> bool:
        """Whether the open transaction accepts nothing but a rollback."""
        return self._driver is not None and self._driver.tx is not None and self._driver.tx.failure is not None

    def _after_failure(self, error: BaseException) -> None:
        # psycopg refuses unsuitable parameters itself, so its transaction never sees them.
        is_of_caller = isinstance(error, ProgrammingError) and not hasattr(error, "sqlstate")
        if self._is_strict and not is_of_caller:
            self._abort()

    def _abort(self) -> None:
        """Fail the open transaction, if there is one."""
        driver = self._typed.driver
        if self._refusal is not None or not self.in_transaction or driver.is_running:
            return
        if self._is_aborted:  # as after a deadlock, for which the driver has released only the rows
            self._typed.release_undone_locks()
        else:
            self._mark_aborted(driver)

    def _mark_aborted(self, driver: Driver) -> None:
        tx = driver.tx
        assert tx is not None, "a transaction is open"
        if tx.refusal:  # it was ended from outside, and even COMMIT must say so
            return
        try:
            # Others need not wait for the rollback. If this fails, that releases the locks.
            with contextlib.suppress(sqlite3.Error, apsw.Error):
                driver.guarded("", partial(tx.roll_back_to, len(tx.savepoints) - 1))
                self._typed.release_undone_locks()
        finally:
            tx.failure = in_failed_transaction()

    def _catalog(self) -> Any:
        """Return the current `Catalog` of a typed connection."""
        with self._using():
            return self._typed.catalog()

    @property
    def isolation(self) -> str | None:
        """The level of its transactions; None if it was opened without one, and writes with the turn."""
        return None if self._driver is None else self._driver.level

    @isolation.setter
    def isolation(self, level: str) -> None:
        if self._driver is None:
            raise ProgrammingError("this connection has no isolation level; pass `isolation` when you open it")
        self._driver.set_level(parse_isolation(level))

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        engine = self._opened()
        return engine.in_transaction if self._driver is None else self._driver.in_transaction

    def interrupt(self) -> None:
        """Abort the statement that is running. Any thread may call this."""
        if self._driver is None:
            super().interrupt()
        else:
            self._opened()
            self._driver.clock.is_interrupted = True

    def close(self) -> None:
        """Close the connection. An open transaction is rolled back."""
        if self._driver is not None and self._refusal is None:
            with self._using():
                self._driver.close()
        super().close()

    def _before_driven(self, *, is_write: bool, is_rows: bool) -> None:
        if is_rows and not self._is_in_script:
            self._begin_implicitly()

    @property
    def _has_old_client(self) -> bool:
        """Whether it was opened on an app that now uses another client."""
        db = self._file.session.store.pages.db
        return self._app is not None and (db.is_closed or self._app.sync._inner is not db)

    def _translated(self, error: Exception) -> Exception:
        if self._typed is not None and self._refusal is None:
            error = self._typed.translated(error)
        if self._has_old_encoding(error):
            return new_encoding(is_renewed=self._renew_engine())
        failure = self._file.take_failure()
        self._file.reads.depends_on_schema |= isinstance(error, apsw.SQLError) and failure is None
        if failure is None:
            # An error is a result too: a caller may now rely on the row that was in the way.
            return self._lost_base() or super()._translated(error)
        if self._file.level == apsw.SQLITE_LOCK_NONE:
            self._file.session.unconfirmed = None
        if not isinstance(failure, Exception):
            raise failure
        return failure

    # An engine of SQLite keeps the first text encoding that it has read. An import or a restore can bring another.

    def _has_old_encoding(self, error: BaseException) -> bool:
        return len(self._file.encodings) > 1 and isinstance(error, apsw.SQLError) and "text encoding" in str(error)

    def _may_repeat(self, error: BaseException) -> bool:
        if not self._has_old_encoding(error):
            return False
        log, is_implied = self._file.reads, self._file.pragmas.is_transaction_implied
        controls = log.controls if self.engine.in_transaction else []
        if (controls and not log.is_repeatable) or self._file.steps or not self._renew_engine(begins=False):
            return False
        for text in controls:
            self._run(text)
        self._file.pragmas.is_transaction_implied = is_implied
        return True

    def _renew_engine(self, *, begins: bool = True) -> bool:
        """Continue on a new engine with the same settings. Return False if that would lose local tables."""
        old = self._file
        old.take_failure()
        if (
            self._driver
            or old.session.is_joined
            or len(self.engine.db_names()) > 2
            or self.engine.db_filename("temp") is not None
        ):
            return False
        settings = old.pragmas.settings | {"foreign_keys": self.engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1)}
        self.engine.close()
        self._file, self._outbox = DatabaseFile(old.session), None
        self._file.on_library = old.on_library
        engine = open_engine(self._file, self._cached_statement_count)
        engine.set_busy_timeout(int(min(max(old.session.timeout_s * 1000, 1), 2**31 - 1)))
        for name, value in settings.items():
            engine.pragma(name, value)
        self._replace_engine(engine)
        if begins and self._autocommit is False:
            self._run("BEGIN")
        return True

    # A writer may begin on top of commits that are in progress. It can write and commit without waiting for them,
    # because it fails if they do. But the application gets no row, count or error before they have happened.

    def _lost_base(self) -> Exception | None:
        """Wait for those commits. If one has failed, return an error, and do so until the transaction has ended."""
        session = self._file.session
        if session.unconfirmed is None or session.has_committed_base(session.unconfirmed):
            session.unconfirmed = None
            return None
        if self._file.level <= apsw.SQLITE_LOCK_SHARED:  # no commit would notice it
            if self.engine.in_transaction:
                self.engine.execute("ROLLBACK")
            session.unconfirmed = None
        return _base_failure()

    def _confirm_base(self) -> None:
        if (error := self._lost_base()) is not None:
            raise error

    def _confirm_counts(self, ticket: Ticket) -> None:
        if not self._file.session.has_committed_base(ticket):
            raise _base_failure()

    def _after_write(self, statement: Statement) -> Callable[[], None] | None:
        if (ticket := self._file.session.unconfirmed) is None or statement.is_control:
            return None
        if statement.changes_rows and not statement.columns:
            return partial(self._confirm_counts, ticket)
        self._confirm_base()
        return None

    def _after_many(self) -> None:
        self._file.expects_write = False  # there may have been no item
        self._confirm_base()

    @property
    def total_changes(self) -> int:
        """The number of rows that this connection has inserted, updated or deleted."""
        count = super().total_changes
        self._confirm_base()
        return count - (0 if self._driver is None else self._driver.space.uncounted)

    def _statement(self, sql: str) -> Statement:
        statement = super()._statement(sql)
        if statement.pragma not in _OUTSIDE_PRAGMAS or self._driver is not None:
            return statement
        engine, file = self.engine, self._file
        is_implied = file.pragmas.is_transaction_implied and engine.in_transaction
        if is_implied or statement.pragma == "page_size":  # SQLite expects to have read it when it opened the file
            engine.pragma("schema_version")
        if is_implied and engine.txn_state() == apsw.SQLITE_TXN_READ:
            self._finish_cursors()
            if run_outside(engine, file, statement.text):
                return super()._statement("")
        return statement

    def _run(self, sql: str) -> None:
        if self._driver is not None:
            with self._using():
                if self._is_strict and sql == "COMMIT" and self._is_aborted:
                    sql = "ROLLBACK"
                self._trace(sql, ())
                self._driver.control(sql)
            return
        if sql in ("BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"):
            self._file.session.attendance.note_begin(sql)
            self._expect_write(is_certain=True)
        self._before_control(sql)
        super()._run(sql)

    def _before_control(self, sql: str) -> None:
        file = self._file
        if not self.engine.in_transaction:
            file.reads.controls.clear()
            file.pragmas.is_transaction_implied = False
            if file.level == apsw.SQLITE_LOCK_NONE and not file.session.is_joined:
                file.reads.clear()
        elif file.session.unconfirmed is not None:
            words = list(words_of(sql))
            if words[0] == "rollback" and "to" not in words:
                file.session.unconfirmed = None
        file.reads.add_control(sql)

    def _before_query(self, statement: Statement, parameters: Any) -> SeenResult | None:
        file = self._file
        if statement.is_control:
            self._before_control(statement.text)
            return None
        self._check_not_ended()
        if file.session.unconfirmed is not None:
            self._confirm_base()
        if statement.reads_content and file.level <= apsw.SQLITE_LOCK_SHARED:
            return file.reads.add_query(statement.text, parameters)
        return None

    def _volatile(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        return (self._file.reads if self._driver is None else self._driver.calls).recorded(name, function)

    def _check_not_ended(self) -> None:
        if why := self._file.session.attendance.refusal:
            raise ended(why)

    def _before_write(self, statement: Statement) -> None:
        self._check_not_ended()
        if statement.changes_rows or statement.verb in ("begin", "with"):
            self._expect_write(is_certain=True)
        elif _changes_schema(statement):
            self._expect_write(is_certain=False)
            self._file.reads.depends_on_schema = True  # with IF EXISTS, it may only read
        elif statement.pragma not in _JOURNAL_PRAGMAS:
            self._file.reads.is_repeatable = False
        if statement.is_control:
            self._before_control(statement.text)
        super()._before_write(statement)

    def _expect_write(self, *, is_certain: bool) -> None:
        file = self._file
        if file.level > apsw.SQLITE_LOCK_SHARED:
            return
        if self._has_local_tables():
            file.reads.is_repeatable = False  # the statement may write only an attached or temporary table
            return
        if file.session.is_joined:
            if file.has_read and not file.session.ticket:
                self._catch_up()
        elif file.level == apsw.SQLITE_LOCK_SHARED:
            self._catch_up()
        file.expects_write = is_certain and file.level == apsw.SQLITE_LOCK_NONE

    def _has_local_tables(self) -> bool:
        engine = self.engine
        if len(engine.db_names()) > 2:
            return True
        try:
            return engine.db_filename("temp") is not None and bool(engine.execute(_TEMPORARY).fetchall())
        except apsw.Error:  # an authorizer may refuse it
            return True

    def _finish_cursors(self) -> None:
        if self._driver is not None:
            self._driver.space.finish_queries()
        for cursor in list(self._unfinished or ()):
            cursor._buffer()

    def _catch_up(self) -> None:
        try:
            catch_up(self.engine, self._file, self._finish_cursors)
        except sqlite3.Error:
            raise
        except QuorateError as cause:
            raise to_sqlite(cause) from cause

    def _run_each(self, script: str) -> None:
        self._is_in_script = True
        try:
            # A typed connection takes a script whole, as one transaction.
            for text in split_script([script], SQLITE) if self._typed is None else [script]:
                for _ in self.execute(text):
                    pass
        finally:
            self._is_in_script = False

    def _run_script(self, script: str) -> None:
        if self._driver is not None:
            self._run_each(script)
            return
        self._watch.start(script)
        try:
            super()._run_script(script)
        finally:
            self._watch.stop()
            if self.engine.in_transaction:
                self._file.reads.is_repeatable = False
        if self._file.level == apsw.SQLITE_LOCK_NONE:
            self._file.session.unconfirmed = None

    def _expect_pages(self, *, is_write: bool) -> None:
        if self._driver is not None:
            with self._using():
                self._driver.guarded("", partial(self._driver.expect_pages, is_write=is_write))

    def _before_reading_pages(self) -> None:
        self._expect_pages(is_write=False)
        with self._using():
            self._confirm_base()
            self._file.reads.is_repeatable = False

    def _before_copy_of(self, source: apsw.Connection, name: str) -> None:
        try:
            mark = source.pragma("application_id", schema=name)
        except apsw.Error:  # the copy waits for a lock, and reports anything else in the words of sqlite3
            return
        try:
            if mark == formats.EXTENDED_MARK and self._file.session.cluster_format() < 5:
                raise OperationalError(needs_format("a database of SQL format 3", 5).text)
        except QuorateError as cause:
            raise to_sqlite(cause) from None

    def blobopen(self, table: str, column: str, row: int, /, *, readonly: bool = False, name: str = "main") -> Any:
        """Open one value, to read or write it in pieces."""
        self._expect_pages(is_write=True)  # a transaction cannot move to another version while a blob is open
        blob = super().blobopen(table, column, row, readonly=readonly, name=name)
        if self._driver is None:
            self._before_reading_pages()
        return blob

    def _join(self, step: Step) -> None:
        """Add the commands of a service to the open transaction, as an INSERT would add a row."""
        with self._using() as engine:
            if self._driver is not None:
                if self._is_strict and self._is_aborted:
                    raise in_failed_transaction()
                self._begin_implicitly()
                self._driver.join(step)
                return
            self._outbox = self._outbox or Outbox(engine, self._file.steps)
            self._outbox.waiting.append(step)
            try:
                self._expect_write(is_certain=True)
                self._begin_implicitly()
                engine.execute(ADD)
            finally:
                self._outbox.waiting.clear()


def _install_functions(driven: weakref.ref[Driver] | None, file: DatabaseFile) -> None:
    from quorate.sql.typed.commit_orphans import CommitOrphans
    from quorate.sql.typed.connection_functions import ConnectionFunctions

    session = file.session

    def connect() -> Database:
        timeout_s = max(session.timeout_s, _SEQUENCE_TIMEOUT_S)
        other = PinnedSession(session.runner, session.store, timeout_s, DriverOptions(READ_COMMITTED))
        return Database(other, isolation_level=None, check_same_thread=False)

    driver = driven() if driven else None
    functions = ConnectionFunctions(file.engine, session, driver, connect)
    if driver is not None:
        driver.companion = functions
    else:
        file.commit_check = CommitOrphans(file.engine)


def _changes_schema(statement: Statement) -> bool:
    if statement.verb in _SCHEMA_VERBS:
        return not {"temp", "temporary"}.intersection(islice(words_of(statement.text), 2))
    return bool(statement.pragma) and statement.reads_content


def _base_failure() -> Exception:
    error = to_sqlite(Conflict(EARLIER_FAILED), is_commit=True)
    assert isinstance(error, Exception), "a conflict stays an ordinary error"
    return error
