"""Finds the tables whose statistics may decide the plan of a statement."""

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sqlbase.core import Tokens, folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk


def planned_tables(tree: nodes.Query | nodes.Change, catalog: Catalog) -> frozenset[str]:
    """Return their folded names. A statement that filters and sorts one table by one column has no choice."""
    names = []
    clauses: list[object] = []
    for node in walk(tree, lambda node: isinstance(node, nodes.ValueRows)):
        if isinstance(node, nodes.FromItem) and isinstance(node.origin, str):
            names.append(folded(node.origin))
        elif isinstance(node, nodes.Query):
            clauses.append(node.order)
        elif isinstance(node, nodes.Change):
            clauses.append(node.where)
        elif isinstance(node, nodes.Select):
            clauses += [node.where, node.group]
    tables = _stored_tables(names, catalog)
    if len(names) == 1 and tables == set(names) and len(_columns(clauses)) < 2:
        return frozenset()
    return tables


def _columns(clauses: list[object]) -> set[object]:
    """Return the names of the columns, and the positions that ORDER BY has in place of names."""
    found: set[object] = set()
    for node in walk(clauses):
        if isinstance(node, nodes.Reference):
            found.add(node.column)
        elif isinstance(node, nodes.SortKey) and isinstance(node.term, nodes.Constant):
            found.add(node.term.value)
    return found


def _stored_tables(names: list[str], catalog: Catalog) -> frozenset[str]:
    """A view stands for all tables whose names occur in it."""
    kinds = {}
    waiting = list(names)
    while waiting:
        name = waiting.pop()
        if name not in kinds and (entry := catalog.by_name.get(name)) is not None:
            kinds[name] = entry.kind
            if entry.kind == "view":
                tokens = Tokens(entry.sql)
                waiting += [folded(tokens.name(place)) for place in range(len(tokens))]
    return frozenset(name for name, kind in kinds.items() if kind == "table" and not name.startswith("sqlite_"))
