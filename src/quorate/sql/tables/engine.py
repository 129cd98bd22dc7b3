"""Runs statements on virtual tables."""
# ruff: noqa: N802  (apsw chooses the names of the callbacks)

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

import apsw

from quorate.base.common.sql_errors import IntegrityError, unsupported
from quorate.sql.dbapi.inlining import inlined
from quorate.sql.tables.plans import NUMERIC_AFFINITIES, Plan, choose_plan, read_rows
from quorate.sql.tables.schema import Row, Schema, Table, tables_of
from quorate.sql.tables.work import Work
from quorate.sql.text import words_of
from quorate.sqlbase.core import quoted

# The cast has numeric affinity, so the comparison converts the text, but only if all of it is a number.
_TO_NUMBER: Final = "SELECT iif(CAST(?1 AS NUMERIC) = ?1, CAST(?1 AS NUMERIC), ?1)"
# apsw crashes when it passes an empty list of IN to a plan. A list that begins with a value is never empty.
_MAYBE_EMPTY_LIST: Final = re.compile(r"\bIN\b(?!\s*\(\s*(?:-?\d|[?:@$']|x'))", re.IGNORECASE)


class Result(NamedTuple):
    """The outcome of a statement."""

    names: tuple[str, ...] = ()
    rows: tuple[Row, ...] = ()
    changed_count: int = -1


class _UnusableCondition(Exception):
    """The keys of this table cannot serve a condition that the plan relies on."""


class _Statement:
    def __init__(self, work: Work, text: str, scanned: set[str], *, splits_lists: bool) -> None:
        self.work, self.text = work, text
        # The tables whose plans use no conditions.
        self.scanned = scanned
        # Whether plans get the values of IN one by one, as `=`. That takes more requests, but an empty list takes none.
        self.splits_lists = splits_lists
        # The calls for UPDATE: table, key of the old row, new row, and whether a failed constraint is ignored.
        self.updates: list[tuple[_VirtualTable, bytes, Row, Row, bool]] = []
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
        self._model = decoded.to_model()
        self._tables = tables_of(self._model, decoded.pending)
        for number, table in enumerate(self._tables):
            module: Any = _VirtualTable(self, table)
            self.sqlite.create_module(f"quorate{number}", module, use_bestindex_object=True)
            self.sqlite.execute(f"CREATE VIRTUAL TABLE {quoted(table.name)} USING quorate{number}")
        self.sqlite.authorizer = _refuse_rowid

    def run(self, work: Work, text: str, parameters: Any) -> Result:
        """Run a statement to its end. After an error, the caller must undo its writes."""
        mark = work.mark()
        scanned: set[str] = set()
        splits_lists = bool(_MAYBE_EMPTY_LIST.search(text))
        while True:
            try:
                return self._attempt(_Statement(work, text, scanned, splits_lists=splits_lists), parameters)
            except (_UnusableCondition, UnicodeDecodeError) as cause:
                # apsw cannot pass a text that is not UTF-8 to a plan, and does not say to which one.
                more = {table.name for table in self._tables} if isinstance(cause, UnicodeError) else set(cause.args)
                if more <= scanned:
                    raise
                scanned |= more
            work.undo(mark)

    def to_number(self, text: str) -> Any:
        """Return what a numeric column would store for a text."""
        return text if text[:1] > "9" else self._model.execute(_TO_NUMBER, (text,)).get

    def _attempt(self, statement: _Statement, parameters: Any) -> Result:
        names: list[str] = []

        def describe(cursor: apsw.Cursor, *_: Any) -> bool:
            names.extend(name for name, _type in cursor.get_description())
            return True

        self.statement, cursor = statement, self.sqlite.cursor()
        cursor.exec_trace = describe
        can_cache = not statement.scanned
        rows = tuple(cursor.execute(*inlined(statement.text, parameters), can_cache=can_cache))
        # Whether `SET n = n - 1` violates UNIQUE depends on the order of the rows, so no index may change that order.
        for table, _key, old, new, is_ignoring in sorted(statement.updates, key=lambda update: update[1]):
            table.update(old, new, is_ignoring=is_ignoring)
        return Result(tuple(names), rows, -1 if names else statement.changed_count)


def _refuse_rowid(action: int, table: str | None, column: str | None, *_: Any) -> int:
    if action in (apsw.SQLITE_READ, apsw.SQLITE_UPDATE) and column == "ROWID" and table != "sqlite_master":
        raise unsupported("ROWID")
    if action == apsw.SQLITE_FUNCTION and column in ("last_insert_rowid", "changes", "total_changes"):
        raise unsupported(f"{column}()")
    return apsw.SQLITE_OK


