"""The connections on a transaction of the store, such as `job.tx`. See `shared_transaction.py`."""

import itertools
import sqlite3
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import apsw

from quorate.api import parse_isolation
from quorate.base.common.sql_errors import OperationalError
from quorate.kernel.errors import QuorateError
from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.locking_clauses import MAY_HAVE_CLAUSE, without_clauses
from quorate.sql.concurrent.options import LEVELS
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.databases.connection import Database
from quorate.sql.databases.errors import in_failed_transaction, to_sqlite
from quorate.sql.databases.outbox import Outbox
from quorate.sql.databases.sessions import Session
from quorate.sql.databases.shared_transaction import ENTANGLED, Share, SharedTransaction
from quorate.sql.dbapi.connection import Connection
from quorate.sql.dbapi.results import SeenResult
from quorate.sql.dbapi.statements import Statement, words_of
from quorate.sqlbase.core import with_code

# SQLite refuses these inside a transaction, or they do not belong to one.
_OUTSIDE: Final = frozenset(["vacuum", "attach", "detach", "journal_mode", "wal_checkpoint", "auto_vacuum"])


class EngineOwner(Database):
    """Has the engine that those connections use. The application never gets it."""

    def __init__(self, session: Session, cached_statements: int) -> None:
        super().__init__(session, cached_statements=cached_statements, check_same_thread=False)
        self.shared = SharedTransaction(self._driver or self.engine)
        self.numbers = itertools.count(1)
        self._outbox = Outbox(self.engine, self._file.steps)

    def check(self) -> None:
        """Raise the error of a transaction that must not be applied."""
        if self.shared.has_failed:
            raise _error(ENTANGLED)

    @property
    def in_transaction(self) -> bool:
        """Whether `end` has something to commit or to refuse."""
        return super().in_transaction or self.shared.has_failed

    def finish_rows(self, how: Callable[[RowTransaction], Any]) -> Any:
        """Like `end`, for a transaction with row locks: call a function of `concurrent.commits`."""
        with self._using():
            self.check()
            if any(share.is_aborted for share in self.shared.open_shares):
                raise in_failed_transaction()
            assert self._driver is not None, "it has a level"
            assert self._driver.tx is not None, "its transaction never ends"
            with self._running_routines(self._driver):
                return self._driver.guarded("", partial(how, self._driver.tx))

    @contextmanager
    def _running_routines(self, driver: Driver) -> Iterator[None]:
        """Fire deferred triggers, and serve the functions in repeated queries. Their own connection may be gone."""
        tx = driver.tx
        if tx is None or not self._file.has_library or not (tx.trigger_events or tx.results):
            yield
            return
        from quorate.sql.typed.driver import TypedDriver

        runtime = TypedDriver(weakref.proxy(self), driver).routines()
        if tx.trigger_events:
            runtime.fire_deferred(is_commit=True)
        yield

    def end(self) -> None:
        """Commit what is still open."""
        with self._using() as engine:
            self.check()
            if self._file.session.ticket is None and self._file.has_read:
                self._catch_up()
            if engine.in_transaction:
                engine.execute("COMMIT")
            self.shared.open_shares.clear()


