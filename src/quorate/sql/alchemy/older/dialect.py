"""The dialect `sqlite+quorate`: that of `sqlite3`, with other URLs and with complete transactions."""

from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import URL, Numeric, exc
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteExecutionContext
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite

from quorate.sql.alchemy.older.asynchronous import AsyncQuorateDialect
from quorate.sql.alchemy.older.compilers import OldCompiler, OldSchemaCompiler
from quorate.sql.alchemy.older.engines import DbapiDialect
from quorate.sql.alchemy.older.rebuilds import Rebuilds
from quorate.sql.alchemy.older.transactions import LEVELS, prepare_for
from quorate.sql.older.old_durations import refuse_upgraded
from quorate.sqlalchemy import internals

_REMEDY: Final = "use a URL that begins with quorate://"

internals.require_overridden(internals.FileHooks, SQLiteDialect_pysqlite)


class _OldContext(SQLiteExecutionContext):
    def get_result_processor(self, type_: Any, colname: str, coltype: Any) -> Any:
        usual = super().get_result_processor(type_, colname, coltype)
        if usual is None or not isinstance(type_, Numeric):
            return usual

        def convert(value: Any) -> Any:
            try:
                return usual(value)
            except TypeError:  # an upgraded table stores decimals of more than 15 digits as text
                return Decimal(value)

        return convert


class Dialect(DbapiDialect, internals.FileHooks, SQLiteDialect_pysqlite):
    """Connects with `quorate.sql.open`. `connect_args` may give its `source` and `name` instead of the URL."""

    supports_statement_cache = True
    statement_compiler: type[SQLiteCompiler] = OldCompiler
    ddl_compiler = OldSchemaCompiler
    execution_ctx_cls = _OldContext

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._rebuilds: WeakKeyDictionary[Any, Rebuilds] = WeakKeyDictionary()

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        """Make the same URL work with `create_async_engine`."""
        return AsyncDialect

    def _check_kind(self, database: Any) -> None:
        if database.isolation is not None:
            raise exc.ArgumentError("the option isolation needs a URL that begins with quorate://")

    def _execute(self, database: Any, statement: str, context: Any, send: Callable[[str], object]) -> None:
        prepare_for(database, statement, self._levels.get(database, LEVELS[0]))
        if (rebuilds := self._rebuilds.get(database)) is None:
            rebuilds = self._rebuilds[database] = Rebuilds()
        durations = getattr(getattr(context, "compiled", None), "durations", ())
        if durations and context.is_crud:
            refuse_upgraded(database, durations, remedy=_REMEDY, must_ask=True)
        rebuilds.execute(database, statement, context, send)
        if durations and not context.is_crud:
            refuse_upgraded(database, durations, remedy=_REMEDY)

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the levels. READ UNCOMMITTED is accepted as in SQLite, where it is serializable too."""
        return list(LEVELS)

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        """Choose how later transactions begin."""
        dbapi_connection.isolation_level = None if level == "AUTOCOMMIT" else ""
        self._levels[self._database_of(dbapi_connection)] = LEVELS[0] if level == "AUTOCOMMIT" else level

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        """Return the level. As SQLAlchemy requires, that is never AUTOCOMMIT."""
        return self._levels.get(self._database_of(dbapi_connection), LEVELS[0])


class _ExecutionContext(_OldContext):
    def create_server_side_cursor(self) -> Any:
        return self.root_connection.connection.cursor(server_side=True)


class AsyncDialect(AsyncQuorateDialect, Dialect):
    """The dialect `sqlite+quorate` for `create_async_engine`."""

    supports_statement_cache = True
    execution_ctx_cls = _ExecutionContext
