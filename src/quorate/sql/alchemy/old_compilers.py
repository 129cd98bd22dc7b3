"""The SQL of the dialect `sqlite+quorate`, where it differs from that of SQLite: FOR UPDATE, and decimal arithmetic."""

from decimal import Decimal
from functools import reduce
from typing import Any, Final

from sqlalchemy import BindParameter, ColumnElement, Float, Integer, Numeric, func, literal_column
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteDDLCompiler
from sqlalchemy.sql import operators

from quorate.sql.alchemy.transactions import FOR_UPDATE

_SIGNS: Final[dict[object, str]] = {operators.add: "+", operators.sub: "-", operators.mul: "*", operators.truediv: "/",
                                    operators.floordiv: "/", operators.mod: "mod"}  # fmt: skip


def _type_of(node: Any) -> Any:
    """Return the type of an expression. SQLAlchemy knows none for some functions."""
    if node.type._isnull and getattr(node, "name", "") in ("avg", "round", "abs") and getattr(node, "_has_args", False):
        return _type_of(node.clauses.clauses[0])
    return getattr(node.type, "impl_instance", node.type)


def _are_decimals(*nodes: Any) -> bool:
    kinds = [kind for kind in map(_type_of, nodes) if not isinstance(kind, Integer)]
    return bool(kinds) and all(isinstance(kind, Numeric) and not isinstance(kind, Float) for kind in kinds)


def _places_of(node: Any) -> int | None:
    """Return how many decimal places the exact value of an expression has, if that is known."""
    if isinstance(node, BindParameter):
        return len(f"{Decimal(str(node.value or 0)):f}".partition(".")[2])
    if sign := _SIGNS.get(getattr(node, "operator", None)):
        places: list[Any] = list(map(_places_of, node._flattened_operator_clauses))
        return None if None in places or sign == "/" else sum(places) if sign == "*" else max(places)
    return 0 if isinstance(node.type, Integer) else getattr(node.type, "scale", None)


def _fitted(table: Any, values: Any) -> Any:
    """Round the computed values in a mapping or a list of pairs to the places of their columns."""
    fitted = dict(values or ())
    for key, value in fitted.items():
        column = table.c.get(key) if isinstance(key, str) else key
        is_computed = isinstance(value, ColumnElement) and not isinstance(value, BindParameter)
        if is_computed and column is not None and _are_decimals(column) and column.type.scale is not None:
            fitted[key] = func.quorate_decimal(literal_column("'round'"), value, literal_column(str(column.type.scale)))
    return values and type(values)(fitted.items())


def _with_fitted_values(clause: Any, table: Any) -> Any:
    changed = object.__new__(type(clause))
    names = {"_values", "_ordered_values", "update_values_to_set"} & vars(clause).keys()
    vars(changed).update(vars(clause), **{name: _fitted(table, getattr(clause, name)) for name in names})
    return changed


class OldCompiler(SQLiteCompiler):
    """Calls the functions of `quorate.sql._decimals`, except in what a schema may store: other clients lack them."""

    is_in_table = False

    def for_update_clause(self, select: Any, **options: Any) -> str:
        """Return a comment, which makes the transaction the writer before the query runs."""
        return FOR_UPDATE

    def _may_call(self, options: dict[str, Any]) -> bool:
        return self.statement is not None and not options.get("literal_binds") and options.get("include_table", True)

    def _calculation(self, node: Any, usual: Any, options: dict[str, Any]) -> Any:
        if (sign := _SIGNS.get(node.operator)) is None or not _are_decimals(*node._flattened_operator_clauses):
            return usual(node, **options)
        if not self._may_call(options):
            places = self.is_in_table and _places_of(node)
            return f"round({usual(node, **options)}, {places})" if places else usual(node, **options)
        operands = [self.process(one, **options) for one in node._flattened_operator_clauses]
        text = reduce(f"quorate_decimal('{sign}', {{}}, {{}})".format, operands)
        return f"floor({text})" if node.operator is operators.floordiv else text

    def visit_binary(self, binary: Any, **options: Any) -> Any:  # type: ignore[override]
        """Return an operation."""
        return self._calculation(binary, super().visit_binary, options)

    def visit_expression_clauselist(self, clauselist: Any, **options: Any) -> Any:
        """Return an operation with any number of operands."""
        return self._calculation(clauselist, super().visit_expression_clauselist, options)

    def visit_function(self, func: Any, *others: Any, **options: Any) -> str:
        """Return a call."""
        text, name, arguments = super().visit_function(func, *others, **options), func.name.lower(), list(func.clauses)
        if name not in ("sum", "avg", "round") or not self._may_call(options) or not _are_decimals(*arguments[:1]):
            return text
        if name == "round":
            return f"quorate_decimal('round', {text.partition('(')[2][:-1]}{', 0' * (len(arguments) == 1)})"
        return f"quorate_decimal_{text}"

    def visit_update(self, update_stmt: Any, *others: Any, **options: Any) -> Any:
        """Return UPDATE."""
        stored = _with_fitted_values(update_stmt, update_stmt.table) if self._may_call(options) else update_stmt
        return super().visit_update(stored, *others, **options)

    def visit_insert(self, insert_stmt: Any, *others: Any, **options: Any) -> Any:
        """Return INSERT."""
        stored = _with_fitted_values(insert_stmt, insert_stmt.table) if self._may_call(options) else insert_stmt
        return super().visit_insert(stored, *others, **options)  # type: ignore[no-untyped-call]

    def visit_on_conflict_do_update(self, on_conflict: Any, **options: Any) -> Any:
        """Return ON CONFLICT DO UPDATE."""
        insert: Any = self.stack[-1]["selectable"]
        stored = _with_fitted_values(on_conflict, insert.table) if self._may_call(options) else on_conflict
        return super().visit_on_conflict_do_update(stored, **options)  # type: ignore[no-untyped-call]


class OldSchemaCompiler(SQLiteDDLCompiler):
    """Rounds the arithmetic of checks and generated columns."""

    def get_column_specification(self, column: Any, **options: Any) -> Any:
        """Return the definition of a column. The constraints of its table come later."""
        self.sql_compiler.is_in_table = True  # type: ignore[attr-defined]
        return super().get_column_specification(column, **options)  # type: ignore[no-untyped-call]
