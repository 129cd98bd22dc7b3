"""Commits the sessions of the application's own engine together with a job, a step or an event."""

import asyncio
import contextlib
import contextvars
import functools
import inspect
import logging
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar, cast

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, sessionmaker
from sqlalchemy.util import greenlet_spawn

from quorate.kernel.errors import UsageError
from quorate.services import attempts, handler_calls, tickets
from quorate.sqlalchemy import internals
from quorate.sqlalchemy.embedded import EmbeddedDialect
from quorate.sqlalchemy.ticket_handlers import join_engine, running_rows

F = TypeVar("F", bound=Callable[..., Any])


@dataclass
class _Opened:
    """What a function has got from one engine."""

    connections: list[Any] = field(default_factory=list)
    sessions: set[Session] = field(default_factory=set)


# By the dialect of each engine that the running function has named.
_joined: Final[contextvars.ContextVar[dict[object, _Opened] | None]] = contextvars.ContextVar("engines", default=None)
# By sessionmaker; see `note_engine`.
_noted_engines: Final[weakref.WeakKeyDictionary[object, set[Engine]]] = weakref.WeakKeyDictionary()


def note_engine(factory: object, engine: Engine) -> None:
    """Remember the engine of a sessionmaker without a bind, whose sessions can find it only in some contexts."""
    _noted_engines.setdefault(factory, set()).add(engine)


def _opened_with(dialect: object) -> _Opened | None:
    return (_joined.get() or {}).get(dialect) if attempts.uncommitted() else None


def _engines_of(source: Any) -> list[Engine]:
    factory = getattr(source, "session_factory", source)
    options = getattr(factory, "kw", {"bind": source})
    binds = filter(None, [options.get("bind"), *(options.get("binds") or {}).values()])
    engines = [getattr(bind, "sync_engine", bind) for bind in binds]
    if not engines and isinstance(factory, sessionmaker):
        engines = list(_noted_engines.get(factory, ()))
    if not engines or not all(isinstance(one, Engine) and (_is_ours(one) or _source_of(one)) for one in engines):
        raise UsageError(
            f"expected an engine for postgresql+quorate://, or a sessionmaker that is bound to one, got {source!r}; "
            "an engine for PostgreSQL needs use_tickets(), or with Celery use_sqlalchemy()"
        )
    return engines


def _is_ours(engine: Engine) -> bool:
    return isinstance(engine.dialect, EmbeddedDialect)


def _source_of(engine: Engine) -> tickets.TicketSource | None:
    return None if _is_ours(engine) else tickets.source_named(engine.dialect)


def _join_postgresql(source: object) -> None:
    for engine in _engines_of(source):
        if found := _source_of(engine):
            join_engine(found, engine)


def _connect(pool: Any) -> Any:
    """Replace `Pool.connect`. The connection of a handler ends with its transaction, so it is not pooled."""
    dialect: EmbeddedDialect = internals.dialect_of(pool)
    if (opened := _opened_with(dialect)) is None:
        return type(pool).connect(pool)
    with dialect.joining(attempts.uncommitted()):
        connection = internals.connect_beside(pool)
    opened.connections.append(connection)
    return connection


def _prepare_pool(engine: Engine) -> None:
    vars(engine.pool).setdefault("connect", functools.partial(_connect, engine.pool))


@event.listens_for(Session, "after_begin")
def _note_session(session: Session, _transaction: object, connection: Connection) -> None:
    if opened := _opened_with(connection.dialect):
        opened.sessions.add(session)


def _require_joined(connection: Connection) -> None:
    if (opened := _opened_with(connection.dialect)) and connection.connection not in opened.connections:
        connection.connection.rollback()
        raise UsageError(
            "this session or connection was already in use before the function began, so it cannot commit exactly "
            "once; close it after each use"
        )


@contextlib.contextmanager
def _joining(source: object, ending: contextlib.ExitStack) -> Iterator[None]:
    """Join the engines during a block. `ending` gets what may need I/O: to check and close the open sessions."""
    own: dict[object, _Opened] = {}
    for engine in filter(_is_ours, _engines_of(source)):  # only now: a sessionmaker may be configured after the import
        if not event.contains(engine, "commit", _require_joined):
            event.listen(engine, "commit", _require_joined)
            event.listen(internals.root_of(engine), "engine_disposed", _prepare_pool)
        _prepare_pool(engine)
        own[engine.dialect] = _Opened()
    token = _joined.set(own | (_joined.get() or {}))
    try:
        yield
    finally:
        _joined.reset(token)
        for session in {one for opened in own.values() for one in opened.sessions if one.in_transaction()}:
            ending.callback(session.close)  # a scoped one would take its connection to the next job
    for dialect, opened in own.items():
        ending.callback(_require_no_changes, dialect, opened)


def _require_no_changes(dialect: Any, opened: _Opened) -> None:
    connections = [one.dbapi_connection for one in opened.connections if one.dbapi_connection is not None]
    has_written = any(dialect._call(one, _has_written) for one in connections)
    if has_written or any(one.new or one.dirty or one.deleted for one in opened.sessions):
        raise UsageError("the function has left a transaction open; commit or roll back its changes before it returns")


def _has_written(connection: Any) -> bool:
    return connection._share is not None and connection._share.index is not None


def exactly_once(source: object) -> Callable[[F], F]:
    """Return a decorator for a handler or step. What its sessions commit is applied with its acknowledgement.

    Outside of a worker, the function commits as it would without the decorator.

    Args:
        source: An engine, a sessionmaker or a scoped session, also an asynchronous one.
    """
    if inspect.isfunction(source):
        raise UsageError("exactly_once needs an engine or a sessionmaker, as in @exactly_once(Session)")

    def decorate(function: F) -> F:
        if inspect.isfunction(function) and function in handler_calls.registered:
            logging.getLogger("quorate.workers").error(handler_calls.WRONG_ORDER, function.__name__)

        def call(*args: object, **options: object) -> object:
            _join_postgresql(source)
            with contextlib.ExitStack() as ending, _joining(source, ending):
                return function(*args, **options)

        async def call_async(*args: object, **options: object) -> object:
            if any(_source_of(one) and not one.dialect.is_async for one in _engines_of(source)):
                await asyncio.to_thread(_join_postgresql, source)  # it may wait for the pool
            else:
                await greenlet_spawn(_join_postgresql, source)
            ending = contextlib.ExitStack()
            try:
                with _joining(source, ending):
                    return await function(*args, **options)
            finally:
                await greenlet_spawn(ending.close)

        wrapper = functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
        handler_calls.declare(wrapper, lambda: [_source_of(engine) for engine in _engines_of(source)])
        return cast("F", wrapper)

    return decorate


def on_commit(function: Callable[[], object]) -> None:
    """Call a function after the running handler or step has committed; outside of a worker, now."""
    if rows := running_rows():
        rows.hooks.append(function)
    elif attempt := attempts.uncommitted():
        attempt.tx._after_commit += (function,)
    elif inspect.iscoroutinefunction(function):
        raise UsageError(f"only a worker can call an `async def` after a commit, got {function!r}")
    else:
        function()