class JoinedDatabase(Database):
    """One connection. It runs BEGIN, COMMIT, ROLLBACK and savepoints itself, on its share."""

    def __init__(self, owner: EngineOwner, level: str | None, **options: Any) -> None:
        self._driver, self._level = owner._driver, level
        self.name, self._file, self._outbox = owner.name, owner._file, owner._outbox
        self._owner, self._shared, self._unfinished = owner, owner.shared, owner._unfinished
        self._share: Share | None = None
        self._number, self._is_unused, self._is_in_script = next(owner.numbers), True, False
        # Whether two callers have got this object; see `open_async`.
        self._is_given_twice = False
        with owner._lock:
            timeout_s = max(self._file.session.timeout_s, 0.001)
            Connection.__init__(self, owner.engine, timeout=timeout_s, check_same_thread=False, **options)
        self._lock, self._watch = owner._lock, owner._watch
        if level is not None:
            self.isolation = level
            if self._driver is None:
                self.setconfig(apsw.SQLITE_DBCONFIG_ENABLE_FKEY)

    @property
    def isolation(self) -> str | None:
        """The level that it has asked for. The transaction has the strongest one of its connections."""
        return self._level

    @isolation.setter
    def isolation(self, level: str) -> None:
        level = parse_isolation(level)
        if self._driver is not None:
            self._driver.set_level(max(level, self._driver.level, key=LEVELS.index))
        self._level = level

    def _before_driven(self, *, is_write: bool, is_rows: bool) -> None:
        self._owner.check()
        if self._level is None:  # it keeps its guarantees beside a connection that has a level
            self._expect_pages(is_write=True)
        if is_rows:
            self._begin_implicitly()
        elif is_write:
            self._attribute_write()

    @property
    def in_transaction(self) -> bool:
        """Whether this connection has an open transaction."""
        return self._share is not None

    @property
    def _is_aborted(self) -> bool:
        return self._share is not None and self._share.is_aborted

    def _mark_aborted(self, driver: Driver) -> None:
        assert self._share is not None, "a transaction is open"
        assert driver.tx is not None, "its transaction never ends"
        if driver.tx.failure is None and not driver.tx.refusal:  # otherwise the worker repeats the handler
            self._share.is_aborted = True
            self._shared.add_entry(self._share, super()._run)  # the commit sees only the shares with an entry

    def close(self) -> None:
        """Do nothing. The connection ends with its transaction, which also commits what is still open."""

    def _end(self, how: str) -> None:
        with self._lock:
            if self._share is None and self._autocommit is not True and not self._is_pooled:
                if how == "ROLLBACK" and self._is_unused and self._shared.open_shares:
                    self._shared.has_failed = True  # `open(job.tx).rollback()` can only mean the rows of others
                self._share = Share(weakref.ref(self))  # for loose shares
            super()._end(how)

    def _adopt(self, share: Share, undone_index: int | None) -> None:
        if not self._is_pooled:
            self._shared.adopt(share, self._number, undone_index=undone_index)

    def __enter__(self) -> Any:
        self._is_unused = False
        return super().__enter__()

    def create_function(self, *args: Any, **options: Any) -> None:
        """Add a function, for all connections of the transaction."""
        with self._using():
            self._finish_cursors()  # SQLite replaces no function while a statement runs
        super().create_function(*args, **options)

    def blobopen(self, table: str, column: str, row: int, /, *, readonly: bool = False, name: str = "main") -> Any:
        """Open one value, to read or write it in pieces."""
        if not readonly:
            with self._using():
                self._attribute_write()
        return super().blobopen(table, column, row, readonly=readonly, name=name)

    def _translated(self, error: Exception) -> Exception:
        if self._shared.after_error(self._share):
            self._share = None
        return super()._translated(error)

    def _statement(self, sql: str) -> Statement:
        self._is_unused = False
        if self._level is not None and self._driver is None and MAY_HAVE_CLAUSE(sql):
            sql = without_clauses(sql)  # the transaction is serializable
        statement = super()._statement(sql)
        if not statement.is_control:
            if statement.pragma == "defer_foreign_keys" and self._share is not None:  # it lasts for one transaction
                self._shared.add_entry(self._share, super()._run)
            return statement
        self._statements.pop(sql, None)
        statement.prepare(self.engine)  # for syntax errors
        self._run(statement.text)
        return super()._statement("")

    def _before_query(self, statement: Statement, parameters: Any) -> SeenResult | None:
        self._owner.check()
        return None if self._is_in_script else super()._before_query(statement, parameters)

    def _before_write(self, statement: Statement) -> None:
        super()._before_write(statement)
        if not statement.changes_rows and (statement.pragma or statement.verb) not in _OUTSIDE:
            self._attribute_write()

    def _begin_implicitly(self) -> None:
        if not self._is_in_script and not self.in_transaction:
            super()._begin_implicitly()
            if self._share is not None and not self._is_pooled:
                self._share.loose_number = self._number
        self._attribute_write()

    def _attribute_write(self) -> None:
        self._owner.check()
        self._is_unused = False
        if self._share is not None:
            self._shared.before_write(self._share, super()._run)
        elif self._shared.open_shares:
            self._shared.before_write(share := Share(weakref.ref(self)), super()._run)
            self._shared.end(share, super()._run)

    def _run_script(self, script: str) -> None:
        self._run_each(script)

    def _run(self, sql: str) -> None:
        verb, *words = words_of(sql)
        run = super()._run
        with self._using():
            if verb == "begin":
                self._begin(is_writer=words[:1] in (["immediate"], ["exclusive"]))
            elif verb == "savepoint":
                self._owner.check()
                share = self._share = self._share or Share(weakref.ref(self), began_with_savepoint=True)
                share.savepoints += ((words[-1], self._shared.add_entry(share, run)),)
            elif verb == "release" or "to" in words:
                self._leave_savepoint(words[-1], run, is_undone=verb == "rollback")
            else:
                self._end_share(run, is_undone=verb == "rollback")

    def _begin(self, *, is_writer: bool) -> None:
        if self._share is not None:
            raise _error("cannot start a transaction within a transaction")
        if is_writer and self._driver is not None:
            self._expect_pages(is_write=True)
        elif is_writer:
            self._expect_write(is_certain=False)
            try:
                self._file.session.write_view()
            except sqlite3.Error:
                raise
            except QuorateError as cause:
                raise to_sqlite(cause) from cause
        self._share = Share(weakref.ref(self))

    def _leave_savepoint(self, name: str, run: Callable[[str], None], *, is_undone: bool) -> None:
        share = self._share
        if share is None or (place := {own: at for at, (own, _) in enumerate(share.savepoints)}.get(name)) is None:
            raise _error(f"no such savepoint: {name}")
        if is_undone:
            share.is_aborted = False
            share.savepoints = share.savepoints[: place + 1]
            self._adopt(share, share.savepoints[place][1])
            self._shared.undo(share, share.savepoints[place][1], run)
        elif place == 0 and share.began_with_savepoint:
            self._end_share(run, is_undone=False)
        else:
            share.savepoints = share.savepoints[:place]

    def _end_share(self, run: Callable[[str], None], *, is_undone: bool) -> None:
        if (share := self._share) is None:
            raise _error(f"cannot {'rollback' if is_undone else 'commit'} - no transaction is active")
        if share.is_aborted and not is_undone:
            # PostgreSQL would roll back silently. But the handler must not be acknowledged without its rows.
            self._end_share(run, is_undone=True)
            raise in_failed_transaction()
        self._adopt(share, 0 if is_undone else None)
        if not is_undone:
            self._owner.check()
        elif share.index is not None and share in self._shared.open_shares:
            # A failure is raised later: here it would hide the error that has caused the rollback.
            self._shared.has_failed |= self._is_given_twice
            self._shared.undo(share, share.index, run)
        self._shared.end(share, run)
        self._share = None
        if self._is_strict and not self._shared.open_shares:  # READ ONLY and SET LOCAL end here
            tx = self._typed.driver.tx
            tx.settings[:] = [(name, value, is_local) for name, value, is_local in tx.settings if not is_local]


def _error(text: str) -> Exception:
    return with_code(OperationalError(text), apsw.SQLITE_ERROR)
