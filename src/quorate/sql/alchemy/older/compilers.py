"""The SQL of the dialect `sqlite+quorate`, where it differs from that of SQLite: FOR UPDATE, and decimal arithmetic."""

from decimal import Decimal
from enum import Enum, auto
from typing import Any, Final

from sqlalchemy import (
    BindParameter,
    Case,
    Cast,
    Column,
    ColumnClause,
    ColumnElement,
    DateTime,
    Float,
    Function,
    FunctionFilter,
    Grouping,
    Integer,
    Interval,
    Label,
    Numeric,
    Over,
    Select,
    Time,
    TypeCoerce,
    UnaryExpression,
    func,
    literal_column,
)
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteDDLCompiler
from sqlalchemy.sql import operators
from sqlalchemy.types import NullType

from quorate.sql.alchemy.older.transactions import FOR_UPDATE
from quorate.sql.older import decimal_formulas as formulas
from quorate.sql.older.decimal_formulas import Amount, Fragment
from quorate.sqlalchemy import internals

_SIGNS: Final[dict[object, str]] = {operators.add: "+", operators.sub: "-", operators.mul: "*", operators.truediv: "/",
                                    operators.floordiv: "/", operators.mod: "mod"}  # fmt: skip
_FROM_BELOW: Final = (operators.eq, operators.between_op, operators.gt, operators.ge)
_FROM_ABOVE: Final = (operators.eq, operators.between_op, operators.lt, operators.le)
# SQLAlchemy writes a whole second with six zeros, and an upgraded table stores it without. `>` and `<=` hold for both.
_TIME_COMPARISONS: Final[dict[object, str]] = {
    operators.eq: "{0} IN ({1}, replace({1}, '.000000', ''))",
    operators.ne: "{0} NOT IN ({1}, replace({1}, '.000000', ''))",
    operators.ge: "{0} >= replace({1}, '.000000', '')",
    operators.lt: "{0} < replace({1}, '.000000', '')",
    operators.between_op: "{0} BETWEEN replace({1}, '.000000', '') AND {2}",
    operators.not_between_op: "{0} NOT BETWEEN replace({1}, '.000000', '') AND {2}",
    # The last part decides, also for an empty list. The one before it lets an index find the rows.
    operators.in_op: "({0} IN {1} OR {0} IN {short} AND ({0}) || '.000000' IN {1})",
    operators.not_in_op: "({0} NOT IN {1} AND ({0}) || '.000000' NOT IN {1})",
}
# At the end of the placeholder of a list, this makes SQLAlchemy wrap each item, as it does for a `bind_expression`.
_EACH_SHORTENED: Final = "~~replace((~~REPL~~), '.000000', '')~~])"


class _Arithmetic(Enum):
    FUNCTIONS = auto()  # those of `decimals`, in a statement that is compiled to be executed
    FORMULAS = auto()  # in the text of a query, which the application may put into a view for other clients
    PLAIN = auto()  # in definitions, and with `literal_binds`


def _type_of(node: Any) -> Any:
    """Return the type of an expression. SQLAlchemy knows none for some functions."""
    is_untyped = isinstance(node.type, NullType)
    if is_untyped and getattr(node, "name", "") in ("avg", "round", "abs") and len(getattr(node, "clauses", ())):
        return _type_of(node.clauses.clauses[0])
    if is_untyped and _operation_of(_bare(node)):
        return Numeric()
    return getattr(node.type, "impl_instance", node.type)


def _are_decimals(*nodes: Any) -> bool:
    kinds = [kind for kind in map(_type_of, nodes) if not isinstance(kind, Integer)]
    return bool(kinds) and all(isinstance(kind, Numeric) and not isinstance(kind, Float) for kind in kinds)


def _bare(node: Any) -> Any:
    while isinstance(node, Grouping | Label):
        node = node.element
    return node


def _operation_of(node: Any) -> str | None:
    sign = _SIGNS.get(getattr(node, "operator", None))
    return sign if sign and _are_decimals(*internals.operands_of(node)) else None


def _is_call(node: Any, *names: str) -> bool:
    return isinstance(node, Function) and node.name.lower() in names and _are_decimals(*list(node.clauses)[:1])


def _additions_in(node: Any) -> int | None:
    """Return the number of additions in a sum of products of columns, or None for any other expression."""
    node = _bare(node)
    if isinstance(node, ColumnClause):
        return 0
    if getattr(node, "operator", None) not in (operators.add, operators.sub, operators.mul, operators.truediv):
        return None
    counts: list[Any] = [_additions_in(one) for one in internals.operands_of(node)]
    if None in counts:
        return None
    if node.operator in (operators.add, operators.sub):
        return int(sum(counts)) + len(counts) - 1
    return None if any(counts) else 0


def _alternatives(node: Any) -> list[Any]:
    """Return the expressions from which another one takes its digits. Its type tells only about the first of them."""
    if isinstance(node, Case):
        results = [result for _, result in node.whens]
        return results if node.else_ is None else [*results, node.else_]
    if isinstance(node, Function) and node.name.lower() in ("coalesce", "min", "max"):
        return list(node.clauses)
    if isinstance(node, Cast | TypeCoerce):
        return [node.clause]
    return [node.element] if isinstance(node, UnaryExpression) else []


