"""Finds the conditions that can be tested on each source of a join, before its rows are joined."""

from collections.abc import Iterator
from typing import Final

from quorate.sql.typed.facts import Facts, Role
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.syntax import nodes

# They give NULL if an operand is NULL.
_STRICT: Final = (
    *("=", "<>", "<", "<=", ">", ">=", "not", "+", "-", "*", "/", "%", "->", "->>", "@>", "<@"),
    *("~", "~*", "~~", "~~*", "!~", "!~*", "!~~", "!~~*", "abs", "length", "lower", "upper"),
)


def restrictions_of(
    item: nodes.FromItem, origin: nodes.FromItem | nodes.Join, where: nodes.Term | None, scope: Scope
) -> list[nodes.Term]:
    """Return conditions without which a row of an item cannot change the result. They may name other sources too."""
    facts = scope.unit.facts
    required = nodes.conjuncts_of(where) if where else []
    seen = list(required)
    while isinstance(origin, nodes.Join):
        own = nodes.conjuncts_of(origin.condition) if origin.condition else scope.using[id(origin)]
        # An outer join adds rows with NULL for one side. If a later condition rejects those, it is an inner join.
        padded = []
        for side, kinds in ((origin.left, ("right", "full")), (origin.right, ("left", "full"))):
            if origin.kind in kinds and not any(rejects_null(one, _items_in(side), facts) for one in required):
                padded.append(side)
        origin = origin.left if id(item) in _items_in(origin.left) else origin.right
        if any(side is origin for side in padded):
            required = []
        if all(side is origin for side in padded):
            required += own
            seen += own
    return required + list(_implied(required, seen, scope))


def _items_in(origin: nodes.FromItem | nodes.Join) -> set[int]:
    return {id(one) for one in nodes.items_of(origin)}


def rejects_null(condition: nodes.Term, items: set[int], facts: Facts) -> bool:
    """Return whether a condition cannot hold if all columns of some items are NULL."""
    match condition:
        case nodes.Operation("and", operands):
            return any(rejects_null(one, items, facts) for one in operands)
        case nodes.Operation("or", operands):
            return all(rejects_null(one, items, facts) for one in operands)
        case nodes.Operation("is not null", [operand]) | nodes.Quantified(left=operand, is_all=False):
            return _is_null(operand, items, facts)
    return _is_null(condition, items, facts)


def _is_null(term: nodes.Term, items: set[int], facts: Facts) -> bool:
    """Return whether a term is certainly NULL if all columns of some items are."""
    match term:
        case nodes.Reference():
            return all(id(one.source.item) in items for one in facts.mark(term).origins)
        case nodes.Cast(operand) | nodes.Collate(operand) | nodes.Operation("in", [operand, _, *_]):
            return _is_null(operand, items, facts)
        case nodes.Operation(name, operands) | nodes.FunctionCall(name, operands) if name in _STRICT:
            return any(_is_null(one, items, facts) for one in operands)
    return False


def _equalities(conditions: list[nodes.Term]) -> Iterator[tuple[nodes.Reference, nodes.Term]]:
    for condition in conditions:
        if isinstance(condition, nodes.Operation) and condition.name == "=":
            for column, other in (condition.operands, condition.operands[::-1]):
                if isinstance(column, nodes.Reference):
                    yield column, other


def _implied(required: list[nodes.Term], seen: list[nodes.Term], scope: Scope) -> Iterator[nodes.Term]:
    """Yield `a = 7` for `a = b` and `b = 7`."""
    facts = scope.unit.facts
    fixed = {facts.mark(one).origins: value for one, value in _equalities(seen) if not facts.has(value, Role.COLUMN)}
    for column, other in _equalities(required):
        if value := fixed.get(facts.mark(other).origins):
            first = facts.value(column)
            second = facts.value(other)
            if (first.type, first.collation) == (second.type, second.collation):
                yield nodes.Operation("=", [column, value])
