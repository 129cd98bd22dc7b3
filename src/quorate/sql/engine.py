"""Runs statements on virtual tables. SQLite checks every condition again, so a scan may return too many rows."""
# ruff: noqa: N802  (apsw chooses the names of the callbacks)

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import apsw

from quorate.protocols.transactions import KEY_BYTES_MAX, encode_ordered
from quorate.sql.errors import IntegrityError, unsupported
from quorate.sql.schema import AFTER, Index, Row, Schema, Table, tables_of
from quorate.sql.text import quoted
from quorate.sql.work import Work

_OPERATORS: Final = {
    apsw.SQLITE_INDEX_CONSTRAINT_EQ: "=",
    apsw.SQLITE_INDEX_CONSTRAINT_GT: ">",
    apsw.SQLITE_INDEX_CONSTRAINT_GE: ">=",
    apsw.SQLITE_INDEX_CONSTRAINT_LT: "<",
    apsw.SQLITE_INDEX_CONSTRAINT_LE: "<=",
}
_ASSUMED_ROW_COUNT: Final = 1_000_000


class Result(NamedTuple):
    """The outcome of a statement."""

    names: tuple[str, ...] = ()
    rows: tuple[Row, ...] = ()
    changed_count: int = -1


class _Statement:
    def __init__(self, work: Work) -> None:
        self.work = work
        self.changed_count = self.cursor_count = 0
        # SQLite names rows by integers. It asks for all of them before it changes any row.
        self.ids: dict[bytes, int] = {}
        self.rows: dict[int, Row] = {}


class Engine:
    """An SQLite connection for one version of the schema."""

    statement: _Statement

    def __init__(self, schema: bytes | None) -> None:
        self.schema = schema
        self.sqlite = apsw.Connection(":memory:")
        decoded = Schema.from_stored(schema)
        for number, table in enumerate(tables_of(decoded.to_model(), decoded.pending)):
            module: Any = _VirtualTable(self, table)
            self.sqlite.create_module(f"quorate{number}", module, use_bestindex_object=True)
            self.sqlite.execute(f"CREATE VIRTUAL TABLE {quoted(table.name)} USING quorate{number}")
        self.sqlite.authorizer = _refuse_rowid

    def run(self, work: Work, text: str, parameters: Any) -> Result:
        """Run a statement to its end. After an error, the caller must undo its writes."""
        names: list[str] = []

        def describe(cursor: apsw.Cursor, *_: Any) -> bool:
            names.extend(name for name, _type in cursor.get_description())
            return True

        self.statement, cursor = _Statement(work), self.sqlite.cursor()
        cursor.exec_trace = describe
        rows = tuple(cursor.execute(text, parameters))
        return Result(tuple(names), rows, -1 if names else self.statement.changed_count)


def _refuse_rowid(action: int, table: str | None, column: str | None, *_: Any) -> int:
    if action in (apsw.SQLITE_READ, apsw.SQLITE_UPDATE) and column == "ROWID" and table != "sqlite_master":
        raise unsupported("ROWID")
    if action == apsw.SQLITE_FUNCTION and column in ("last_insert_rowid", "changes", "total_changes"):
        raise unsupported(f"{column}()")
    return apsw.SQLITE_OK


