"""Tests that follow from a condition, and by which SQLite finds its rows sooner."""

from typing import Final

from quorate.sql.typed.fast.casts import converted
from quorate.sql.typed.fast.comparisons import SWAPPED
from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.values import SqlType

_BRANCH_COUNT_MAX: Final = 16


def shared_tests(condition: nodes.Operation, scope: Scope) -> list[str]:
    """Return a test for each column that all branches of a compiled OR equate with something.

    Without it, SQLite would join all the tables of the condition first, perhaps by trying all pairs.
    """
    if condition.name != "or" or not scope.unit.has_fast_forms or len(scope.unit.tables) < 2:
        return []
    branches = list(map(nodes.conjuncts_of, condition.operands))
    if not 1 < len(branches) <= _BRANCH_COUNT_MAX or all(len(one) == 1 for one in branches):
        return []
    equalities = [_equalities(one, scope) for one in branches]
    found = []
    for columns in equalities[0]:
        if all(columns in one for one in equalities):
            texts = [one[columns] for one in equalities]
            found.append(texts[0] if len(columns) == 2 else f"({' OR '.join(texts)})")
    return found


def _equalities(tests: list[nodes.Term], scope: Scope) -> dict[frozenset[str], str]:
    """Return those of a column with another or with a constant, by the texts of their columns."""
    facts = scope.unit.facts
    found = {}
    for test in tests:
        match test:
            case nodes.Operation("=", [nodes.Reference(), nodes.Reference() | nodes.Constant() | nodes.Parameter()]):
                columns = (facts.value(one).sql for one in test.operands if isinstance(one, nodes.Reference))
                found[frozenset(columns)] = facts.value(test).sql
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
