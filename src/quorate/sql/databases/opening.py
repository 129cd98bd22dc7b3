"""Opens, lists and drops databases."""

import asyncio
import functools
import math
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple, ParamSpec, TypeAlias, TypeVar

from quorate import client
from quorate.api import (
    BorrowedLoop,
    SyncDatabase,
    SyncRangeKeyspace,
    SyncRangeTransaction,
    SyncTransaction,
    connection_options,
    parse_isolation,
    parse_url,
    shared_client,
)
from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import OperationError, Unreachable, UsageError
from quorate.services import attempts
from quorate.sql.concurrent.options import READ_COMMITTED, DriverOptions, checked_timeout
from quorate.sql.concurrent.participant import RowParticipant
from quorate.sql.concurrent.pinned_sessions import PinnedSession
from quorate.sql.databases.connection import Database
from quorate.sql.databases.errors import to_sqlite
from quorate.sql.databases.joined import JoinedSession, Participant
from quorate.sql.databases.joined_connection import EngineOwner, JoinedDatabase
from quorate.sql.databases.joined_sources import check_cluster, joined_attempt
from quorate.sql.databases.keys import NoKeys
from quorate.sql.databases.page_cache import PageCache
from quorate.sql.databases.sessions import Runner, Session
from quorate.sql.databases.store import Store, cache_of, list_names, store_of
from quorate.sql.dbapi.base import LEGACY_TRANSACTION_CONTROL
from quorate.workers.app import App

T = TypeVar("T")
P = ParamSpec("P")
Source: TypeAlias = App | SyncDatabase | SyncRangeKeyspace | SyncTransaction | SyncRangeTransaction | str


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


def joined_place(attempt: attempts.WorkAttempt, source: Source, name: str | None) -> _Place:
    """Return the database of a source, on the transaction of an attempt."""
    place, outer = _place_of(source, name), SyncTransaction(BorrowedLoop(attempt.loop), attempt.tx)
    check_cluster(attempt, outer._loop, place.db, place.runner)
    return _place_of(outer.tx_in(place.keyspace) if place.keyspace else outer, place.name)


def _with_options_of_url(function: Callable[P, Database]) -> Callable[P, Database]:
    """Take the keywords that the caller has left out from the source, if that is a URL."""

    @functools.wraps(function)
    def call(*args: P.args, **options: P.kwargs) -> Database:
        if isinstance(source := args[0] if args else options.get("source"), str):
            options.update(connection_options(source) | options)
        return function(*args, **options)

    return call


@_with_options_of_url
def open_(  # noqa: D417  (the other keywords are those of sqlite3)
    source: Source,
    name: str | None = None,
    *,
    isolation: str | None = None,
    dialect: str = "sqlite",
    collation: str = "",
    timeout: TimeSpan | None = None,
    statement_timeout: TimeSpan | None = None,
    idle_timeout: TimeSpan | None = None,
    connect_timeout: TimeSpan = 0,
    detect_types: int = 0,
    isolation_level: str | None = "",
    check_same_thread: bool = True,
    factory: Callable[..., Database] = Database,
    cached_statements: int = 128,
    uri: bool = False,
    autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
    cache_bytes: int | None = None,
) -> Database:
    """Open a database. It is created by its first write. The other keywords are those of `sqlite3.connect`.

    Args:
        source: A client, an app, a keyspace in ranges, a URL, or a transaction that commits the rows, such as `job.tx`
            or `job.tx_in(keyspace)`. A URL can also set the keywords.
        name: The name of the database; by default the one in the URL.
        isolation: "read committed", "repeatable read" or "serializable", with row locks as in PostgreSQL. Without
            it, a writer has the whole database.
        dialect: "postgresql" gives values and functions the meaning that they have there, and implies an isolation
            level. See docs/sql/types-and-statements.md.
        collation: With that dialect, "C" gives new text columns the order of bytes, unless they name another one.
        timeout: Time for which a statement waits for a lock: 30 s, or 5 s without `isolation`. A handler has no limit.
        statement_timeout: Time that a statement may take; 0 for no limit. See docs/sql/transactions.md for defaults.
        idle_timeout: Time that a transaction may stay open between statements; 0 for no limit.
        connect_timeout: Time for a client's first request for this database; 0 leaves only the client's own limits.
        factory: A subclass of `Database`.
        cache_bytes: Sets the size of the cache that all databases of the client share. It begins as 64 MiB.
    """
    if dialect not in ("sqlite", "postgresql"):
        raise UsageError(f'dialect must be "sqlite" or "postgresql", got {dialect!r}')
    if isolation is None and dialect == "postgresql":
        isolation = READ_COMMITTED
    place = _place_of(source, name)
    if place.tx is None and (attempt := joined_attempt.get()):
        place = joined_place(attempt, source, name)
    timeout, driven = _limits(place, isolation, timeout, statement_timeout, idle_timeout)
    if cache_bytes is not None:
        if not isinstance(cache_bytes, int) or cache_bytes < 1 << 20:
            raise UsageError(f"cache_bytes must be at least {1 << 20}, got {cache_bytes!r}")
        cache_of(place.db).size_bytes = cache_bytes
    store = store_of(place.db, place.keyspace, place.name)
    options: dict[str, Any] = {"detect_types": detect_types, "isolation_level": isolation_level}
    options["autocommit"] = autocommit
    if place.tx is not None:
        owner = _owner(place, place.tx, store, timeout, driven, cached_statements)
        return _in_dialect(JoinedDatabase(owner, isolation, **options), dialect, collation)
    options["cached_statements"] = cached_statements
    if not store.is_checked:
        place.run(_check_within(store, parse_span(connect_timeout, "connect_timeout")))
    session = (
        Session(place.runner, store, timeout) if driven is None else PinnedSession(place.runner, store, timeout, driven)
    )
    opened = factory(session, check_same_thread=check_same_thread, **options)
    if isinstance(source, App):
        opened._app = source
    return _in_dialect(opened, dialect, collation)


