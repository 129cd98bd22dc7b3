"""Opens, lists and drops databases."""

from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple, TypeAlias, TypeVar

import apsw

from quorate import client
from quorate.api import SyncDatabase, SyncRangeKeyspace, SyncTransaction
from quorate.kernel.errors import OperationError, UsageError
from quorate.sql import dbapi
from quorate.sql.databases.errors import stale_snapshot, to_sqlite
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.databases.joined import JoinedSession, Participant
from quorate.sql.databases.keys import Step
from quorate.sql.databases.outbox import ADD, Outbox
from quorate.sql.databases.sessions import Runner, Session
from quorate.sql.databases.store import cache_of, list_names, store_of
from quorate.sql.databases.urls import parse_url, shared_client
from quorate.sql.databases.vfs import open_engine

T = TypeVar("T")
Source: TypeAlias = SyncDatabase | SyncRangeKeyspace | SyncTransaction | str


class Database(dbapi.Connection):
    """A connection to a database in the cluster. It behaves as `sqlite3.Connection`."""

    def __init__(self, session: Session, *, cached_statements: int = 128, **options: Any) -> None:
        self.name = session.store.name
        self._file = DatabaseFile(session)
        self._outbox: Outbox | None = None
        # The session waits for other writers. SQLite's own timeout only has to allow one more attempt.
        super().__init__(open_engine(self._file, cached_statements), timeout=max(session.timeout_s, 0.001), **options)

    def _translated(self, error: Exception) -> Exception:
        failure = self._file.take_failure()
        if failure is None:
            if isinstance(error, apsw.BusyError) and not self._file.session.timeout_s and "locked" in str(error):
                return stale_snapshot()
            return super()._translated(error)
        if not isinstance(failure, Exception):
            raise failure
        return failure

    def _begin_implicitly(self) -> None:
        self._expect_write()
        super()._begin_implicitly()

    def _expect_write(self) -> None:
        # With a temporary or attached database, the statement may write only that one.
        if self._file.level == apsw.SQLITE_LOCK_NONE:
            engine = self.engine
            self._file.expects_write = len(engine.db_names()) <= 2 and engine.db_filename("temp") is None

    def _join(self, step: Step) -> None:
        """Add the commands of a service to the open transaction, as an INSERT would add a row."""
        if keyspace := self._file.session.store.pages.keys.name:
            raise UsageError(
                f"queues, streams and workflows cannot commit with a database in the keyspace {keyspace!r}, because "
                "they are in the default keyspace; open the database there"
            )
        with self._using() as engine:
            self._outbox = self._outbox or Outbox(engine, self._file.steps)
            self._outbox.waiting.append(step)
            try:
                self._begin_implicitly()
                engine.execute(ADD)
            finally:
                self._outbox.waiting.clear()


class _JoinedDatabase(Database):
    """A connection that a transaction of the store owns."""

    def close(self) -> None:
        """Do nothing. The connection ends with its transaction, which also commits what is still open."""


class _Place(NamedTuple):
    runner: Runner
    db: client.Database
    keyspace: str
    name: str

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        try:
            return self.runner.run(work)
        except OperationError as cause:
            raise to_sqlite(cause) from cause


def _place_of(source: Source, name: str | None) -> _Place:
    if isinstance(source, str):
        location, shared = parse_url(source), shared_client(source)
        return _Place(shared._loop, shared._inner, location.keyspace, location.name if name is None else name)
    if isinstance(source, SyncDatabase):
        return _Place(source._loop, source._inner, "", name or "")
    if isinstance(source, SyncRangeKeyspace | SyncTransaction) and (db := source._inner.db) is not None:
        keyspace = source._inner.name if isinstance(source, SyncRangeKeyspace) else ""
        return _Place(source._loop, db, keyspace, name or "")
    raise UsageError(
        "a database needs a client of quorate.sync, its db.ranges(…), a transaction such as job.tx, or a URL; got "
        f"{type(source).__name__}. In asyncio programs, use quorate.sql.open_async"
    )


def open_(  # noqa: D417  (the other keywords are those of sqlite3)
    source: Source,
    name: str | None = None,
    *,
    timeout: float = 5.0,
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
        source: A client, a keyspace in ranges, a URL, or a transaction with which the rows commit, such as `job.tx`.
        name: The name of the database; by default the one in the URL.
        timeout: Seconds for which a write waits for other writers.
        factory: A subclass of `Database`.
        cache_bytes: Sets the size of the cache that all databases of the client share. It begins as 64 MiB.
    """
    place = _place_of(source, name)
    if not isinstance(timeout, int | float):
        raise TypeError(f"timeout must be a number of seconds, got {timeout!r}")
    if cache_bytes is not None:
        if not isinstance(cache_bytes, int) or cache_bytes < 1 << 20:
            raise UsageError(f"cache_bytes must be at least {1 << 20}, got {cache_bytes!r}")
        cache_of(place.db).size_bytes = cache_bytes
    store = store_of(place.db, place.keyspace, place.name)
    options: dict[str, Any] = {"detect_types": detect_types, "isolation_level": isolation_level}
    options |= {"cached_statements": cached_statements, "autocommit": autocommit}
    if isinstance(source, SyncTransaction):
        joined = source._inner.participants.get(store)
        if not isinstance(joined, Participant):
            session = JoinedSession(place.runner, store, timeout)
            joined = Participant(_JoinedDatabase(session, check_same_thread=False, **options), session)
            source._inner.enlist(store, joined)
        assert isinstance(joined.connection, Database), "it was opened here"
        return joined.connection
    if not store.is_checked:
        place.run(store.check())
    return factory(Session(place.runner, store, timeout), check_same_thread=check_same_thread, **options)


def names(source: Source) -> list[str]:
    """Return the names of the databases of a client, a keyspace in ranges or a URL."""
    place = _place_of(source, None)
    return place.run(list_names(place.db, place.keyspace))


def drop(source: Source, name: str | None = None, *, timeout: float = 5.0) -> None:
    """Remove a database, if it exists. Open connections then see an empty one. After an error, call it again."""
    if isinstance(source, SyncTransaction):
        raise UsageError("a database cannot be dropped inside a transaction")
    place = _place_of(source, name)
    place.run(store_of(place.db, place.keyspace, place.name).drop(timeout))
