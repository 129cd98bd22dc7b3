"""What the tree of an expression tells about its decimal value."""

from decimal import Decimal
from typing import Any, Final

from django.core.exceptions import FieldError
from django.db import models
from django.db.models import expressions, functions
from django.db.models.functions.mixins import NumericOutputFieldMixin
from django.db.models.sql import Query

_OPERATIONS: Final = {"+": "+", "-": "-", "*": "*", "/": "/", "%%": "mod"}
_CALLS: Final = {functions.Round: "round", functions.Mod: "mod"}
_KEEP_PLACES: Final = (models.Sum, models.Min, models.Max, models.Window, models.ExpressionWrapper, expressions.Ref)


def _has_type(node: Any, *kinds: Any) -> bool:
    try:
        return isinstance(node.output_field, kinds)
    except (AttributeError, FieldError):
        return False


def are_decimals(*nodes: Any) -> bool:
    """Return whether one of some expressions is a decimal, and the others are decimals or integers."""
    return any(_has_type(one, models.DecimalField) for one in nodes) and all(
        _has_type(one, models.DecimalField, models.IntegerField) for one in nodes
    )


def operation_of(node: Any) -> str | None:
    """Return the name of an operation on two decimals, or None for any other expression."""
    kind = type(node)
    operation = _OPERATIONS.get(node.connector) if kind is expressions.CombinedExpression else _CALLS.get(kind)
    return operation if operation and are_decimals(*node.get_source_expressions()) else None


def is_indexed_operation(node: Any) -> bool:
    """Return whether an expression is the parentheses that an index puts around an operation on decimals."""
    if type(node) is not models.Func or node.extra != {"template": "(%(expressions)s)"}:
        return False
    inner, *others = node.source_expressions
    while type(inner) is models.ExpressionWrapper:
        inner = inner.expression
    return not others and operation_of(inner) is not None


def literal_of(node: Any) -> str | None:
    """Return the SQL of an ordinary constant number, or None for any other expression."""
    if type(node) is not models.Value:
        return None
    if type(node.value) is int and type(node.output_field) is models.IntegerField:
        return f"({node.value})"
    if type(node.value) is Decimal and type(node.output_field) is models.DecimalField and node.value.is_finite():
        return f"CAST('{node.value}' AS NUMERIC)"
    return None


def sum_in(node: Any) -> Any:
    """Return the sum or average of decimals that an expression or its window computes, or None."""
    inner = node.get_source_expressions()[0] if type(node) is models.Window else node
    if type(inner) not in (models.Sum, models.Avg) or inner.extra.keys() & {"function", "template"}:
        return None
    return inner if are_decimals(node, inner.source_expressions[0]) else None


def places_of(node: Any) -> int | None:
    """Return how many decimal places an expression has if its columns have the declared ones, or None if unknown."""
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


def summed_places_of(node: Any) -> int | None:
    """Like `places_of`, but also look into the expressions whose results are shown without trailing zeros."""
    if isinstance(node, models.Case):
        parts = [*(case.result for case in node.cases), node.default]
    elif isinstance(node, functions.Abs | functions.Coalesce | functions.Greatest | functions.Least | expressions.Ref):
        parts = node.get_source_expressions()
    elif isinstance(node, models.Value) and node.value is None:
        return 0
    else:
        return places_of(node)
    places: list[Any] = [summed_places_of(one) for one in parts]
    return None if None in places else int(max(places))


def is_short_column(node: Any) -> bool:
    """Return whether an expression is a decimal column whose values fit into a float."""
    digit_count = getattr(node.target, "max_digits", None) if isinstance(node, expressions.Col) else None
    return digit_count is not None and digit_count <= 15


def divides_evenly(divisor: Any) -> bool:
    """Return whether a divisor is a constant that adds only a few places, such as 4 or 100."""
    if not isinstance(divisor, models.Value) or not isinstance(divisor.value, int | Decimal):
        return False
    digits = "".join(map(str, Decimal(divisor.value).as_tuple().digits))
    return digits.rstrip("0") in {"1", "2", "4", "5", "8", "25"}


def may_be_endless(node: Any) -> bool:
    """Return whether an expression can have endless digits, as quotients, averages and roots do."""
    if isinstance(node, Query):
        return any(map(may_be_endless, node.annotation_select.values()))
    if isinstance(node, functions.Round) or not hasattr(node, "get_source_expressions"):
        return False
    connector = getattr(node, "connector", "")
    if isinstance(node, NumericOutputFieldMixin | expressions.RawSQL) or connector == "^":
        return True
    if connector == "/" and not divides_evenly(node.rhs):
        return True
    return any(map(may_be_endless, node.get_source_expressions()))


def additions_in(node: Any) -> int | None:
    """Return the number of additions in a sum of products of columns, or None for any other expression."""
    if isinstance(node, expressions.Col):
        return 0
    if isinstance(node, models.ExpressionWrapper):
        return additions_in(node.expression)
    if type(node) is not expressions.CombinedExpression:
        return None
    left = additions_in(node.lhs)
    right = additions_in(node.rhs)
    if left is None or right is None:
        return None
    if node.connector in ("+", "-"):
        return left + right + 1
    return 0 if node.connector == "*" and left == right == 0 else None
