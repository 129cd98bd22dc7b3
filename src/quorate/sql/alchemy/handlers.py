"""Commits the sessions of the application's own engine together with a job, a step or an event."""

import contextlib
import contextvars
import functools
import inspect
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar, cast

from sqlalchemy import Engine, NullPool

from quorate.kernel.errors import UsageError
from quorate.services import attempts
from quorate.sql.alchemy.engines import QuorateDialect
from quorate.sql.databases.joined_sources import joining

F = TypeVar("F", bound=Callable[..., Any])

# For the dialect of each engine that the running function has named: the connections that it has got.
_joined: Final[contextvars.ContextVar[dict[object, list[Any]] | None]] = contextvars.ContextVar("engines", default=None)


def _engines_of(source: Any) -> list[Engine]:
    options = getattr(getattr(source, "session_factory", source), "kw", {"bind": source})
    binds = filter(None, [options.get("bind"), *(options.get("binds") or {}).values()])
    engines = [getattr(bind, "sync_engine", bind) for bind in binds]
    if not engines or not all(isinstance(one, Engine) and isinstance(one.dialect, QuorateDialect) for one in engines):
        raise UsageError(f"expected an engine for quorate://, or a sessionmaker that is bound to one, got {source!r}")
    return engines


def _connect(pool: Any) -> Any:
    """Replace `Pool.connect`. The connection of a handler ends with its transaction, so it is not pooled."""
    opened, attempt = (_joined.get() or {}).get(pool._dialect), attempts.uncommitted()
    if opened is None or attempt is None:
        return type(pool).connect(pool)
    with joining(attempt):
        opened.append(connection := NullPool(pool._creator, dialect=pool._dialect, _dispatch=pool.dispatch).connect())
    return connection


@contextlib.contextmanager
def _joining(source: object) -> Iterator[None]:
    own: dict[object, list[Any]] = {}
    for engine in _engines_of(source):  # only now, because a sessionmaker may be configured after the import
        vars(engine.pool).setdefault("connect", functools.partial(_connect, engine.pool))
        own[engine.dialect] = []
    token = _joined.set(own | (_joined.get() or {}))
    try:
        yield
    finally:
        _joined.reset(token)
    if any(one.dbapi_connection is not None for opened in own.values() for one in opened):
        raise UsageError("the function has left a transaction open; commit or close each session before it returns")


def exactly_once(source: object) -> Callable[[F], F]:
    """Return a decorator for a handler or step. What its sessions commit is applied with its acknowledgement.

    Outside of a worker, the function commits as it would without the decorator.

    Args:
        source: An engine, a sessionmaker or a scoped session, also an asynchronous one.
    """
    if inspect.isfunction(source):
        raise UsageError("exactly_once needs an engine or a sessionmaker, as in @exactly_once(Session)")

    def decorate(function: F) -> F:
        def call(*args: object, **options: object) -> object:
            with _joining(source):
                return function(*args, **options)

        async def call_async(*args: object, **options: object) -> object:
            with _joining(source):
                return await function(*args, **options)

        return cast("F", functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call))

    return decorate


def on_commit(function: Callable[[], object]) -> None:
    """Call a function after the running handler or step has committed; outside of a worker, now."""
    if attempt := attempts.uncommitted():
        attempt.tx._after_commit += (function,)
    elif inspect.iscoroutinefunction(function):
        raise UsageError(f"only a worker can call an `async def` after a commit, got {function!r}")
    else:
        function()
