"""What suites for SQLAlchemy expect of SQLite, and a throw-away PostgreSQL would not do by itself."""

import functools
import importlib
import re
import weakref
from collections import deque
from typing import Any, Final

from quorate.sim.running import running_incarnation

# Such as `foreign_keys` and `journal_mode`. PostgreSQL always checks foreign keys.
_SETTING: Final = re.compile(r"\s*+pragma\s++[\w.]++\s*+[=(]\s*+['\"-]?\w++['\"]?\s*+\)?\s*+;?\s*+", re.IGNORECASE)
_BEGIN: Final = re.compile(r"\s*+begin\s++(deferred|immediate|exclusive)\b.*+", re.IGNORECASE)
# A suite may leave hundreds of engines behind, so only this many keep their idle connection.
_STATIC_COUNT_MAX: Final = 16
# The state of a transaction in libpq.
_IDLE: Final = 0


def _translated(query: object) -> object:
    """Return what PostgreSQL gets for a statement; None for a setting of SQLite."""
    if not isinstance(query, str):
        return query
    if _SETTING.fullmatch(query) and "_info" not in query and "_list" not in query:
        return None
    return "BEGIN" if _BEGIN.fullmatch(query) else query


@functools.cache
def cursor_class(driver: str) -> type:
    """Return a cursor of "psycopg", "psycopg_async" or "psycopg2" that ignores the settings of SQLite."""

    def execute(cursor: Any, query: object, *args: object, **options: object) -> Any:
        own = _translated(query)
        return cursor if own is None else base.execute(cursor, own, *args, **options)

    async def execute_async(cursor: Any, query: object, *args: object, **options: object) -> Any:
        own = _translated(query)
        return cursor if own is None else await base.execute(cursor, own, *args, **options)

    base: Any
    if driver == "psycopg2":
        base = importlib.import_module("psycopg2.extensions").cursor
    else:
        base = getattr(importlib.import_module("psycopg"), "Cursor" if driver == "psycopg" else "AsyncCursor")
    return type(base.__name__, (base,), {"execute": execute_async if driver == "psycopg_async" else execute})


@functools.cache
def static_pool_class() -> type:
    """Return a pool with one connection, as SQLite in memory has. So each session sees what another has flushed."""
    pools = importlib.import_module("sqlalchemy.pool")
    recent: deque[weakref.ref[Any]] = deque()

    def create(pool: Any, *args: object, **options: object) -> None:
        pools.StaticPool.__init__(pool, *args, **options)
        recent.append(weakref.ref(pool))
        if len(recent) > _STATIC_COUNT_MAX and (oldest := recent.popleft()()) and "connection" in vars(oldest):
            connection = oldest.connection.dbapi_connection
            if connection is not None and not connection.closed and connection.info.transaction_status == _IDLE:
                oldest.dispose()

    def recreate(pool: Any) -> Any:
        if running_incarnation() is None:
            return pools.StaticPool.recreate(pool)
        # In a search, each session has a connection of its own, as in production.
        return pools.NullPool(pool._creator, dialect=pool._dialect, _dispatch=pool.dispatch)

    return type("StaticPool", (pools.StaticPool,), {"__init__": create, "recreate": recreate})
