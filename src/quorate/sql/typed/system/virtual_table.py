"""Gives an engine `pg_catalog('table')` for FROM, and `pg_catalog('function', ...)` for expressions.

The methods with capital letters are those that apsw calls (sqlite.org/vtab.html).
"""
# ruff: noqa: N802

from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final, Protocol

import apsw

from quorate.sql.typed.system.layouts import system_tables
from quorate.sqlbase.syntax.relations import TypedColumn

_COLUMN_COUNT: Final = 48
_SCAN_ROW_COUNT: Final = 3_000
_NO_COLUMN: Final = -1


class CatalogSource(Protocol):
    """What has the rows and functions."""

    def rows(self, table: str, column: str = "", value: Any = None) -> Sequence[dict[str, Any]]:
        """Return all rows, or those with a value. A cell that is costly is a function without arguments."""
        ...

    def call(self, name: str, *arguments: Any) -> Any:
        """Compute a function."""
        ...


def install_catalog(engine: apsw.Connection, source: Callable[[], CatalogSource]) -> None:
    """Add both. The source is asked for only when a statement uses them."""
    table: Any = _CatalogTable(source)
    engine.create_module("pg_catalog", table, use_bestindex_object=True, eponymous_only=True, read_only=True)
    engine.create_scalar_function("pg_catalog", lambda *arguments: source().call(*arguments), deterministic=True)


def _match_count(column: TypedColumn) -> int:
    """Estimate how many rows have one value. It is enough to tell the keys from the other columns."""
    if column.name in ("oid", "relname", "indexrelid", "typname"):
        return 1
    if column.name.endswith(("relid", "objoid", "objid", "table_name", "tablename")):
        return 5
    is_common = column.name.endswith(("namespace", "schema", "schemaname", "nspname", "catalog", "classid", "classoid"))
    if column.type.name in ("oid", "name") and not is_common:
        return 50
    return _SCAN_ROW_COUNT // 2


@cache
def _cells(table: str) -> list[tuple[str, Any]]:
    return list(system_tables()[table].defaults.items())


class _CatalogTable:
    """The module, and its only table. Its columns are numbered like those of a subquery."""

    def __init__(self, source: Callable[[], CatalogSource]) -> None:
        self._source = source

    def Connect(self, *_: object) -> tuple[str, "_CatalogTable"]:
        columns = ", ".join(f"_{place}" for place in range(_COLUMN_COUNT))
        return f"CREATE TABLE x({columns}, quorate_table HIDDEN)", self

    def BestIndexObject(self, plan: apsw.IndexInfo) -> bool:
        """Choose one equality by which rows are looked up. SQLite still tests all conditions."""
        equalities = {
            plan.get_aConstraint_iColumn(at): at
            for at in range(plan.nConstraint)
            if plan.get_aConstraint_usable(at)
            and plan.get_aConstraint_op(at) == apsw.SQLITE_INDEX_CONSTRAINT_EQ
            and plan.get_aConstraint_collation(at).lower() in ("binary", "pg_text")
        }
        argument = equalities.pop(_COLUMN_COUNT, None)
        if argument is None or (table := system_tables().get(str(plan.get_aConstraint_rhs(argument)))) is None:
            return False
        plan.set_aConstraintUsage_argvIndex(argument, 1)
        plan.set_aConstraintUsage_omit(argument, True)  # noqa: FBT003
        columns = enumerate(table.relation.columns.values())
        choices = [(_match_count(column), place) for place, column in columns if place in equalities]
        row_count, place = min(choices, default=(_SCAN_ROW_COUNT, _NO_COLUMN))
        if place != _NO_COLUMN:
            plan.set_aConstraintUsage_argvIndex(equalities[place], 2)
        plan.idxNum = place
        plan.estimatedRows = row_count
        plan.estimatedCost = float(row_count)
        return True

    def Open(self) -> "_CatalogCursor":
        return _CatalogCursor(self._source())


class _CatalogCursor:
    def __init__(self, source: CatalogSource) -> None:
        self._source = source
        self._table = ""
        self._rows: Sequence[dict[str, Any]] = ()
        self._place = 0

    def Filter(self, column: int, _text: object, arguments: tuple[Any, ...]) -> None:
        self._table = arguments[0]
        self._place = 0
        if column == _NO_COLUMN:
            self._rows = self._source.rows(self._table)
        else:
            self._rows = self._source.rows(self._table, _cells(self._table)[column][0], arguments[1])

    def Eof(self) -> bool:
        return self._place >= len(self._rows)

    def Next(self) -> None:
        self._place += 1

    def Rowid(self) -> int:
        return id(self._rows[self._place])

    def Column(self, number: int) -> Any:
        cells = _cells(self._table)
        if number >= len(cells):  # a join in parentheses copies all columns
            return self._table
        value = self._rows[self._place].get(*cells[number])
        return value() if callable(value) else value

    def Close(self) -> None:
        self._rows = ()
