"""Makes a query use an index on an expression that SQLite would not match with its text. See `stored_keys.py`."""

from typing import Final

from quorate.sql.typed.facts import Role
from quorate.sql.typed.operands import Value, common_name, unified
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import Tokens, folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import StoredKey
from quorate.sqlbase.values import TEXT, library

_SWAPPED: Final = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
# A lookup repeats its parameters, and their number in a statement is limited.
_ITEM_COUNT_MAX: Final = 1000
# A part of a document as it was written, as jsonb prints it, and as SQLite's own operator returns it.
_SPELLINGS: Final = (
    "{0}, iif(json_valid({0}), pg_cast({0}, 'explicit dynamic jsonb'), NULL), iif(json_valid({0}), {0} ->> '$', NULL)"
)


def key_lookups(condition: nodes.Term, scope: Scope) -> list[str]:
    """Return tests on stored keys that each row passes for which a compiled condition is true."""
    if scope.unit.is_stored or not any(one.stored_keys for one in scope.unit.tables):
        return []
    tests = [one.stored for one in _keys_for(scope.unit.facts.value(condition), scope)]
    match condition:
        case nodes.Operation("in", [left, *items]) if 0 < len(items) <= _ITEM_COUNT_MAX:
            tests += _comparisons(left, "=", items, scope)
        case nodes.Operation(operator, [left, right]) if operator in _SWAPPED:
            tests += _comparisons(left, operator, [right], scope) + _comparisons(
                right, _SWAPPED[operator], [left], scope
            )
    return tests


def as_indexed(value: Value, scope: Scope) -> Value | None:
    """Return the other text with which an index has a key of ORDER BY, if there is one."""
    for key in _keys_for(value, scope):
        if key.stored != key.compiled and _has_order(key, value) and not scope.unit.is_stored:
            return value.renamed(key.stored)
    return None


def _has_order(key: StoredKey, value: Value) -> bool:
    return not key.respells_json and key.collation == folded(value.collation or library.collation_of(value.type))


def _comparisons(left: nodes.Term, operator: str, others: list[nodes.Term], scope: Scope) -> list[str]:
    facts = scope.unit.facts
    if not all(map(facts.is_compiled, [left, *others])) or not (keys := _keys_for(facts.value(left), scope)):
        return []
    values = [facts.value(one) for one in (left, *others)]
    kind = values[0].type.name
    is_converted = kind == "float4" or kind != common_name(*{one.type.name: None for one in values})
    has_other_collation = any(one.collation not in ("", values[0].collation) for one in values)
    if is_converted or has_other_collation or facts.has(others, Role.FOREIGN):
        return []
    # The plus removes the affinity of a cast, with which SQLite would not search an index on an expression.
    probes = [f"+{one.sql}" for one in unified(values, operator)[1:]]
    has_cast = kind in ("float8", "numeric") and any(one.type.name != kind for one in values)
    is_exact = operator == "=" and kind == TEXT.name and not values[0].collation
    tests = []
    for key in keys:
        if (key.stored != key.compiled or has_cast) and (is_exact or _has_order(key, values[0])):
            listed = ", ".join(map(_SPELLINGS.format, probes) if key.respells_json else probes)
            word = "IN" if operator == "=" else operator
            tests.append(f"({key.stored} COLLATE {quoted(key.collation)} {word} ({listed}))")
    return tests


def _keys_for(value: Value, scope: Scope) -> list[StoredKey]:
    inner = value.inner_native
    if inner and inner.is_indexed and inner.index_terms and value.type.name in ("float8", "numeric"):
        return [StoredKey(value.sql, value.sql, library.collation_of(value.type))]  # SQLite merges its subquery
    found = []
    for source in scope.sources:
        for key in source.relation.stored_keys if source.relation and source.qualifier else ():
            compiled = _qualified(key.compiled, source.qualifier)
            if scope.unit.is_spelled(value.sql, compiled):
                found.append(key._replace(compiled=compiled, stored=_qualified(key.stored, source.qualifier)))
    return found


def _qualified(expression: str, table: str) -> str:
    tokens = Tokens(expression)
    for place, word in enumerate(tokens.words):
        if word.startswith('"') and tokens[place - 1] != "collate" and tokens[place + 1] != "(":
            tokens.texts[place] = tokens.texts[place].replace('"', f'{quoted(table)}."', 1)
    return tokens.text()
