"""Finds the fast form of a term whose operands have theirs."""

import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.sql.typed.calls import applied
from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.casts import attempted, calls_python, completed, converted, exactly
from quorate.sql.typed.fast.choices import of_choice, of_two
from quorate.sql.typed.fast.comparisons import SWAPPED, fast_comparison
from quorate.sql.typed.fast.decimals import SCALE_MAX, of_float, units_of
from quorate.sql.typed.fast.natives import Native, derived, plain
from quorate.sql.typed.fast.quotients import cut_quotient, whole_quotient
from quorate.sql.typed.fast.rules import RULES, Application
from quorate.sql.typed.operands import Value, common_name
from quorate.sql.typed.scopes import MARK, Scope, Unit
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.values import SIGNATURES, SqlType, library, same

_COMPARISONS: Final = (*SWAPPED, "is", "is not", "in")
_NUMERIC: Final = SqlType("numeric")
_ROUNDINGS: Final = ("round", "trunc", "floor", "ceil", "ceiling")
_LOGIC: Final = ("and", "or", "not", "is null", "is not null")


def with_fast_form(term: nodes.Term, value: Value, scope: Scope) -> Value:
    """Return a compiled term with its `native`, and with the best text."""
    unit = scope.unit
    if isinstance(term, nodes.Constant | nodes.Parameter):
        constant = Native(value.sql, exact=value.sql, is_constant=True, peek=partial(_peek, unit, term))
        return value._replace(native=constant)
    if unit.facts.mark(term).role is not Role.NONE:
        return _of_aggregate(term, value, scope)
    terms = _operands_of(term)
    if terms is None or not all(map(unit.facts.is_compiled, terms)):
        return value
    operands = [unit.facts.value(one) for one in terms]
    if rounded := _rounded_quotient(term, value, operands, scope):
        return _with_native(value, rounded, unit)
    if isinstance(term, nodes.Cast):
        return _with_native(value, _of_cast(value, operands[0]), unit)
    natives = [one.native for one in operands if one.native]
    name = folded(getattr(term, "name", "case"))
    is_comparison = isinstance(term, nodes.Operation) and name in _COMPARISONS and len(terms) > 1
    if len(natives) == len(terms) and all(one.is_constant for one in natives):
        return _constant(name, value, natives)
    if is_comparison:
        assert isinstance(term, nodes.Operation), "it is a comparison"
        return _comparison(term, value, operands, scope)
    if len(natives) < len(terms):
        return value
    if (value.type.is_array or value.type.name == "jsonb") and unit.facts.has(term, Role.AGGREGATE | Role.WINDOW):
        return value._replace(native=None)  # the rules of these types put their operands into subqueries
    if name == "/" and value.type == _NUMERIC:
        return _quotient(value, operands, unit)
    if name in (*_LOGIC, "case", "coalesce"):
        native = completed(of_choice(term, value, operands), value.sql, natives)
    elif name in ("greatest", "least", "nullif"):
        native = completed(of_two(name, value, operands), value.sql, natives)
    else:
        native = _of_call(name, value, operands)
    return _with_native(value, native, unit)


def _operands_of(term: nodes.Term) -> list[nodes.Term] | None:
    match term:
        case nodes.Operation(_, operands) | nodes.FunctionCall(_, operands):
            return operands
        case nodes.Cast(operand):
            return [operand]
        case nodes.Case(None, branches, otherwise):
            return [*(one for branch in branches for one in branch), otherwise]
    return None


def _with_native(value: Value, native: Native | None, unit: Unit) -> Value:
    if native is None or native.is_constant or native.is_indexed:
        return value._replace(native=native)
    if any(unit.is_spelled(value.sql, one) for one in sorted(native.index_terms)):
        return value._replace(native=native._replace(is_indexed=True))
    return value._replace(sql=native.guarded, native=native)


def _peek(unit: Unit, term: nodes.Constant | nodes.Parameter, of: Callable[[Any], Any]) -> Any:
    if isinstance(term, nodes.Constant):
        return attempted(of, library.encode(term.value))
    assumption = partial(attempted, of)
    return unit.pinned.setdefault((term.number, assumption), assumption(unit.values[term.number]))


def _constant(name: str, value: Value, operands: list[Native]) -> Value:
    """SQLite computes a function of the library once if its arguments are constant."""
    if name not in SIGNATURES and name not in ("array", "coalesce"):
        return value
    native = plain(value.sql)._replace(is_constant=True)
    peeks = [one.peek for one in operands if one.peek]
    if name == "array" and value.type.name == "text[]" and len(peeks) == len(operands):
        native = native._replace(peek=lambda of: attempted(of, json.dumps([peek(same) for peek in peeks])))
    return value._replace(native=native)