def _places_of(node: Any) -> int | None:
    """Return how many decimal places the exact value of an expression has, if that is known."""
    node = _bare(node)
    if isinstance(node, BindParameter):
        return len(f"{Decimal(str(node.value or 0)):f}".partition(".")[2])
    if sign := _SIGNS.get(getattr(node, "operator", None)):
        places: list[Any] = list(map(_places_of, internals.operands_of(node)))
        return None if None in places or sign == "/" else sum(places) if sign == "*" else max(places)
    if alternatives := _alternatives(node):
        counts: list[Any] = [_places_of(one) for one in alternatives]
        return None if None in counts else int(max(counts))
    return 0 if isinstance(node.type, Integer) else getattr(node.type, "scale", None)


def _fitted(table: Any, values: Any) -> Any:
    """Round the computed values in a mapping or a list of pairs to the places of their columns."""
    fitted = dict(values or ())
    for key, value in fitted.items():
        column = table.c.get(key) if isinstance(key, str) else key
        is_computed = isinstance(value, ColumnElement) and not isinstance(value, BindParameter)
        if is_computed and column is not None and _are_decimals(column) and column.type.scale is not None:
            places = max(column.type.scale, column.type.decimal_return_scale or 0)
            fitted[key] = func.quorate_decimal(literal_column("'round'"), value, literal_column(str(places)))
    return values and type(values)(fitted.items())


def _with_fitted_values(clause: Any, table: Any) -> Any:
    return internals.with_changed_values(clause, lambda values: _fitted(table, values))


