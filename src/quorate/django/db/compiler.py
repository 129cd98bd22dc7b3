"""Compiles exact arithmetic on decimals. Django finds the compilers by their names.

Queries and schemas get the formulas of `sql.older.decimal_formulas`. The values of INSERT and UPDATE get the functions
of `sql.older.decimals`, because a formula repeats its parameters, and `bulk_update` already has as many as SQLite
takes.
"""

from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from django.core.exceptions import EmptyResultSet
from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import expressions, lookups
from django.db.models.sql import compiler

from quorate.django.db import expressions as trees
from quorate.sql.older import decimal_formulas as formulas
from quorate.sql.older import decimals

if TYPE_CHECKING:
    from quorate.django.db.base import DatabaseWrapper

_FROM_BELOW: Final = (lookups.Exact, lookups.In, lookups.Range, lookups.GreaterThan, lookups.GreaterThanOrEqual)
_FROM_ABOVE: Final = (lookups.Exact, lookups.In, lookups.Range, lookups.LessThan, lookups.LessThanOrEqual)
# Arithmetic in floats has left values such as 0.0999999999999943 in tables. Digits this far behind the declared places
# are that noise.
_NOISE_PLACES: Final = 7


class _Compiled(models.Expression):
    """Puts compiled SQL back into a tree."""

    def __init__(self, fragment: formulas.Fragment) -> None:
        super().__init__(output_field=models.FloatField())
        self.fragment = fragment

    def as_sql(self, *_: object) -> Any:
        return self.fragment.text, list(self.fragment.params)


def _fragment(compiled: tuple[str, Any]) -> formulas.Fragment:
    return formulas.Fragment(compiled[0], tuple(compiled[1]))


def _padded(places: int, value: Decimal | None, *_: object, is_declared: bool) -> Decimal | None:
    """Show a result with the places of its expression, unless it has more."""
    if not isinstance(value, Decimal):
        return value
    padded = decimals.rounded(value, places)
    meant = decimals.rounded(value, places + _NOISE_PLACES) if is_declared else value
    return padded if padded == meant else value


class SQLCompiler(compiler.SQLCompiler):
    """See the module."""

    connection: "DatabaseWrapper"

    @property
    def _is_query(self) -> bool:
        """Whether it is not the definition of an index or a constraint."""
        return bool(self.query.alias_cols)  # type: ignore[attr-defined]  # not in the stubs

    def compile(self, node: Any) -> Any:
        """Return the text and the parameters of an expression."""
        if type(node) is expressions.Col:
            if isinstance(node.target, models.DurationField) and node.alias and node.target.column:
                self.connection._durations.add((node.target.model._meta.db_table, node.target.column))
            return super().compile(node)
        if trees.is_indexed_operation(node):  # Django would add a cast, which no query has
            return self.compile(node.source_expressions[0])
        if trees.operation_of(node) or trees.sum_in(node):
            value = self._amount(node).value
            return f"(CAST({value.text} AS NUMERIC))", list(value.params)
        if isinstance(node, lookups.Lookup) and (near := self._near(node)):
            both = formulas.fill("({0} AND {1})", near, _fragment(super().compile(node)))
            return both.text, list(both.params)
        return super().compile(node)

    def execute_sql(self, *args: Any, **options: Any) -> Any:
        """Run the query."""
        self.connection._durations.clear()  # of queries that were compiled but not run
        return super().execute_sql(*args, **options)

    def get_converters(self, selected: Any) -> Any:
        """Return the functions that convert each column of the result."""
        converters = super().get_converters(selected)
        for steps, node in converters.values():
            if isinstance(node, expressions.Col) or not trees.are_decimals(node):
                continue
            if (places := trees.places_of(node)) is not None:
                # The expressions of a union describe only its first query.
                query: Any = getattr(self.query, "inner_query", self.query)
                steps.insert(1, partial(_padded, places, is_declared=places > 0 and not query.combinator))
        return converters

    def _amount(self, node: Any) -> formulas.Amount:
        if type(node) is models.ExpressionWrapper:
            return self._amount(node.expression)
        if literal := trees.literal_of(node):
            # SQLite computes a repeated aggregate once, and finds an index, only if they have no parameters.
            return formulas.Amount(formulas.Fragment(literal), formulas.Fragment(literal))
        if operation := trees.operation_of(node):
            left, right = self._operands(node)
            if self._is_query and formulas.are_too_large(left, right):
                return formulas.call(operation, left, right)
            if operation == "/":
                return formulas.divide(left, right, has_end=trees.divides_evenly(node.rhs))
            return formulas.calculate(operation, left, right)
        if aggregate := trees.sum_in(node):
            return self._sum(node, aggregate)
        value = formulas.fill("({0})", _fragment(self.compile(node)))
        return formulas.Amount(value, value, trees.may_be_endless(node))

    def _operands(self, node: Any) -> list[formulas.Amount]:
        compile_one = self._argument if isinstance(node, models.Func) else self._amount
        return [compile_one(one) for one in node.get_source_expressions()]

    def _argument(self, node: Any) -> formulas.Amount:
        """Compile the argument of a function. As in `Func`, a subquery that cannot have rows is NULL."""
        try:
            return self._amount(node)
        except EmptyResultSet:
            value = getattr(node, "empty_result_set_value", NotImplemented)
            if value is NotImplemented:
                raise
            return self._amount(models.Value(value))

    def _sum(self, node: Any, aggregate: Any) -> formulas.Amount:
        def call(function: str, argument: formulas.Fragment) -> formulas.Fragment:
            changed = aggregate.copy()
            changed.function = function
            changed.source_expressions = [_Compiled(argument)]
            called = _fragment(changed.as_sql(self, self.connection))
            if node is aggregate:
                return called
            window = node.copy()
            window.source_expression = _Compiled(called)
            return _fragment(window.as_sql(self, self.connection))

        source = aggregate.source_expressions[0]
        amount = self._argument(source)
        in_python = call(f"quorate_decimal_{aggregate.name.lower()}", amount.value)
        if formulas.are_too_large(whole := formulas.Amount(in_python, in_python, may_be_endless=True)):
            return whole
        summands = formulas.Summands(
            amount,
            call,
            trees.summed_places_of(source),
            is_distinct=aggregate.distinct,
            is_short=trees.is_short_column(source),
        )
        return formulas.total(summands) if type(aggregate) is models.Sum else formulas.average(summands)

    def _near(self, lookup: Any) -> formulas.Fragment | None:
        """Return a condition that lets a comparison use an index of b6904740 or of Django's own backend."""
        node = lookup.lhs
        while type(node) is models.ExpressionWrapper:
            node = node.expression
        if not trees.operation_of(node) or not self._is_query:
            return None
        addition_count = trees.additions_in(node)
        bounds = lookup.rhs if isinstance(lookup.rhs, list | tuple) else [lookup.rhs]
        are_numbers = all(isinstance(one, Decimal | float) and Decimal(str(one)).is_finite() for one in bounds)
        if addition_count is None or not bounds or not are_numbers or type(lookup) not in _FROM_BELOW + _FROM_ABOVE:
            return None
        return formulas.near(
            _fragment(compiler.SQLCompiler(self.query, self.connection, self.using).compile(lookup.lhs)),
            lowest=formulas.Fragment("%s", (min(bounds),)) if type(lookup) in _FROM_BELOW else None,
            highest=formulas.Fragment("%s", (max(bounds),)) if type(lookup) in _FROM_ABOVE else None,
            addition_count=addition_count,
        )


