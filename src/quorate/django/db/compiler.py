"""Compiles arithmetic on decimals to the functions of `sql._decimals`. Django finds the compilers by their names."""

from decimal import Decimal
from typing import Any, Final

from django.core.exceptions import FieldError
from django.db import models
from django.db.models import expressions, functions
from django.db.models.sql import compiler

_OPERATIONS: Final = {"+": "+", "-": "-", "*": "*", "/": "/", "%%": "mod"}
_CALLS: Final = {functions.Round: "round", functions.Mod: "mod"}
_KEEP_PLACES: Final = (models.Sum, models.Min, models.Max, models.Window, models.ExpressionWrapper, expressions.Ref)


def _has_type(node: Any, *kinds: Any) -> bool:
    try:
        return isinstance(node.output_field, kinds)
    except (AttributeError, FieldError):
        return False


def _are_decimals(*nodes: Any) -> bool:
    return any(_has_type(one, models.DecimalField) for one in nodes) and all(
        _has_type(one, models.DecimalField, models.IntegerField) for one in nodes
    )


def places_of(node: Any) -> int | None:
    """Return how many decimal places the exact value of an expression has, if that is known."""
    if isinstance(node, _KEEP_PLACES):
        return places_of(node.get_source_expressions()[0])
    if isinstance(node, expressions.Col):
        return 0 if isinstance(node.target, models.IntegerField) else getattr(node.target, "decimal_places", None)
    if isinstance(node, models.Value) and isinstance(node.value, int | Decimal):
        return len(f"{Decimal(node.value):f}".partition(".")[2])
    if isinstance(node, functions.Coalesce) or getattr(node, "connector", "") in {"+", "-", "*"}:
        places: list[Any] = [places_of(one) for one in node.get_source_expressions()]
        if None not in places:
            return int(sum(places) if getattr(node, "connector", "") == "*" else max(places))
    return None


class SQLCompiler(compiler.SQLCompiler):
    """See the module."""

    def compile(self, node: Any) -> Any:
        """Return the text and the parameters of an expression."""
        kind = type(node)
        if kind in {models.Sum, models.Avg} and _are_decimals(node, node.source_expressions[0]):
            node = node.copy()
            node.function = f"quorate_decimal_{kind.name.lower()}"
        elif kind is models.Window and type(node.source_expression) in {models.Sum, models.Avg} and _are_decimals(node):
            node = node.copy()
            node.source_expression = inner = node.source_expression.copy()
            inner.function = f"quorate_decimal_{inner.name.lower()}"
        operation = _OPERATIONS.get(node.connector) if kind is expressions.CombinedExpression else _CALLS.get(kind)
        if not operation or not _are_decimals(*node.get_source_expressions()):
            return super().compile(node)
        (left, before), (right, after) = map(self.compile, node.get_source_expressions())
        if self.query.alias_cols:
            return f"CAST(quorate_decimal('{operation}', {left}, {right}) AS NUMERIC)", [*before, *after]
        # This is a check, an index or a generated column. Clients without these functions must be able to use it.
        if operation == "/":
            return f"(CAST({left} * 1.0 / {right} AS NUMERIC))", [*before, *after]
        if places := places_of(node):
            return f"(CAST(ROUND({left} {operation} {right}, {places}) AS NUMERIC))", [*before, *after]
        return super().compile(node)


def _fitted(field: Any, value: Any) -> Any:
    """Round a computed value to the places of its column, as reading it does."""
    is_computed = hasattr(value, "resolve_expression") and not isinstance(value, expressions.DatabaseDefault)
    if not is_computed or not isinstance(field, models.DecimalField) or field.decimal_places is None:
        return value
    template = f"quorate_decimal('round', %(expressions)s, {field.decimal_places})"
    return models.Func(value, template=template, output_field=field)


class SQLInsertCompiler(compiler.SQLInsertCompiler, SQLCompiler):
    """Rounds what it stores."""

    def prepare_value(self, field: Any, value: Any) -> Any:
        """Return a parameter or a resolved expression."""
        return _fitted(field, super().prepare_value(field, value))


class SQLUpdateCompiler(compiler.SQLUpdateCompiler, SQLCompiler):
    """Rounds what it stores."""

    def pre_sql_setup(self) -> None:
        """Prepare the query."""
        super().pre_sql_setup()
        self.query.values = [(field, model, _fitted(field, value)) for field, model, value in self.query.values]


class SQLDeleteCompiler(compiler.SQLDeleteCompiler, SQLCompiler):
    """See the module."""


class SQLAggregateCompiler(compiler.SQLAggregateCompiler, SQLCompiler):
    """See the module."""
