"""Tests that follow from a condition, and by which SQLite finds its rows sooner."""

from quorate.sql.typed import nodes
from quorate.sql.typed.fast.casts import converted
from quorate.sql.typed.fast.comparisons import SWAPPED
from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import Scope
from quorate.sqlvalues import SqlType


def shared_equalities(condition: nodes.Operation, scope: Scope) -> list[str]:
    """Return the equalities of columns that each branch of a compiled OR has. Without them, a join tries all pairs."""
    facts = scope.unit.facts
    if condition.name != "or" or not (scope.unit.has_fast_forms and len(condition.operands) > 1):
        return []
    first, *others = map(nodes.conjuncts_of, condition.operands)
    found = []
    for test in first:
        match test:
            case nodes.Operation("=", [nodes.Reference() as left, nodes.Reference() as right]):
                swapped = nodes.Operation("=", [right, left])
                if facts.is_compiled(test) and all(test in one or swapped in one for one in others):
                    found.append(facts.value(test).sql)
    return found


def with_constants_once(condition: nodes.Term, value: Value, scope: Scope) -> Value:
    """In ON of an outer join, SQLite computes even a constant for each row, unless it is inside a subquery.

    But it searches no index for such a condition. So a test of a column against another, or of a key, stays outside.
    """
    if not scope.is_outer_join or value.native is None or value.native.index_terms:
        return value
    if not isinstance(condition, nodes.Operation):
        return value
    natives = [scope.unit.facts.value(one).native for one in condition.operands]
    if any(one is None or one.is_indexed for one in natives) or not any(one and one.is_constant for one in natives):
        return value
    return value._replace(sql=f"(SELECT {value.sql})")


def day_ranges(condition: nodes.Term, scope: Scope) -> list[str]:
    """Return tests on an indexed time that each row passes for which a condition on its local date is true.

    No zone is a whole day away from UTC. Where `date` has no result, the range is open.
    """
    facts = scope.unit.facts
    if not isinstance(condition, nodes.Operation) or condition.name not in SWAPPED:
        return []
    if not scope.unit.has_fast_forms or not all(map(facts.is_compiled, condition.operands)):
        return []
    local, other = map(facts.value, condition.operands)
    if not (local.native and local.native.instant and other.native and other.native.is_constant):
        return []
    if other.type.name not in ("date", "timestamp", "unknown"):
        return []
    day = converted(other, SqlType("date")).sql
    tests = []
    if condition.name in ("=", ">", ">="):
        tests.append(f"{local.native.instant} >= coalesce(date({day}, '-1 day'), '')")
    if condition.name in ("=", "<", "<="):
        tests.append(f"{local.native.instant} < coalesce(date({day}, '+2 days'), 'z')")
    return tests