def _of_aggregate(term: nodes.Term, value: Value, scope: Scope) -> Value:
    """SQLite computes equal aggregates once, unless they have a parameter or a subquery."""
    facts = scope.unit.facts
    if not isinstance(term, nodes.FunctionCall) or not facts.is_marked(term, Role.AGGREGATE) or MARK in value.sql:
        return value
    operands = [facts.value(one) for one in (*term.arguments, term.condition) if one and facts.is_compiled(one)]
    is_of_sqlite = folded(term.name) in ("count", "sum", "min", "max") and not term.order
    if (
        folded(term.name) in ("min", "max")
        and len(operands) == 1
        and operands[0].native
        and operands[0].form
        and operands[0].type.modifiers
    ):
        native = of_float(f"{folded(term.name)}({operands[0].stored})", *operands[0].type.modifiers)
        return value._replace(sql=native.quick, native=native._replace(exact=value.sql, is_column=True))
    if is_of_sqlite and library.collation_of(value.type) == "binary" and all(one.native for one in operands):
        return value._replace(native=plain(value.sql)._replace(is_column=True))
    return value


def _of_cast(value: Value, operand: Value) -> Native | None:
    if operand.native is None or value.collation:
        return None
    result = converted(operand, value.type, "explicit")
    return result.native if result.sql == value.sql else None


def _quotient(value: Value, operands: list[Value], unit: Unit) -> Value:
    """The result is too costly to be native."""
    left, right = (converted(one, _NUMERIC) for one in operands)
    if not (left.native and right.native):
        return value
    exact = applied("/", [exactly(left), exactly(right)]).sql
    sql = whole_quotient(units_of(left.native, left.type), units_of(right.native, right.type), exact)
    if sql is None:
        return value
    return _with_native(value, completed(Native(sql), exact, [left.native, right.native]), unit)._replace(native=None)


def _rounded_quotient(term: nodes.Term, value: Value, operands: list[Value], scope: Scope) -> Native | None:
    rounding = "round"
    match term:
        case nodes.FunctionCall("round" | "trunc" as rounding, [nodes.Operation("/", sides), _]) if operands[1].native:
            peek = operands[1].native.peek
            scale = peek and peek(int)
        case nodes.FunctionCall(rounding, [nodes.Operation("/", sides)]) if rounding in _ROUNDINGS:
            scale = 0
        case nodes.Cast(nodes.Operation("/", sides), SqlType("int2" | "int4" | "int8")):
            scale = 0
        case nodes.Cast(nodes.Operation("/", sides), SqlType("numeric", (_, scale))):
            pass
        case _:
            return None
    if operands[0].type != _NUMERIC or operands[0].call is None or scale is None or scale not in range(SCALE_MAX):
        return None
    left, right = (converted(scope.unit.facts.value(one), _NUMERIC) for one in sides)
    if not (left.native and right.native) or (left.native.is_constant and right.native.is_constant):
        return None
    cut = cut_quotient(units_of(left.native, left.type), units_of(right.native, right.type), scale + 1, rounding)
    exact = applied("/", [exactly(left), exactly(right)]).sql
    operand = operands[0]._replace(native=completed(cut, exact, [left.native, right.native]))
    if isinstance(term, nodes.Cast):
        return _of_cast(value, operand)
    return _of_call(rounding, value, [operand, *operands[1:]])


def _of_call(name: str, value: Value, operands: list[Value]) -> Native | None:
    if name in ("!~~", "!~~*"):
        test = _of_call(name[1:], applied(name[1:], operands), operands)
        return test and completed(derived(f"(NOT {test.quick})", [test]), f"(NOT {test.exact})", [test])
    if value.call is None or any(one.collation not in ("", "binary") for one in operands):
        return None
    form, given = value.call
    if form not in SIGNATURES.get(name, ()) or len(given) != len(operands):
        return None
    arguments = [converted(one, SqlType(own.type.name), "explicit") for one, own in zip(operands, given, strict=True)]
    natives = [one.native for one, own in zip(arguments, given, strict=True) if one.native and one.sql == own.sql]
    if len(natives) < len(operands):
        return None
    exact = applied(name, list(map(exactly, operands))).sql
    native = None
    if rule := RULES.get((name, *form.arguments)):
        native = rule(Application(name, natives, [one.type for one in arguments], value.type, exact))
    elif not calls_python(form.template):
        native = Native(value.sql)
    return completed(native, exact, natives)


def _comparison(term: nodes.Operation, value: Value, operands: list[Value], scope: Scope) -> Value:
    natives = [one.native for one in operands if one.native]
    test = fast_comparison(term, scope)
    if test is None:
        name = common_name(*{one.type.name: None for one in operands})
        if name != "text" and library.collation_of(SqlType(str(name))) != "binary":
            return value
        test = Native(value.sql)
    native = completed(test, value.sql, natives)
    if native is None or len(natives) < len(operands):
        return value._replace(sql=test._replace(exact=value.sql).guarded)
    return _with_native(value, native, scope.unit)
