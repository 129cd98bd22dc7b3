"""Opens, lists and drops databases."""

import re
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import apsw

from quorate import client
from quorate.api import (
    App,
    SyncDatabase,
    SyncRangeKeyspace,
    SyncRangeTransaction,
    SyncTransaction,
    parse_url,
    shared_client,
)
from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import OperationError, QuorateError, UsageError
from quorate.sql import dbapi
from quorate.sql.databases.errors import stale_snapshot, to_sqlite
from quorate.sql.databases.file import UNREPEATABLE, DatabaseFile
from quorate.sql.databases.joined import JoinedSession, Participant
from quorate.sql.databases.keys import Step
from quorate.sql.databases.outbox import ADD, Outbox
from quorate.sql.databases.reads import catch_up
from quorate.sql.databases.sessions import Runner, Session
from quorate.sql.databases.store import cache_of, list_names, store_of
from quorate.sql.databases.vfs import open_engine
from quorate.sql.dbapi.statements import Statement

T = TypeVar("T")
Source: TypeAlias = App | SyncDatabase | SyncRangeKeyspace | SyncTransaction | SyncRangeTransaction | str

# For statements that SQLite has marked as not read-only.
_WRITE: Final = re.compile(r"\s*(?:begin|with)\b", re.IGNORECASE)
_SCHEMA_CHANGE: Final = re.compile(r"\s*(?:create(?!\s+temp)|drop|alter)\b", re.IGNORECASE)
_TEMPORARY: Final = "SELECT 1 FROM temp.sqlite_schema LIMIT 1"


class Database(dbapi.Connection):
    """A connection to a database in the cluster. It behaves as `sqlite3.Connection`."""

    _app: App | None = None

    def __init__(self, session: Session, *, cached_statements: int = 128, **options: Any) -> None:
        self.name = session.store.name
        self._file = DatabaseFile(session)
        self._outbox: Outbox | None = None
        self._reads, self._unfinished = self._file.reads, weakref.WeakSet()
        # The session waits for other writers. SQLite's own timeout only has to allow one more attempt.
        super().__init__(open_engine(self._file, cached_statements), timeout=max(session.timeout_s, 0.001), **options)

    @property
    def _has_old_client(self) -> bool:
        """Whether it was opened on an app that now uses another client."""
        db = self._file.session.store.pages.db
        return self._app is not None and (db.is_closed or self._app.sync._inner is not db)

    def _translated(self, error: Exception) -> Exception:
        failure = self._file.take_failure()
        if isinstance(error, apsw.ConstraintError):
            self._file.session.settle()  # a caller may now look for the row that was in the way
        if self._has_lost_reads():
            return stale_snapshot()
        if failure is None:
            return super()._translated(error)
        if not isinstance(failure, Exception):
            raise failure
        return failure

    def _has_lost_reads(self) -> bool:
        """Handle a write that did not begin, so no commit will confirm the version that it has moved to."""
        session = self._file.session
        if self._file.level != apsw.SQLITE_LOCK_SHARED or (ticket := session.ticket) is None:
            return False
        session.settle()
        is_lost = session.store.writers.has_failed_since(ticket)
        if is_lost and self.engine.in_transaction:
            self.engine.execute("ROLLBACK")
        return is_lost

    def _after_many(self) -> None:
        self._file.expects_write = False  # there may have been no item
        if self._has_lost_reads():
            raise stale_snapshot()

    def _run(self, sql: str) -> None:
        if sql in ("BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"):
            self._expect_write(is_certain=True)
        else:
            self._file.reads.append((sql, ()))
        super()._run(sql)

    def _before_write(self, statement: Statement) -> None:
        if statement.changes_rows or _WRITE.match(statement.text):
            self._expect_write(is_certain=True)
        elif _SCHEMA_CHANGE.match(statement.text):  # with IF EXISTS, it may only read
            self._expect_write(is_certain=False)
        else:
            self._file.reads.append(UNREPEATABLE)
        super()._before_write(statement)

    def _expect_write(self, *, is_certain: bool) -> None:
        file = self._file
        if file.level > apsw.SQLITE_LOCK_SHARED:
            return
        if self._has_local_tables():
            file.reads.append(UNREPEATABLE)  # the statement may write only an attached or temporary table
            return
        if file.level == apsw.SQLITE_LOCK_SHARED or (
            file.session.is_joined and file.has_read and not file.session.ticket
        ):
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

    def _catch_up(self) -> None:
        def finish_cursors() -> None:
            for cursor in list(self._unfinished or ()):
                cursor._buffer()

        try:
            catch_up(self.engine, self._file, finish_cursors)
        except QuorateError as cause:
            raise to_sqlite(cause) from cause

    def _commit_before_script(self) -> None:
        super()._commit_before_script()
        if self._file.session.is_joined:
            self._expect_write(is_certain=False)

    def _after_script(self) -> None:
        if self.engine.in_transaction:
            self._file.reads.append(UNREPEATABLE)

    def blobopen(self, table: str, column: str, row: int, /, *, readonly: bool = False, name: str = "main") -> Any:
        """Open one value, to read or write it in pieces."""
        self._file.reads.append(UNREPEATABLE)
        return super().blobopen(table, column, row, readonly=readonly, name=name)

    def _join(self, step: Step) -> None:
        """Add the commands of a service to the open transaction, as an INSERT would add a row."""
        with self._using() as engine:
            self._outbox = self._outbox or Outbox(engine, self._file.steps)
            self._outbox.waiting.append(step)
            try:
                self._expect_write(is_certain=True)
                self._begin_implicitly()
                engine.execute(ADD)
            finally:
                self._outbox.waiting.clear()


