"""Comparisons without a collation of Python."""

from collections.abc import Sequence
from typing import Final

from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.casts import converted
from quorate.sql.typed.fast.decimals import rescaled, units_of
from quorate.sql.typed.fast.documents import compared_part
from quorate.sql.typed.fast.natives import Native, derived, merged
from quorate.sql.typed.local_times import ZONE
from quorate.sql.typed.operands import EQUALITIES, INTEGERS, Value, common_name, for_comparison
from quorate.sql.typed.scopes import Scope, Unit
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import SqlType

SWAPPED: Final = {"=": "=", "<>": "<>", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
# Some forms of IN have an OR for each item.
_CHAIN_LENGTH_MAX: Final = 30
_HINTS: Final = ("likely", "unlikely", "likelihood")
_ROUNDINGS: Final = {">": "ROUND_FLOOR", "<=": "ROUND_FLOOR", "<": "ROUND_CEILING", ">=": "ROUND_CEILING"}


def may_be_indexed(term: nodes.Term, scope: Scope) -> bool:
    """Return whether an index might serve a compiled term, for which it has to keep its collation."""
    facts = scope.unit.facts
    if native := facts.value(term).native or facts.value(term).inner_native:
        return native.is_indexed
    if isinstance(term, nodes.Subquery):
        return False
    columns = [facts.value(one) for one in facts.find(term, Role.COLUMN)]
    return any(not one.native or one.native.index_terms or one.sql == facts.value(term).sql for one in columns)


def _test(left: str, operator: str, others: Sequence[str]) -> str:
    return f"({left} IN ({', '.join(others)}))" if operator == "in" else f"({left} {operator.upper()} {others[0]})"


def _best(value: Value) -> str:
    return value.native.guarded if value.native else value.sql


def fast_comparison(term: nodes.Operation, scope: Scope) -> Native | None:
    """Return another form of IN with a list, or of a comparison of two values."""
    operator = term.name
    terms = term.operands
    if operator in SWAPPED and _is_fixed(terms[0], scope):
        operator = SWAPPED[operator]
        terms = terms[::-1]
    given = for_comparison([scope.unit.facts.value(one) for one in terms])
    name = common_name(*{one.type.name: None for one in given})
    if name is None or name in INTEGERS or any(one.collation for one in given):
        return None
    values = [converted(one, SqlType(name), "implicit") for one in given]
    if name in EQUALITIES:
        if operator in _ROUNDINGS or any(_needs_collation(one, term, scope) for one in terms):
            return None
        left, *others = map(_best, values)
        return Native(_test(f"{left} COLLATE {EQUALITIES[name]}", operator, others))
    first = given[0].native
    if first is None or first.is_constant or operator in ("is", "is not"):
        return None
    if any(one.native and one.native.is_indexed and one.native.index_terms for one in given):
        return None
    are_fixed = all(_is_fixed(one, scope) for one in terms[1:])
    if name == "numeric" and are_fixed:
        return _with_fixed_decimals(values, operator)
    if name == "numeric" and len(values) <= _CHAIN_LENGTH_MAX:
        return _of_decimals(values, operator)
    if name == "interval" and are_fixed and first.microseconds:
        lengths = [_once(f"pg_interval_length({one.sql})", one) for one in values[1:]]
        return Native(_test(first.microseconds, operator, lengths))
    if name == "jsonb" and are_fixed and not first.is_indexed and len(values) <= _CHAIN_LENGTH_MAX:
        return _with_documents(first, operator, values[1:])
    is_local = name == "timestamptz" and ZONE.get()
    if given[0].type.name == "date" and name in ("timestamp", "timestamptz") and are_fixed and not is_local:
        days = [_once(f"replace({one.sql}, ' 00:00:00', '')", one) for one in values[1:]]
        return Native(_test(f"{first.guarded} COLLATE binary", operator, days))
    if name == "float8" and any(one.type.name == "numeric" for one in given):
        left, *others = map(_best, values)
        return Native(_test(left, operator, others))
    return None


def _needs_collation(term: nodes.Term, test: nodes.Operation, scope: Scope) -> bool:
    native = scope.unit.facts.value(term).native
    if native and native.is_indexed and not native.index_terms:
        return test.name not in ("<>", "is not") and id(test) not in _unsearched(scope.unit)
    return may_be_indexed(term, scope)


def _unsearched(unit: Unit) -> set[int]:
    """Return the ids of the terms inside calls and CASE, for which SQLite searches no index."""
    if unit.unsearched is None:
        unit.unsearched = set()
        for node in walk(unit.tree):
            if isinstance(node, nodes.Case) or (
                isinstance(node, nodes.FunctionCall) and folded(node.name) not in _HINTS
            ):
                unit.unsearched.update(map(id, walk(node, lambda one: isinstance(one, nodes.Query))))
    return unit.unsearched


def _is_fixed(term: nodes.Term, scope: Scope) -> bool:
    """Return whether a term is the same for all rows."""
    facts = scope.unit.facts
    if isinstance(term, nodes.Subquery):
        return not facts.column_levels(term, scope.level) and not facts.has(term, Role.VOLATILE | Role.FOREIGN)
    native = facts.value(term).native
    return native is not None and native.is_constant


def _once(sql: str, fixed: Value) -> str:
    """SQLite computes a function of a constant once, but one of a subquery only inside another subquery."""
    return sql if fixed.native else f"(SELECT {sql})"


def _with_fixed_decimals(values: list[Value], operator: str) -> Native | None:
    first, *others = values
    if first.form and first.form.probe:
        return Native(_test(first.stored, operator, [_once(first.form.probe.format(one.sql), one) for one in others]))
    if first.native is None or first.native.is_indexed:
        return None
    units = units_of(first.native, first.type)
    rounding = _ROUNDINGS.get(operator, "")
    probes = [_once(f"pg_units({one.sql}, {units.scale}, '{rounding}')", one) for one in others]
    return Native(_test(units.sql, operator, probes), units.all_doubts)


def _of_decimals(values: list[Value], operator: str) -> Native | None:
    """An equality with a column may be that of a join, for which SQLite can build an index."""
    if all(one.is_stored_in_order for one in values):
        return Native(_test(values[0].stored, operator, [one.stored for one in values[1:]]))
    sides = []
    for value in values:
        native = value.native
        if native is None or native.is_indexed or (native.is_column and operator in ("=", "in")):
            return None
        sides.append(units_of(native, value.type))
    scale = max(one.scale for one in sides)
    sides = [rescaled(one, scale) for one in sides]
    return Native(
        _test(sides[0].sql, operator, [one.sql for one in sides[1:]]), merged(one.all_doubts for one in sides)
    )


def _with_documents(part: Native, operator: str, constants: list[Value]) -> Native | None:
    tests = []
    for constant in constants:
        test = constant.native and compared_part(part, "=" if operator == "in" else operator, constant.native)
        if test is None:
            return None
        tests.append(test)
    return derived(f"({' OR '.join(one.quick for one in tests)})", tests)
