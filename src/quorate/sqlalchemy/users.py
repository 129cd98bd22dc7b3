"""The sessions and connections that the calling code uses. SQLAlchemy has no current transaction.

Each use is noted in the context of its caller. That is not enough for Starlette and FastAPI, which run a dependency in
a thread, with a copy of the context. So when such a call returns, the coroutine that has awaited it notes its uses too.
Other coroutines of the request do not: a task must not be lost with the transaction of concurrent work.
"""

import contextlib
import contextvars
import functools
import weakref
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import ORMExecuteState, Session

User: TypeAlias = Session | Connection
_References: TypeAlias = tuple["weakref.ref[User]", ...]

# In the scope of ASGI, which a mounted application shares: an object that identifies the request.
_SCOPE_KEY: Final = "quorate.request"

# The one that was used last comes last.
_users: Final[contextvars.ContextVar[_References]] = contextvars.ContextVar("sessions", default=())
_awaited_users: Final[contextvars.ContextVar[_References]] = contextvars.ContextVar("awaited sessions", default=())
_request: Final[contextvars.ContextVar[object]] = contextvars.ContextVar("request", default=None)
# A scoped session belongs to a thread of the pool, so it passes from request to request.
_latest_requests: Final[weakref.WeakKeyDictionary[User, object]] = weakref.WeakKeyDictionary()


def _note_use(user: User, *_event: object) -> None:
    if (request := _request.get()) is not None:
        _latest_requests[user] = request
    references = _users.get()
    if not references or references[-1]() is not user:
        others = [weakref.ref(other) for other in users_of_context() if other is not user]
        _users.set((*others, weakref.ref(user)))


def _note_statement(state: ORMExecuteState) -> None:
    _note_use(state.session)


def _open_among(references: Iterable["weakref.ref[User]"]) -> list[User]:
    request = _request.get()
    users = (user for reference in references if (user := reference()) is not None)
    return [user for user in users if user.in_transaction() and request in (None, _latest_requests.get(user))]


def users_of_context() -> list[User]:
    """Return those with an open transaction that the caller or its callers have used, the latest one last."""
    return _open_among(_users.get())


def users_of_awaited_calls() -> list[User]:
    """Return those with an open transaction that Starlette's threads have used for the caller or its callers."""
    return _open_among(_awaited_users.get())


def watch_engine(engine: Engine) -> None:
    """Note the uses of all sessions, and those of the connections of an engine."""
    _watch_sessions()
    _watch_requests()
    for name in ("begin", "before_cursor_execute"):
        if not event.contains(engine, name, _note_use):
            event.listen(engine, name, _note_use)


@functools.cache
def _watch_sessions() -> None:
    for name in ("after_transaction_create", "after_attach"):
        event.listen(Session, name, _note_use)
    event.listen(Session, "do_orm_execute", _note_statement)


@functools.cache
def _watch_requests() -> None:
    with contextlib.suppress(ImportError):
        from anyio import to_thread
        from starlette.applications import Starlette

        to_thread.run_sync = _with_uses_noted(to_thread.run_sync)  # type: ignore[assignment]
        Starlette.__call__ = _as_request(Starlette.__call__)  # type: ignore[method-assign, assignment]


def _as_request(serve: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    @functools.wraps(serve)
    async def call(application: object, scope: dict[str, Any], receive: object, send: object) -> None:
        # The tasks that a lifespan starts have nothing to do with each other.
        token = _request.set(None if scope["type"] == "lifespan" else scope.setdefault(_SCOPE_KEY, object()))
        try:
            await serve(application, scope, receive, send)
        finally:
            _request.reset(token)

    return call


def _with_uses_noted(run_sync: Callable[..., Awaitable[object]]) -> Callable[..., Awaitable[object]]:
    @functools.wraps(run_sync)
    async def call(func: Callable[..., object], *arguments: object, **options: object) -> object:
        used: list[weakref.ref[User]] = []

        def run() -> object:
            try:
                return func(*arguments)
            finally:
                used.extend(_users.get())

        try:
            return await run_sync(run, **options)
        finally:
            _awaited_users.set(tuple(dict.fromkeys(map(weakref.ref, _open_among([*_awaited_users.get(), *used])))))

    return call