class _StoredValueCompiler(SQLCompiler):
    def _amount(self, node: Any) -> formulas.Amount:
        if operation := trees.operation_of(node):
            return formulas.call(operation, *self._operands(node))
        if type(node) is models.Value:  # as a parameter, so that the statement is prepared only once
            value = _fragment(self.compile(node))
            return formulas.Amount(value, value)
        return super()._amount(node)


class _StoredValue(models.Func):
    def as_sqlite(self, compiler: "compiler.SQLCompiler", connection: BaseDatabaseWrapper, **options: Any) -> Any:
        return self.as_sql(_StoredValueCompiler(compiler.query, connection, compiler.using), connection, **options)


def _fitted(field: Any, value: Any) -> Any:
    """Round a computed value to the places of its column, as reading it does."""
    is_computed = hasattr(value, "resolve_expression") and not isinstance(value, expressions.DatabaseDefault)
    if not is_computed or not isinstance(field, models.DecimalField) or field.decimal_places is None:
        return value
    template = f"quorate_decimal('round', %(expressions)s, {field.decimal_places})"
    return _StoredValue(value, template=template, output_field=field)


class SQLInsertCompiler(compiler.SQLInsertCompiler, SQLCompiler):
    """Rounds what it stores."""

    def prepare_value(self, field: Any, value: Any) -> Any:
        """Return a parameter or a resolved expression."""
        return _fitted(field, super().prepare_value(field, value))


class SQLUpdateCompiler(compiler.SQLUpdateCompiler, SQLCompiler):
    """Rounds what it stores."""

    def pre_sql_setup(self) -> None:  # type: ignore[override]  # as in Django
        """Prepare the query."""
        super().pre_sql_setup()
        self.query.values = [(field, model, _fitted(field, value)) for field, model, value in self.query.values]  # type: ignore[attr-defined]  # not in the stubs


class SQLDeleteCompiler(compiler.SQLDeleteCompiler, SQLCompiler):
    """See the module."""


class SQLAggregateCompiler(compiler.SQLAggregateCompiler, SQLCompiler):
    """See the module."""
