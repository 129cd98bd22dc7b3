"""Where a typed connection differs from a server of PostgreSQL, for SQLAlchemy."""

import threading
from collections.abc import Callable
from typing import Any, Final

from sqlalchemy import Table
from sqlalchemy.dialects.postgresql.base import PGCompiler, PGDialect

from quorate.api import parse_isolation
from quorate.sql.alchemy.compilers import NamePreparer, StatementCompiler
from quorate.sql.alchemy.engines import QuorateDialect
from quorate.sql.alchemy.old_tables import TypeHints
from quorate.sqlalchemy import internals
from quorate.sqlbase.syntax.reader import unsupported

_LEVELS: Final = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE", "READ UNCOMMITTED", "AUTOCOMMIT")

internals.require_overridden(internals.DialectHooks, PGDialect)
internals.require_overridden(internals.CompilerHooks, PGCompiler)


class TypedDialect(QuorateDialect, internals.DialectHooks):
    """Its `name` is "postgresql", by which Alembic, `with_variant` and other libraries choose their SQL."""

    supports_native_decimal = True
    supports_virtual_generated_columns = False
    statement_compiler = StatementCompiler
    preparer = NamePreparer

    _hints = TypeHints()
    _hints_lock = threading.RLock()

    def _note_table(self, table: Any) -> None:
        if isinstance(table, Table):
            with self._hints_lock:
                self._hints = self._hints.including(table, self)

    def _ask(self, connection: Any, function: Callable[[Any], Any]) -> Any:
        """Like `_call`, for a connection of SQLAlchemy. Its transaction begins and its errors are wrapped as usual."""
        internals.require_connection(self, connection)
        self._database_of(connection.connection)._type_hints = self._hints
        return internals.as_statement(connection, lambda: self._call(connection.connection, function))

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the levels of PostgreSQL."""
        return list(_LEVELS)

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        """Choose the level of later transactions."""
        self._set_autocommit(dbapi_connection, is_on=level == "AUTOCOMMIT")
        if level != "AUTOCOMMIT":
            self._call(dbapi_connection, lambda database: setattr(database, "isolation", parse_isolation(level)))
            self._levels[self._database_of(dbapi_connection)] = level

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        """Return the level as it was set. As SQLAlchemy requires, that is never AUTOCOMMIT."""
        database = self._database_of(dbapi_connection)
        return self._levels.get(database) or database.isolation.upper()

    def _set_autocommit(self, dbapi_connection: Any, *, is_on: bool) -> None:
        raise NotImplementedError

    def do_begin_twophase(self, connection: Any, xid: Any) -> None:
        """Refuse."""
        raise unsupported("two-phase commit")