class _VirtualTable:
    def __init__(self, engine: Engine, table: Table) -> None:
        self._engine, self._table = engine, table

    def Create(self, *_: Any) -> tuple[str, "_VirtualTable"]:
        columns = map("{} {}".format, map(quoted, self._table.names), self._table.affinities)
        return f"CREATE TABLE x({', '.join(columns)})", self

    Connect = Create

    def BestIndexObject(self, info: apsw.IndexInfo) -> bool:
        usable = {
            (info.get_aConstraint_iColumn(at), _OPERATORS.get(info.get_aConstraint_op(at))): at
            for at in range(info.nConstraint)
            if info.get_aConstraint_usable(at) and info.get_aConstraint_collation(at) == "BINARY"
        }
        order = [None if info.get_aOrderBy_desc(at) else info.get_aOrderBy_iColumn(at) for at in range(info.nOrderBy)]
        plans = []
        for number, index in enumerate(self._table.indexes):
            if index.name in self._table.incomplete:
                continue
            used: list[tuple[int, str]] = []
            row_count = _ASSUMED_ROW_COUNT
            for column in index.columns:
                if (column, "=") not in usable:
                    bounds = [(column, operator) for operator in _OPERATORS.values() if (column, operator) in usable]
                    used, row_count = used + bounds, row_count // 8 ** len(bounds)
                    break
                used.append((column, "="))
                row_count = 0 if index.is_unique and len(used) == len(index.columns) else 1 + row_count // 1_000
            is_sorted = order == index.columns[: len(order)]
            cost = (1 + row_count) * (2 if number else 1) * (1 if is_sorted else 3)
            plans.append((cost, number, 1 + row_count, is_sorted, used))
        cost, info.idxNum, info.estimatedRows, info.orderByConsumed, used = min(plans)
        info.estimatedCost = float(cost)
        info.idxStr = f"{self._table.indexes[info.idxNum].name}:{' '.join(operator for _, operator in used)}"
        for place, constraint in enumerate(used, 1):
            info.set_aConstraintUsage_argvIndex(usable[constraint], place)
        return True

    def Open(self) -> "_Cursor":
        self._engine.statement.cursor_count += 1
        return _Cursor(self._engine.statement, self._table)

    def UpdateInsertRow(self, rowid: int | None, fields: Row) -> int:
        if rowid is not None:
            raise unsupported("ROWID")
        table, is_replacing = self._table, self._engine.sqlite.vtab_on_conflict() == apsw.SQLITE_REPLACE
        self._change(lambda work: table.add(work, table.checked(fields), table.indexes, is_replacing=is_replacing))
        return 0

    def UpdateChangeRow(self, rowid: int, _new_rowid: int, fields: Row) -> None:
        if old := self._engine.statement.rows.pop(rowid, None):  # UPDATE FROM can name a row twice
            self._change(lambda work: self._table.update(work, old, self._table.checked(fields)))

    def UpdateDeleteRow(self, rowid: int) -> None:
        self._change(lambda work: self._table.remove(work, self._engine.statement.rows[rowid], self._table.indexes))

    def _change(self, write: Callable[[Work], None]) -> None:
        statement = self._engine.statement
        mark = statement.work.mark()
        try:
            write(statement.work)
            statement.changed_count += 1
        except (IntegrityError, apsw.ConstraintError) as cause:
            is_wrong_type = getattr(cause, "extendedresult", 0) == apsw.SQLITE_CONSTRAINT_DATATYPE
            if is_wrong_type or self._engine.sqlite.vtab_on_conflict() != apsw.SQLITE_IGNORE:
                raise
            statement.work.undo(mark)


class _Cursor:
    def __init__(self, statement: _Statement, table: Table) -> None:
        self._statement, self._table = statement, table
        self._rows: Iterator[Row] = iter(())
        self._row: Row = ()

    def Filter(self, number: int, plan: str, values: Row) -> None:
        operators = plan.rpartition(":")[2].split()
        self._rows = iter(()) if None in values else self._read(self._table.indexes[number], operators, values)
        self.Next()

    def _read(self, index: Index, operators: list[str], values: Row) -> Iterator[Row]:
        equal: list[Any] = []
        start, end = b"", AFTER
        for operator, value in zip(operators, values, strict=True):
            affinity = self._table.affinities[index.columns[len(equal)]]
            if self._may_convert(affinity, operator, value) or len(index.key([*equal, value])) >= KEY_BYTES_MAX:
                break
            bound = encode_ordered([*equal, value])
            if operator in ("=", ">=", ">"):
                start = max(start, bound + AFTER if operator == ">" else bound)
            if operator in ("=", "<=", "<"):
                end = min(end, bound if operator == "<" else bound + AFTER)
            if operator == "=":
                equal.append(value)
        if index.is_unique and len(equal) == len(index.columns):
            return iter(self._table.find(self._statement.work, index, index.key(equal)))
        return self._table.scan(self._statement.work, index, start, end)

    def _may_convert(self, affinity: str, operator: str, value: Any) -> bool:
        """Whether SQLite may convert between text and numbers in a comparison, so that the key order does not apply."""
        if not isinstance(value, str):
            return affinity != "NUMERIC" and not isinstance(value, bytes)
        if affinity != "NUMERIC":
            # If the text comes from a numeric column, then '9' is compared as a number, which is below every text.
            return operator[0] == "<" and value[:1] <= "9" and self._statement.cursor_count > 1
        try:
            float(value.partition("\0")[0])
        except ValueError:
            return False
        return True

    def Next(self) -> None:
        self._row = next(self._rows, ())

    def Eof(self) -> bool:
        return not self._row

    def Column(self, place: int) -> Any:
        return self._row[place] if place >= 0 else self.Rowid()

    def Rowid(self) -> int:
        ids = self._statement.ids
        rowid = ids.setdefault(self._table.key(self._table.primary, self._row), len(ids))
        self._statement.rows[rowid] = self._row
        return rowid

    def Close(self) -> None:
        pass
