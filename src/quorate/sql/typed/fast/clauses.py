"""Decides where GROUP BY, DISTINCT and ORDER BY get the keys of `keys.py`, and where an index is better."""

from typing import Final

from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.comparisons import may_be_indexed
from quorate.sql.typed.fast.keys import equality_keys, order_keys, table_column
from quorate.sql.typed.scopes import Scope
from quorate.sql.typed.sorting import QueryKey
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk

_FEW_ROWS_MAX: Final = 1000


def merges_by_index(terms: list[nodes.Term], order: list[QueryKey], query: nodes.Query, scope: Scope) -> bool:
    """Return whether equal keys should be found in the order of an index: for a whole table, or to stop early."""
    facts = scope.unit.facts
    assert isinstance(query.body, nodes.Select), "it has GROUP BY or DISTINCT"
    if not any(facts.value(one).type.name in ("text", "bpchar", "numeric", "jsonb") for one in terms):
        return True
    if not all(may_be_indexed(one, scope) for one in terms):
        return False
    if query.limit and (not order or may_be_indexed(order[0].term, scope)):
        return not facts.has([one.term for one in order], Role.AGGREGATE)
    columns = [column for one in terms if (column := table_column(one, scope))]
    if len(columns) < len(terms):
        return any(one.has_expression_index for one in scope.unit.tables)
    if scope.is_joined or query.body.where:
        return False
    names = {one.name for one in columns}
    return any(names == set(index.columns[: len(names)]) for index in columns[0].indexes)


def fast_group(keys: list[QueryKey]) -> list[QueryKey]:
    """Return the keys of a GROUP BY that no index serves."""
    return [_with_texts(one, equality_keys(one.value)) for one in keys]


def _with_texts(key: QueryKey, texts: list[str]) -> QueryKey:
    return key if texts == [key.value.ordered] and not key.value.is_stored_in_order else key._replace(fast=texts)


def fast_order(keys: list[QueryKey], query: nodes.Query, scope: Scope, *, may_use_index: bool) -> list[QueryKey]:
    """Return the keys of ORDER BY. An index can serve only the first ones."""
    found = []
    for key in keys:
        may_use_index = may_use_index and _may_be_in_order(key, query, scope)
        is_costly = key.position and any(isinstance(one, nodes.Subquery) for one in walk(key.term))
        if may_use_index or is_costly or scope.unit.facts.has(key.term, Role.VOLATILE | Role.FOREIGN):
            found.append(key)
        else:
            keeps_few = key.value.is_in_dictionary_order and _keeps_few(query, scope)
            found.append(_with_texts(key, order_keys(key.value, keeps_few=keeps_few)))
    return found


def _may_be_in_order(key: QueryKey, query: nodes.Query, scope: Scope) -> bool:
    """Of a value that is not native, the indexes are unknown. If all its rows are read, they matter little."""
    if key.value.native:
        return key.value.native.is_indexed or key.value.native.is_constant
    reads_all = query.limit is None and query is scope.unit.tree
    if reads_all and not any(one.has_expression_index for one in scope.unit.tables):
        return False
    return may_be_indexed(key.term, scope)


def _is_few(count: int) -> bool:
    return count <= _FEW_ROWS_MAX


def _keeps_few(query: nodes.Query, scope: Scope) -> bool:
    if isinstance(query.body, nodes.Select) and query.body.distinct_on:
        return False
    counts = [scope.inner().value(one).native for one in (query.limit, query.offset) if one]
    return bool(query.limit) and all(one and one.peek and one.peek(_is_few) for one in counts)
