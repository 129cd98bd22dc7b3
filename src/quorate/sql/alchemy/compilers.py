"""The SQL and the types of the dialect `quorate`, where they differ from those of SQLAlchemy's PostgreSQL dialect."""

import json
from copy import copy
from decimal import Decimal
from typing import Any, Final

from sqlalchemy import types
from sqlalchemy.dialects import postgresql
from sqlalchemy.dialects.postgresql.base import PGCompiler, PGDialect, PGExecutionContext, PGIdentifierPreparer

from quorate.sqlvalues import array_text


class StatementCompiler(PGCompiler):
    """Writes for a typed connection."""

    def render_bind_cast(self, type_: Any, dbapi_type: Any, sqltext: str) -> str:
        """Give a parameter its type, without the collation."""
        if isinstance(dbapi_type, types.Enum):  # a table of the old dialect has no such type
            return sqltext
        name = super().render_bind_cast(type_, dbapi_type, "").removeprefix("::")  # type: ignore[no-untyped-call]
        return f"CAST({sqltext} AS {name.partition(' COLLATE ')[0]})"

    def _generate_generic_binary(self, binary: Any, opstring: str, *others: Any, **options: Any) -> str:
        return super()._generate_generic_binary(binary, opstring.replace("?", "??"), *others, **options)

    def _on_conflict_target(self, clause: Any, **options: Any) -> Any:
        if not hasattr(clause, "constraint_target"):  # it is from SQLite's `insert`
            (clause := copy(clause)).constraint_target = None
        return super()._on_conflict_target(clause, **options)  # type: ignore[no-untyped-call]

    def visit_table(self, table: Any, *others: Any, **options: Any) -> Any:
        """Return the name of a table in a query."""
        self.dialect._note_table(table)  # type: ignore[attr-defined]
        return super().visit_table(table, *others, **options)  # type: ignore[no-untyped-call]


class NamePreparer(PGIdentifierPreparer):
    """Sees the tables that `StatementCompiler` does not visit."""

    def format_table(self, table: Any, *others: Any, **options: Any) -> str:
        """Return the name of a table in INSERT or in a definition."""
        self.dialect._note_table(table)  # type: ignore[attr-defined]
        return super().format_table(table, *others, **options)


class ResultContext(PGExecutionContext):
    """Decodes JSON by the type of the result, as the drivers of PostgreSQL do, and so also for `text()`."""

    def get_result_processor(self, type_: Any, colname: str, coltype: Any) -> Any:
        """Return what converts the values of a column, if anything must."""
        convert = super().get_result_processor(type_, colname, coltype)
        if not str(coltype).startswith("json"):
            return convert
        loads = self.dialect._json_deserializer or json.loads

        def decoded(text: Any) -> Any:
            (value,) = array_text.mapped(loads, [text])
            return convert(value) if convert else value

        return decoded

    def create_server_side_cursor(self) -> Any:
        """Return a cursor that streams. Only the asynchronous dialect asks, because the other one always streams."""
        return self._dbapi_connection.cursor(server_side=True)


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


class _Number:
    def result_processor(self: Any, dialect: Any, coltype: Any) -> Any:
        if not self.asdecimal:
            return lambda value: None if value is None else float(value)
        scale = self._effective_decimal_return_scale
        return lambda value: Decimal(f"{value:.{scale}f}") if isinstance(value, float) else value


class _Numeric(_Number, types.Numeric[Any]):
    pass


class _Float(_Number, types.Float[Any]):
    pass


COLUMN_TYPES: Final = {
    **PGDialect.colspecs,
    types.JSON: _Json,
    postgresql.JSONB: _Jsonb,
    types.ARRAY: _Array,
    types.BigInteger: _BigInteger,
    types.Numeric: _Numeric,
    types.Float: _Float,
}
