"""Refuses the values that SQLite would take from any one of the rows that GROUP BY or DISTINCT merges."""

from collections.abc import Sequence

from quorate.sql.typed.facts import Facts, Role
from quorate.sql.typed.namespaces import Origin
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import sql_error


def _is_among(term: object, keys: Sequence[nodes.Term], facts: Facts) -> bool:
    return any(term is key for key in keys) or any(facts.is_same(term, key) for key in keys)


def check_grouped(terms: object, keys: Sequence[nodes.Term], scope: Scope) -> None:
    """Require that each column of the query is in a key, is in an aggregate, or follows from a primary key."""
    facts = scope.unit.facts
    grouped: set[Origin] = set()
    for key in keys:
        for column in facts.find(key, Role.COLUMN, scope.level):
            if len(origins := facts.mark(column).origins) == 1 and facts.is_same(column, key):
                grouped.update(origins)

    def is_ungrouped(node: object) -> bool:
        is_column = facts.is_marked(node, Role.COLUMN, scope.level)
        return is_column and not all(_follows_from(grouped, one) for one in facts.mark(node).origins)

    def is_valid(node: object) -> bool:
        if facts.is_marked(node, Role.AGGREGATE | Role.FOREIGN, scope.level):
            return True
        # The comparison comes last, because it can tie the compiled statement to the values of its parameters.
        return not any(map(is_ungrouped, walk(node))) or _is_among(node, keys, facts)

    for node in walk(terms, is_valid):
        if is_ungrouped(node) and not is_valid(node):
            name = f"{facts.mark(node).origins[0].source.name}.{facts.value(node).name}"
            raise sql_error("42803", f'column "{name}" must appear in GROUP BY or be used in an aggregate function')


def _follows_from(grouped: set[Origin], column: Origin) -> bool:
    if column in grouped or column.place is None:
        return True
    table = column.source.original
    if table is None or not table.key:
        return False
    return all(Origin(column.source, list(table.columns).index(name)) in grouped for name in table.key)


def check_distinct(outputs: Sequence[nodes.Term], order: Sequence[nodes.Term], facts: Facts) -> None:
    """Require that SELECT DISTINCT is sorted by its own columns."""
    if not all(_is_among(key, outputs, facts) for key in order):
        raise sql_error("42P10", "for SELECT DISTINCT, ORDER BY expressions must appear in select list")


def check_distinct_on(distinct: Sequence[nodes.Term], order: Sequence[nodes.Term], facts: Facts) -> None:
    """Require that ORDER BY has no other key before one of DISTINCT ON."""
    missing = list(distinct)
    for key in order:
        if missing and not _is_among(key, distinct, facts):
            raise sql_error("42P10", "SELECT DISTINCT ON expressions must match initial ORDER BY expressions")
        missing = [one for one in missing if not facts.is_same(one, key)]
