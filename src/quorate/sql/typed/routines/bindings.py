"""Shows the variables of a routine to the compiler, as the columns of an outermost scope."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import islice
from typing import Any, Final, NamedTuple

from quorate.sql.concurrent.spooled_rows import FEW_COUNT, SpooledRows
from quorate.sql.typed.facts import Role
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value, coerced
from quorate.sql.typed.routines.fragments import Fragment, rewritten
from quorate.sql.typed.routines.state import TRANSITION_PART
from quorate.sql.typed.routines.variables import Cell, TransitionTable, Variables, value_of
from quorate.sql.typed.scopes import MARK, Rows, Scope
from quorate.sqlbase.core import Values, folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import FLOAT8, UNKNOWN, sql_error

# Unlike ROW(...), whole rows take two NULLs for equal.
_ROW_COMPARISONS: Final = {"=": "is", "<>": "is not", "is": "is", "is not": "is not"}


class RowShape(NamedTuple):
    """The fields of a row that a statement uses, or the columns of a transition table."""

    name: str
    columns: tuple[TypedColumn, ...]
    is_null: bool = False
    is_label: bool = False


class Bindings(NamedTuple):
    """The types of the variables in a statement. Their values are its parameters, in this order."""

    singles: tuple[tuple[str, TypedColumn], ...] = ()
    rows: tuple[RowShape, ...] = ()
    tables: tuple[RowShape, ...] = ()
    # In an SQL function, a column hides an argument. In PL/pgSQL, such a name is ambiguous.
    prefers_columns: bool = False
    # The zone for its times in quotes, if that is not the session's. See `with_literals_in`.
    zone: str | None = None


def late_mark(number: int) -> str:
    """Return a parameter whose value the compiler must not look at. The sign keeps `Unit` from finding it."""
    return f"{MARK}+{number}{MARK}"


def _spelled(name: str, variable: Cell) -> str:
    """Return a folded name with the case of its declaration. `$1` is a second name for an argument."""
    return variable.column.name if folded(variable.column.name) == name else name


def bind(
    fragment: Fragment, variables: Variables, tables: Mapping[str, TransitionTable], *, prefers_columns: bool
) -> tuple[Bindings, list[Any]]:
    """Return what a fragment uses, and the values."""
    singles = []
    rows = []
    values = []
    later_values = []
    for name, used in fragment.names.items():
        variable = variables.get(name)
        if isinstance(variable, Cell):
            singles.append((_spelled(name, variable), variable.column))
            values.append(variable.value)
        elif variable is not None:
            cells = [cell for field, cell in variable.cells.items() if None in used or field in used]
            rows.append(RowShape(name, tuple([one.column for one in cells]), variable.is_null, variable.is_label))
            later_values += [one.value for one in cells]
    shapes = tuple(RowShape(name, one.columns) for name, one in tables.items() if name in fragment.tables)
    later_values += [tables[one.name].rows for one in shapes]
    return Bindings(tuple(singles), tuple(rows), shapes, prefers_columns), values + later_values


def add_variables(bindings: Bindings, scope: Scope, marks: Iterator[str]) -> None:
    """Fill the outermost scope."""
    if bindings.singles:
        scope.add(Source("", [value_of(one._replace(name=name), next(marks)) for name, one in bindings.singles]))
    for row in bindings.rows:
        source = Source(row.name, [value_of(one, next(marks)) for one in row.columns], qualifier=row.name)
        source.needs_name = True
        source.is_null = row.is_null
        scope.add(source)
    for table in bindings.tables:
        columns = [_from_json(one, f"(entry.value ->> {place})") for place, one in enumerate(table.columns)]
        origin = f" FROM json_each({next(marks)}) AS part, json_each({TRANSITION_PART}(part.value)) AS entry"
        query = Rows(columns, after=origin).text()
        # SQLite can give the materialized rows an index for a join.
        scope.common[table.name] = (f"(WITH changed AS MATERIALIZED ({query}) SELECT * FROM changed)", columns)


def transition_table(columns: Iterable[TypedColumn], rows: Iterator[Values], parts: SpooledRows) -> TransitionTable:
    """Add some rows to the parts. Floats become text, because SQLite does not read all of them back exactly."""
    start = len(parts)
    while plain := [[repr(one) if isinstance(one, float) else one for one in row] for row in islice(rows, FEW_COUNT)]:
        parts.add_all([(json.dumps(plain, default=bytes.hex, ensure_ascii=False),)])
    return TransitionTable(tuple(columns), json.dumps(list(range(start, len(parts)))))


def _from_json(column: TypedColumn, sql: str) -> Value:
    if column.type.name == "bytea":
        sql = f"unhex({sql})"
    elif column.type.name in ("float4", "float8") or (column.type.name == "numeric" and column.form):
        sql = coerced(Value(f"CAST({sql} AS TEXT)", UNKNOWN), FLOAT8).sql
    return value_of(column, sql)


def refuse_ambiguous(bindings: Bindings, tree: object, scope: Scope) -> None:
    """Raise an error if the compiler has taken the name of a variable for a column."""
    names = {("", name) for name, _ in bindings.singles}
    names.update((row.name, one.name) for row in bindings.rows for one in row.columns)
    for node in () if bindings.prefers_columns else walk(tree):
        if isinstance(node, nodes.Reference) and (folded(node.table), node.column) in names:
            mark = scope.unit.facts.mark(node)
            if mark.role is Role.COLUMN and mark.level > scope.level:
                text = f'column reference "{node.column}" is ambiguous; it may be a variable or a column'
                raise sql_error("42702", text)


class WholeRows:
    """Replaces `NEW` and `NEW.*` by their fields."""

    def __init__(self, bindings: Bindings) -> None:
        self._rows = {one.name: one for one in bindings.rows if not one.is_label}

    def expanded(self, tree: nodes.Query | nodes.Change) -> nodes.Query | nodes.Change:
        """Return a statement that has them only where the compiler knows whole rows."""
        if not self._rows:
            return tree
        for item in walk(tree):
            if isinstance(item, nodes.FromItem):  # it hides a variable of its name
                self._rows.pop(folded(item.alias or str(item.origin)), None)
        changed: nodes.Query | nodes.Change = rewritten(tree, self._changed)
        return changed

    def _shape(self, term: nodes.Term) -> RowShape | None:
        match term:
            case nodes.Star(name) | nodes.Reference("", name):
                return self._rows.get(folded(name))
        return None

    def _fields(self, shape: RowShape) -> list[nodes.Term]:
        return [nodes.Reference(shape.name, one.name) for one in shape.columns]

    def _spread(self, *terms: nodes.Term) -> list[nodes.Term]:
        found = []
        for term in terms:
            shape = self._shape(term)
            found += self._fields(shape) if shape and isinstance(term, nodes.Star) else [term]
        return found

    def _changed(self, node: object) -> object:
        match node:
            case nodes.Select(items):
                return replace(node, items=[(one, alias) for term, alias in items for one in self._spread(term)])
            case nodes.ValueRows(rows):
                return nodes.ValueRows([self._spread(*row) for row in rows])
            case nodes.Operation("row", operands):
                return nodes.Operation("row", self._spread(*operands))
            case nodes.Operation("is null" | "is not null" as test, [term]) if shape := self._shape(term):
                return nodes.Operation(test, [nodes.Operation("row", self._fields(shape) or [nodes.Constant(None)])])
            case nodes.Operation(name, [left, right]) if name in _ROW_COMPARISONS:
                if (first := self._shape(left)) and (second := self._shape(right)):
                    return self._compared(name, first, second)
        return node

    def _compared(self, operator: str, *sides: RowShape) -> nodes.Term:
        if any(one.is_null for one in sides):
            return nodes.Operation(operator, [nodes.Constant(None if one.is_null else 1) for one in sides])
        return nodes.Operation(_ROW_COMPARISONS[operator], [nodes.Operation("row", self._fields(one)) for one in sides])