class _VirtualTable:
    def __init__(self, engine: Engine, table: Table) -> None:
        self._engine, self._table = engine, table
        # SQLite names a plan by its place in this list. There is one for each combination of conditions and order.
        self._plans: list[Plan] = []

    def Create(self, *_: Any) -> tuple[str, "_VirtualTable"]:
        table = self._table
        columns = [
            f"{quoted(name)} {affinity}{' NOT NULL' * is_required}"  # without NOT NULL, min() asks for no order
            for name, affinity, is_required in zip(table.names, table.affinities, table.are_required, strict=True)
        ]
        return f"CREATE TABLE x({', '.join(columns)})", self

    Connect = Create

    def BestIndexObject(self, info: apsw.IndexInfo) -> bool:
        statement = self._engine.statement
        uses_conditions = self._table.name not in statement.scanned
        plan = choose_plan(self._table, info, uses_conditions=uses_conditions, splits_lists=statement.splits_lists)
        if plan not in self._plans:
            self._plans.append(plan)
        info.idxNum = self._plans.index(plan)
        return True

    def Open(self) -> "_Cursor":
        self._engine.statement.cursor_count += 1
        return _Cursor(self._engine, self._table, self._plans)

    def UpdateInsertRow(self, rowid: int | None, fields: Row) -> int:
        if rowid is not None:
            raise unsupported("ROWID")
        table, mode = self._table, self._engine.sqlite.vtab_on_conflict()
        self._change(
            lambda work: table.add(
                work, table.checked(fields), table.indexes, is_replacing=mode == apsw.SQLITE_REPLACE
            ),
            is_ignoring=mode == apsw.SQLITE_IGNORE,
        )
        return 0

    def UpdateChangeRow(self, rowid: int, _new_rowid: int, fields: Row) -> None:
        if old := self._engine.statement.rows.pop(rowid, None):  # UPDATE FROM can name a row twice
            key, mode = self._table.key(self._table.primary, old), self._engine.sqlite.vtab_on_conflict()
            self._engine.statement.updates.append((self, key, old, fields, mode == apsw.SQLITE_IGNORE))

    def update(self, old: Row, new: Row, *, is_ignoring: bool) -> None:
        self._change(lambda work: self._table.update(work, old, self._table.checked(new)), is_ignoring=is_ignoring)

    def UpdateDeleteRow(self, rowid: int) -> None:
        self._change(lambda work: self._table.remove(work, self._engine.statement.rows[rowid], self._table.indexes))

    def _change(self, write: Callable[[Work], None], *, is_ignoring: bool = False) -> None:
        statement = self._engine.statement
        mark = statement.work.mark()
        try:
            write(statement.work)
            statement.changed_count += 1
        except (IntegrityError, apsw.ConstraintError) as cause:
            is_wrong_type = getattr(cause, "extendedresult", 0) == apsw.SQLITE_CONSTRAINT_DATATYPE
            if is_wrong_type or not is_ignoring:
                raise
            statement.work.undo(mark)


@lru_cache(maxsize=16)
def _hidden_in(text: str) -> tuple[bool, bool]:
    """Return whether a statement may have `(a, b) IN`, and whether IN may have a collation that SQLite does not report.

    SQLite passes the parts of `(a, b) IN` as plain `=`, and checks the rows without the affinity of the right side. For
    any IN it reports only the collation of the left side, and it makes an IN of `a = x OR a = y`.
    """
    if "IN" not in text.upper() and "COLLATE" not in text.upper():
        return False, False
    bare = " ".join(word if word[0].isalpha() or word in "()" else "?" for word in words_of(text))
    has_right_side = re.search(r" OR | IN (?!\( (?!SELECT|WITH|VALUES|\())", bare) is not None
    return ") IN " in bare, has_right_side and " COLLATE " in bare


class _Cursor:
    def __init__(self, engine: Engine, table: Table, plans: list[Plan]) -> None:
        self._statement, self._table, self._plans = engine.statement, table, plans
        self._to_number = engine.to_number
        has_row_in, self._has_collation = _hidden_in(self._statement.text)
        self._has_split_in = has_row_in or self._statement.splits_lists
        self._rows: Iterator[Row] = iter(())
        self._row: Row = ()

    def Filter(self, number: int, _description: str, values: Row) -> None:
        plan, statement = self._plans[number], self._statement
        if self._has_split_in or self._has_collation:
            self._require_usable(plan, values)
        self._rows = read_rows(plan, statement.work, values, self._to_number, is_alone=statement.cursor_count == 1)
        self.Next()

    def _require_usable(self, plan: Plan, values: Row) -> None:
        for (column, operator), value in zip(plan.conditions, values, strict=True):
            if operator == "IN":
                is_unusable = self._has_collation and any(isinstance(one, str) for one in value)
            elif isinstance(value, str):
                is_unusable = operator == "=" and self._has_split_in and self._has_collation
            else:
                is_converted = (
                    isinstance(value, int | float) and self._table.affinities[column] not in NUMERIC_AFFINITIES
                )
                is_unusable = operator == "=" and self._has_split_in and is_converted
            if is_unusable:
                raise _UnusableCondition(self._table.name)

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
