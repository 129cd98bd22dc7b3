"""Applies the rules, and converts values together with their fast forms."""

import sqlite3
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from quorate.sql.typed.fast import arrays, documents, texts, times  # noqa: F401  (they add their rules)
from quorate.sql.typed.fast.decimals import as_float
from quorate.sql.typed.fast.natives import Native, Peek, plain
from quorate.sql.typed.fast.rules import RULES, Application
from quorate.sql.typed.operands import Context, Value, assigned, coerced, template_of
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.values import Converter, SqlType, converter, forms

# Each level of an expression may repeat the levels below it.
_LENGTH_MAX: Final = 12_000


def exactly(value: Value) -> Value:
    """Return a value with its exact text."""
    return value._replace(sql=value.native.exact) if value.native else value


def calls_python(template: str) -> bool:
    """Return whether a template of the library has one of its functions."""
    return "pg_" in template


def completed(native: Native | None, exact: str, operands: Sequence[Native]) -> Native | None:
    """Add what all rules leave out."""
    if native is None:
        return None
    native = native._replace(exact=exact, index_terms=frozenset().union(*(one.index_terms for one in operands)))
    return native if len(native.guarded) + len(exact) <= _LENGTH_MAX else None


def attempted(of: Callable[[Any], Any], value: Any) -> Any:
    """Return a function of a constant, or None if it fails. The statement reports the error if it gets that far."""
    try:
        return None if value is None else of(value)
    except (sqlite3.Error, *forms.VALUE_ERRORS):
        return None


def _peek_after(peek: Peek, convert: Converter, of: Callable[[Any], Any]) -> Any:
    return peek(lambda value: of(convert(value)))


def converted(value: Value, target: SqlType, context: Context = "assignment") -> Value:
    """Like `coerced`, but the result has a `native` if it can. Its text does not use that yet."""
    result = coerced(value, target, context)
    if (operand := value.native) is None:
        return result
    if result.sql == value.sql:
        return result._replace(native=operand)
    if operand.is_constant:
        convert = converter(value.type, target, context)
        peek = partial(_peek_after, operand.peek, convert) if operand.peek and convert else None
        return result._replace(native=plain(result.sql)._replace(is_constant=True, peek=peek))
    exact = coerced(exactly(value), target, context).sql
    native = None
    if rule := RULES.get(("cast", value.type.name, target.name)):
        native = rule(Application("cast", [operand], [value.type], target, exact))
    elif not calls_python(str(template_of(value.type, target, context))):
        native = Native(result.sql)
    return result._replace(native=completed(native, exact, [operand]))


def fast_assigned(value: Value, column: TypedColumn) -> str:
    """Like `assigned`."""
    sql = assigned(value, column)
    if value.native is None or value.native.is_constant or column.identity:
        return sql
    if (column.form and not column.is_typed) or (native := converted(value, column.type).native) is None:
        return sql
    if column.form is None:
        return native.guarded
    if native.units is None:
        return sql
    return as_float(native.units)._replace(exact=assigned(exactly(value), column)).guarded
