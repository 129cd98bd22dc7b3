"""What psycopg does for parameters and results, for the dialect `quorate`."""

import json
from typing import Any, Final

from sqlalchemy import types
from sqlalchemy.dialects import postgresql
from sqlalchemy.dialects.postgresql.base import PGDialect, PGExecutionContext

from quorate.base.sqlvalues import array_text
from quorate.sql.alchemy.compilers import NUMBER_TYPES, StatementCompiler
from quorate.sqlalchemy import internals

internals.require_overridden(internals.QmarkHooks, StatementCompiler)


class QmarkCompiler(internals.QmarkHooks, StatementCompiler):
    """Has question marks for parameters."""


class ResultContext(PGExecutionContext):
    """Decodes JSON by the type of the result, as the drivers of PostgreSQL do, and so also for `text()`."""

    def get_result_processor(self, type_: Any, colname: str, coltype: Any) -> Any:
        """Return what converts the values of a column, if anything must."""
        convert = super().get_result_processor(type_, colname, coltype)
        if not str(coltype).startswith("json"):
            return convert
        loads = internals.json_deserializer_of(self.dialect) or json.loads

        def decoded(text: Any) -> Any:
            (value,) = array_text.mapped(loads, [text])
            return convert(value) if convert else value

        return decoded

    def create_server_side_cursor(self) -> Any:
        """Return a cursor that streams. Only the asynchronous dialect asks, because the other one always streams."""
        return self.root_connection.connection.cursor(server_side=True)


class _Decoded:
    render_bind_cast = True

    def result_processor(self, dialect: Any, coltype: Any) -> Any:
        return None


class _Json(_Decoded, postgresql.JSON):
    pass


class _Jsonb(_Decoded, postgresql.JSONB):
    pass


class _Array(postgresql.ARRAY[Any]):
    render_bind_cast = True


class _BigInteger(types.BigInteger):
    render_bind_cast = True


COLUMN_TYPES: Final = {
    **PGDialect.colspecs,
    types.JSON: _Json,
    postgresql.JSONB: _Jsonb,
    types.ARRAY: _Array,
    types.BigInteger: _BigInteger,
    **NUMBER_TYPES,
}