def open_empty(source: SyncDatabase, name: str) -> Database:
    """Open a typed connection that sees a database as empty, without reading it. It needs no right."""
    place = _place_of(source, name)
    store = Store(place.db, "", name, PageCache())
    store.pages.keys = NoKeys(place.db)
    timeout_s, driven = _limits(place, READ_COMMITTED, None, None, None)
    assert driven is not None, "it has a level"
    session = PinnedSession(place.runner, store, timeout_s, driven)
    return _in_dialect(Database(session, check_same_thread=False, isolation_level=None), "postgresql", "")


async def _check_within(store: Store, timeout_s: float) -> None:
    if timeout_s <= 0:
        await store.check()
        return
    try:
        async with asyncio.timeout(timeout_s):
            await store.check()
    except TimeoutError:
        raise Unreachable(f"connection timeout expired: the cluster did not answer within {timeout_s:g} s") from None


def _limits(
    place: _Place,
    isolation: str | None,
    timeout: TimeSpan | None,
    statement_timeout: TimeSpan | None,
    idle_timeout: TimeSpan | None,
) -> tuple[float, DriverOptions | None]:
    """Return the seconds for which a statement waits, and the options for row locks."""
    is_handler = place.tx is not None and place.tx._handler_lock is not None
    if timeout is None:
        timeout = 5.0 if isolation is None else math.inf if is_handler else 30.0
    try:
        timeout = parse_span(timeout, "timeout")
    except UsageError as cause:  # as in sqlite3
        raise TypeError(str(cause)) from None
    driven = None
    if isolation is not None:
        idle_s = checked_timeout(0 if is_handler and idle_timeout is None else idle_timeout, "idle_timeout")
        statement_s = checked_timeout(statement_timeout, "statement_timeout")
        driven = DriverOptions(parse_isolation(isolation), statement_s, idle_s, place.tx is not None)
    elif statement_timeout is not None or idle_timeout is not None:
        raise UsageError(
            'statement_timeout and idle_timeout need an isolation level, such as isolation="read committed"'
        )
    return timeout, driven


def _in_dialect(opened: Database, dialect: str, collation: str) -> Database:
    if dialect == "postgresql":
        opened._become_typed()
        opened._text_collation = collation
    return opened


def _owner(
    place: _Place,
    tx: client.Transaction,
    store: Store,
    timeout_s: float,
    driven: DriverOptions | None,
    cached_count: int,
) -> EngineOwner:
    """Return what the connections on a transaction have in common. The first one decides how it writes."""
    if store not in tx.participants and driven is None:
        owner = EngineOwner(session := JoinedSession(place.runner, store, timeout_s, tx), cached_count)
        tx.enlist(store, Participant(owner, session, owner.end))
    elif store not in tx.participants and driven is not None:
        owner = EngineOwner(PinnedSession(place.runner, store, timeout_s, driven), cached_count)
        assert owner._driver is not None, "it has a level"
        tx.enlist(store, RowParticipant(owner, owner._driver, owner.finish_rows, tx))
    joined = tx.participants[store]  # another thread of the handler may have been first
    assert isinstance(joined, Participant | RowParticipant), "only this function uses the store as a name"
    assert isinstance(joined.connection, EngineOwner), "it was opened here"
    return joined.connection


def names(source: Source) -> list[str]:
    """Return the names of the databases of a client, a keyspace in ranges or a URL."""
    place = _place_of(source, None)
    return place.run(list_names(place.db, place.keyspace))


def drop(source: Source, name: str | None = None, *, timeout: TimeSpan = 5.0) -> None:
    """Remove a database, if it exists. Open connections then see an empty one. After an error, call it again."""
    if (place := _place_of(source, name)).tx is not None:
        raise UsageError("a database cannot be dropped inside a transaction")
    place.run(store_of(place.db, place.keyspace, place.name).drop(parse_span(timeout, "timeout")))
