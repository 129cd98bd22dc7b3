"""The SQL and the types for a typed connection, where they differ from those of SQLAlchemy's PostgreSQL dialect."""

from decimal import Decimal
from typing import Any, Final

from sqlalchemy import types
from sqlalchemy.dialects.postgresql.base import PGIdentifierPreparer

from quorate.sqlalchemy import internals


class StatementCompiler(internals.CompilerHooks):
    """Writes for a typed connection."""

    _omits_text_cast = False

    def visit_bindparam(self, bindparam: Any, *others: Any, **options: Any) -> Any:
        """Omit the cast of a string that is assigned to a column, as programs for psycopg2 expect."""
        is_write = self.isupdate or (self.isinsert and not self.for_executemany)
        outer = self._omits_text_cast
        self._omits_text_cast = is_write and not options.get("is_operand")
        try:
            return super().visit_bindparam(bindparam, *others, **options)  # type: ignore[no-untyped-call]
        finally:
            self._omits_text_cast = outer

    def visit_binary(self, binary: Any, *others: Any, **options: Any) -> Any:
        """Keep the casts that choose an operator."""
        return super().visit_binary(binary, *others, **options | {"is_operand": True})  # type: ignore[no-untyped-call]

    def function_argspec(self, func: Any, **options: Any) -> str:
        """Keep the casts that choose a function."""
        return super().function_argspec(func, **options | {"is_operand": True})

    def render_bind_cast(self, type_: Any, dbapi_type: Any, sqltext: str) -> str:
        """Give a parameter its type, without the collation."""
        if isinstance(dbapi_type, types.Enum):  # a table of the old dialect has no such type
            return sqltext
        if self._omits_text_cast and isinstance(dbapi_type, types.String):
            return sqltext
        name = super().render_bind_cast(type_, dbapi_type, "").removeprefix("::")  # type: ignore[no-untyped-call]
        return f"CAST({sqltext} AS {name.partition(' COLLATE ')[0]})"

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


class _Number:
    def result_processor(self: Any, dialect: Any, coltype: Any) -> Any:
        if not self.asdecimal:
            return lambda value: None if value is None else float(value)
        scale = internals.decimal_scale_of(self)
        return lambda value: Decimal(f"{value:.{scale}f}") if isinstance(value, float) else value


class _Numeric(_Number, types.Numeric[Any]):
    pass


class _Float(_Number, types.Float[Any]):
    pass


# They look at each value, because the columns of old tables have no fixed type.
NUMBER_TYPES: Final = {types.Numeric: _Numeric, types.Float: _Float}