class _JoinedDatabase(Database):
    """A connection that a transaction of the store owns."""

    def close(self) -> None:
        """Do nothing. The connection ends with its transaction, which also commits what is still open."""

    def _end_with_transaction(self) -> None:
        with self._using() as engine:
            if self._file.session.ticket is None and self._file.has_read:
                self._catch_up()
            if engine.in_transaction:
                engine.execute("COMMIT")


class _Place(NamedTuple):
    runner: Runner
    db: client.Database
    keyspace: str
    name: str
    # The transaction that commits the rows.
    tx: client.Transaction | None = None

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        try:
            return self.runner.run(work)
        except OperationError as cause:
            raise to_sqlite(cause) from cause


def _place_of(source: Source, name: str | None) -> _Place:
    if isinstance(source, str):
        location, shared = parse_url(source), shared_client(source)
        return _Place(shared._loop, shared._inner, location.keyspace, location.name if name is None else name)
    if isinstance(source, App):
        source = source.sync
    if isinstance(source, SyncDatabase):
        return _Place(source._loop, source._inner, "", name or "")
    if isinstance(source, SyncRangeKeyspace) and (db := source._inner.db) is not None:
        return _Place(source._loop, db, source._inner.name, name or "")
    if isinstance(source, SyncTransaction) and (db := source._inner.db) is not None:
        return _Place(source._loop, db, "", name or "", source._inner)
    if isinstance(source, SyncRangeTransaction):
        if not isinstance(inner := source._inner, client.InnerTransaction) or inner.db is None:
            raise UsageError("a database cannot join the transaction of a keyspace; use db.transaction().tx_in(…)")
        return _Place(source._loop, inner.db, inner.keyspace, name or "", inner.store_transaction)
    raise UsageError(
        "a database needs a client of quorate.sync, its db.ranges(…), a transaction such as job.tx, or a URL; got "
        f"{type(source).__name__}. In asyncio programs, use quorate.sql.open_async"
    )


def open_(  # noqa: D417  (the other keywords are those of sqlite3)
    source: Source,
    name: str | None = None,
    *,
    timeout: TimeSpan = 5.0,
    detect_types: int = 0,
    isolation_level: str | None = "",
    check_same_thread: bool = True,
    factory: Callable[..., Database] = Database,
    cached_statements: int = 128,
    uri: bool = False,
    autocommit: bool | int = dbapi.LEGACY_TRANSACTION_CONTROL,
    cache_bytes: int | None = None,
) -> Database:
    """Open a database. It is created by its first write. The other keywords are those of `sqlite3.connect`.

    Args:
        source: A client, an app, a keyspace in ranges, a URL, or a transaction that commits the rows, such as `job.tx`
            or `job.tx_in(keyspace)`.
        name: The name of the database; by default the one in the URL.
        timeout: Time for which a write waits for other writers.
        factory: A subclass of `Database`.
        cache_bytes: Sets the size of the cache that all databases of the client share. It begins as 64 MiB.
    """
    place = _place_of(source, name)
    try:
        timeout = parse_span(timeout, "timeout")
    except UsageError as cause:  # as in sqlite3
        raise TypeError(str(cause)) from None
    if cache_bytes is not None:
        if not isinstance(cache_bytes, int) or cache_bytes < 1 << 20:
            raise UsageError(f"cache_bytes must be at least {1 << 20}, got {cache_bytes!r}")
        cache_of(place.db).size_bytes = cache_bytes
    store = store_of(place.db, place.keyspace, place.name)
    options: dict[str, Any] = {"detect_types": detect_types, "isolation_level": isolation_level}
    options |= {"cached_statements": cached_statements, "autocommit": autocommit}
    if place.tx is not None:
        joined = place.tx.participants.get(store)
        if not isinstance(joined, Participant):
            session = JoinedSession(place.runner, store, timeout)
            connection = _JoinedDatabase(session, check_same_thread=False, **options)
            joined = Participant(connection, session, connection._end_with_transaction)
            place.tx.enlist(store, joined)
        assert isinstance(joined.connection, Database), "it was opened here"
        return joined.connection
    if not store.is_checked:
        place.run(store.check())
    opened = factory(Session(place.runner, store, timeout), check_same_thread=check_same_thread, **options)
    if isinstance(source, App):
        opened._app = source
    return opened


def names(source: Source) -> list[str]:
    """Return the names of the databases of a client, a keyspace in ranges or a URL."""
    place = _place_of(source, None)
    return place.run(list_names(place.db, place.keyspace))


def drop(source: Source, name: str | None = None, *, timeout: TimeSpan = 5.0) -> None:
    """Remove a database, if it exists. Open connections then see an empty one. After an error, call it again."""
    if (place := _place_of(source, name)).tx is not None:
        raise UsageError("a database cannot be dropped inside a transaction")
    place.run(store_of(place.db, place.keyspace, place.name).drop(parse_span(timeout, "timeout")))
