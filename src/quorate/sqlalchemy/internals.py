"""The private names of SQLAlchemy that we use. A version that lacks one gets an error that says so."""

import sys
from collections.abc import Callable
from copy import copy
from typing import Any

import sqlalchemy
from sqlalchemy import Engine, NullPool
from sqlalchemy.dialects.postgresql.base import PGCompiler, PGDialect

from quorate.kernel.errors import UsageError


def _private(owner: object, name: str) -> Any:
    if not hasattr(owner, name):
        raise UsageError(
            f"Quorate does not support SQLAlchemy {sqlalchemy.__version__}, which lacks "
            f"{getattr(owner, '__name__', type(owner).__name__)}.{name}; upgrade Quorate, or use an earlier SQLAlchemy"
        )
    return getattr(owner, name)


def require_overridden(hooks: type, stock: type) -> None:
    """Check a class of this module. A version that has renamed a method would silently stop calling ours."""
    for name in vars(hooks):
        if name.startswith("_") and not name.startswith("__"):
            _private(stock, name)


class DialectHooks(PGDialect):
    """Answers what SQLAlchemy asks a server when it first connects."""

    _backslash_escapes = False

    def _get_server_version_info(self, connection: Any) -> tuple[int, ...]:
        return (15, 0)

    def _set_backslash_escapes(self, connection: Any) -> None:
        """Do nothing: strings always follow the standard."""


class CompilerHooks(PGCompiler):
    """Also takes the `insert` of the dialect for SQLite."""

    def _on_conflict_target(self, clause: Any, **options: Any) -> Any:
        if not hasattr(clause, "constraint_target"):
            clause = copy(clause)
            clause.constraint_target = None
        return super()._on_conflict_target(clause, **options)  # type: ignore[no-untyped-call]


class AdaptedHooks(sqlalchemy.AdaptedConnection):
    """Has its `driver_connection` from the start."""

    __slots__ = ()

    def __init__(self, connection: object) -> None:
        _private(sqlalchemy.AdaptedConnection, "_connection")
        object.__setattr__(self, "_connection", connection)


class CursorHooks:
    """For a cursor of an asynchronous dialect whose `close` needs no greenlet."""

    async def _async_soft_close(self) -> None:
        """Do nothing. Later versions call this before they leave the greenlet."""


def as_statement(connection: Any, work: Callable[[], Any]) -> Any:
    """Call a function that uses the driver. The transaction begins, and errors are wrapped, as for a statement."""
    if not connection.in_transaction():
        _private(connection, "_autobegin")()
    try:
        return work()
    except BaseException as error:  # noqa: BLE001  (it is raised again)
        _private(connection, "_handle_dbapi_exception")(error, None, None, None, None)


def require_connection(dialect: object, connection: object) -> None:
    """Raise SQLAlchemy's error for a caller that has passed an engine."""
    _private(dialect, "_ensure_has_table_connection")(connection)


def set_default_level(dialect: Any, level: str) -> None:
    """Choose the isolation level, unless `create_engine` has."""
    if _private(dialect, "_on_connect_isolation_level") is None:
        dialect._on_connect_isolation_level = level


def dialect_of(pool: object) -> Any:
    """Return the dialect for which a pool connects."""
    return _private(pool, "_dialect")


def connect_beside(pool: Any) -> Any:
    """Return a new connection that has the arguments and listeners of a pool, but takes no place in it."""
    return NullPool(_private(pool, "_creator"), dialect=dialect_of(pool), _dispatch=pool.dispatch).connect()


def root_of(engine: Any) -> Any:
    """Return the engine from which `execution_options` has derived one, and anything else as it is."""
    while isinstance(engine, _private(Engine, "_option_cls")):
        engine = _private(engine, "_proxied")
    return engine


def keep_no_statements(connection_of_asyncpg: Any) -> None:
    """Make a connection prepare its statements without names."""
    for name, value in (("_prepared_statement_cache", None), ("_prepared_statement_name_func", lambda: "")):
        _private(connection_of_asyncpg, name)
        setattr(connection_of_asyncpg, name, value)


def socket_of(connection_of_asyncpg: Any) -> Any:
    """Return the socket of a connection, for its options."""
    return _private(connection_of_asyncpg, "_transport").get_extra_info("socket")


def decimal_scale_of(kind: object) -> int:
    """Return the places of the decimal that a type makes of a float."""
    return int(_private(kind, "_effective_decimal_return_scale"))


def stored_type_of(kind: object, dialect: object) -> Any:
    """Return the type below any variants and decorators."""
    return _private(kind, "_unwrapped_dialect_impl")(dialect)


def is_in_block(connection: sqlalchemy.Connection) -> bool:
    """Return whether a connection is in `with engine.begin()` or `with connection.begin()`."""
    return _private(connection, "_trans_context_manager") is not None


def connection_in(transaction_of_session: object, bind: object) -> sqlalchemy.Connection | None:
    """Return the connection that a transaction or a savepoint has for an engine. This opens none."""
    entry = _private(transaction_of_session, "_connections").get(bind)
    return None if entry is None else entry[0]


def can_await() -> bool:
    """Return whether the caller runs below a method of an asynchronous session or connection."""
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and type(greenlet.getcurrent()).__name__ == "_AsyncIoGreenlet"