class OldCompiler(SQLiteCompiler):
    """Computes exactly with decimals. Text that a schema may store calls only SQLite's own functions."""

    is_in_table = False
    column_places = 0  # of the generated column that is being defined
    durations: frozenset[tuple[str, str]] = frozenset()  # the tables and columns of those that the statement reads

    def visit_column(self, column: Any, *others: Any, **options: Any) -> str:
        """Return the name of a column."""
        if isinstance(column.type, Interval):
            stored = [one for one in column.base_columns if isinstance(one, Column) and one.table is not None]
            self.durations |= {(one.table.name, one.name) for one in stored}
        return super().visit_column(column, *others, **options)

    def for_update_clause(self, select: Any, **options: Any) -> str:
        """Return a comment, which makes the transaction the writer before the query runs."""
        return FOR_UPDATE

    def _may_call(self, options: dict[str, Any]) -> bool:
        return self.statement is not None and not options.get("literal_binds") and options.get("include_table", True)

    def _arithmetic(self, options: dict[str, Any]) -> _Arithmetic:
        if not self._may_call(options) or options.get("in_floats"):
            return _Arithmetic.PLAIN
        return _Arithmetic.FORMULAS if self.column_keys is None else _Arithmetic.FUNCTIONS

    def _amount(self, node: Any, options: dict[str, Any]) -> Amount:
        inner = _bare(node)
        if _is_call(inner, "round"):
            operation: str | None = "round"
            operands = [one.self_group() for one in (*inner.clauses, literal_column("0"))][:2]
        elif operation := _operation_of(inner):
            operands = internals.operands_of(inner)
        if operation is None:
            text = Fragment(self.process(node, **options))
            return Amount(text, text, may_be_endless=not isinstance(inner, ColumnClause | BindParameter))
        result, *others = (self._amount(one, options) for one in operands)
        for other in others:
            if self._arithmetic(options) is _Arithmetic.FUNCTIONS or formulas.are_too_large(result, other):
                result = formulas.call(operation, result, other)
            else:
                result = formulas.calculate(operation, result, other)
        if getattr(inner, "operator", None) is operators.floordiv:
            whole = formulas.fill("floor({0})", result.value)
            return Amount(whole, whole)
        return result

    def _calculation(self, node: Any, usual: Any, options: dict[str, Any]) -> Any:
        if not _operation_of(node):
            return usual(node, **options)
        if self._arithmetic(options) is not _Arithmetic.PLAIN:
            return self._amount(node, options).value.text
        if self.is_in_table and (places := _places_of(node)):
            return f"round({usual(node, **options)}, {max(places, self.column_places)})"
        return usual(node, **options)

    def _near(self, comparison: Any, options: dict[str, Any]) -> str | None:
        """Return a condition that lets a comparison use an index, whose expression is computed in floats."""
        operator = comparison.operator
        if operator not in _FROM_BELOW + _FROM_ABOVE or not _operation_of(_bare(comparison.left)):
            return None
        bounds = comparison.right.clauses if operator is operators.between_op else [comparison.right]
        addition_count = _additions_in(comparison.left)
        if addition_count is None or self._arithmetic(options) is _Arithmetic.PLAIN:
            return None
        if not all(
            isinstance(one, BindParameter) and isinstance(one.type, Numeric | Float | Integer) for one in bounds
        ):
            return None
        texts = [Fragment(self.process(one, **options)) for one in bounds]
        return formulas.near(
            Fragment(self.process(comparison.left, **options | {"in_floats": True})),
            lowest=texts[0] if operator in _FROM_BELOW else None,
            highest=texts[-1] if operator in _FROM_ABOVE else None,
            addition_count=addition_count,
        ).text

    def _time_comparison(self, comparison: Any, options: dict[str, Any]) -> str | None:
        """Return a comparison of a time with parameters, which holds before and after an upgrade."""
        template = _TIME_COMPARISONS.get(comparison.operator)
        if template is None or self._arithmetic(options) is not _Arithmetic.FUNCTIONS:
            return None
        bounds = [comparison.right]
        if comparison.operator in (operators.between_op, operators.not_between_op):
            bounds = comparison.right.clauses
        if not all(isinstance(one, BindParameter) and isinstance(_type_of(one), DateTime | Time) for one in bounds):
            return None
        texts = [self.process(one, **options) for one in (comparison.left, *bounds)]
        if bounds[0].expanding and internals.has_bind_expression(bounds[0].type.dialect_impl(self.dialect)):
            return None  # it has its own form
        return template.format(*texts, short=texts[1].removesuffix("])") + _EACH_SHORTENED)

    def visit_binary(self, binary: Any, **options: Any) -> Any:  # type: ignore[override]
        """Return an operation."""
        if comparison := self._time_comparison(binary, options):
            return comparison
        text = self._calculation(binary, super().visit_binary, options)
        near = self._near(binary, options)
        return f"({text} AND {near})" if near else text

    def visit_expression_clauselist(self, clauselist: Any, **options: Any) -> Any:
        """Return an operation with any number of operands."""
        return self._calculation(clauselist, super().visit_expression_clauselist, options)

    def order_by_clause(self, select: Any, **options: Any) -> Any:
        """Return ORDER BY. Floats can order the last key, so that an index serves it: they differ only about ties."""
        if not internals.sort_keys_of(select):  # a compound query asks in any case
            return ""
        *others, last = internals.sort_keys_of(select)
        key = last
        while isinstance(key, UnaryExpression | Grouping | Label) or internals.is_label_reference(key):
            key = key.element
        if not isinstance(select, Select) or not _operation_of(key) or _additions_in(key) is None:
            return super().order_by_clause(select, **options)  # type: ignore[no-untyped-call]
        if internals.is_label_reference(last):
            last = last.element
        texts = [self.process(one, **options) for one in others]
        texts.append(self.process(last, **options | {"in_floats": True}))
        return f" ORDER BY {', '.join(texts)}"

    def _sum_formula(self, node: Any, options: dict[str, Any]) -> str | None:
        """Return the formula of a sum or an average with its FILTER and OVER, if it needs one."""
        filtered = _bare(node.element) if isinstance(node, Over) else node
        function = filtered.func if isinstance(filtered, FunctionFilter) else filtered
        if not _is_call(function, "sum", "avg") or self._arithmetic(options) is not _Arithmetic.FORMULAS:
            return None
        source = _bare(function.clauses.clauses[0])
        is_distinct = getattr(source, "operator", None) is operators.distinct_op
        prefix = ""
        if is_distinct:
            source = source.element
            prefix = "DISTINCT "

        def call(name: str, argument: Fragment) -> Fragment:
            text = f"{name}({prefix}{argument.text})"
            if filtered is not function:
                text += f" FILTER (WHERE {self.process(filtered.criterion, **options)})"
            if node is not filtered:
                window = internals.clone_of(node)
                window.element = literal_column(text)
                text = self.process(window, **options)
            return Fragment(text)

        summands = formulas.Summands(self._amount(source.self_group(), options), call, _places_of(source), is_distinct)
        formula = formulas.total if function.name.lower() == "sum" else formulas.average
        return formula(summands).value.text

    def visit_over(self, over: Any, **options: Any) -> Any:
        """Return a call with a window."""
        return self._sum_formula(over, options) or super().visit_over(over, **options)  # type: ignore[no-untyped-call]

    def visit_funcfilter(self, funcfilter: Any, **options: Any) -> Any:
        """Return a call with FILTER."""
        formula = self._sum_formula(funcfilter, options)
        return formula or super().visit_funcfilter(funcfilter, **options)  # type: ignore[no-untyped-call]

    def visit_function(self, func: Any, add_to_result_map: Any = None, **options: Any) -> str:
        """Return a call."""
        text = super().visit_function(func, add_to_result_map, **options)
        if not _is_call(func, "sum", "avg", "round") or self._arithmetic(options) is _Arithmetic.PLAIN:
            return text
        if func.name.lower() == "round":
            return self._amount(func, options).value.text
        return self._sum_formula(func, options) or f"quorate_decimal_{text}"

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
        compiler: Any = self.sql_compiler
        compiler.is_in_table = True
        compiler.column_places = getattr(column.type, "scale", None) or 0
        text = super().get_column_specification(column, **options)  # type: ignore[no-untyped-call]
        compiler.column_places = 0
        return text
