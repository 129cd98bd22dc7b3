"""Finds what a default or a body after RETURN depends on. They are stored as text, but must keep their meaning."""

from collections.abc import Iterator

from quorate.sql.typed.routines.fragments import Fragment, expression
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import SqlType


def bound_meanings(catalog: Catalog) -> dict[str, set[tuple[str, str]]]:
    """Return for each function the columns and tables that its names can mean, each with its type."""
    return {
        name: {one for text in function.bound_texts for one in _meanings(expression(f"({text})"), catalog)}
        for name, function in catalog.routines.functions.items()
    }


def constant_classes(body: Fragment) -> Iterator[str]:
    """Yield the folded names in constants of the type regclass."""
    for node in walk(body.tree):
        match node:
            case nodes.Cast(nodes.Constant(str(text)), SqlType("regclass")):
                yield folded(text.rpartition(".")[2].strip('"'))


def _meanings(body: Fragment, catalog: Catalog) -> Iterator[tuple[str, str]]:
    yield from ((name, "regclass") for name in constant_classes(body) if name in catalog.by_name)
    names = {folded(one.column) for one in walk(body.tree) if isinstance(one, nodes.Reference)}
    uses_all = _uses_unnamed_columns(body)
    for table in filter(None, map(catalog.relation, body.tables)):
        for name, column in table.columns.items():
            if uses_all or name in names:
                yield f"{table.name}.{name}", str(column.type)


def _uses_unnamed_columns(body: Fragment) -> bool:
    tested = []
    for node in walk(body.tree):
        match node:
            case nodes.Subquery(query, "exists"):
                tested.append(id(query.body))
            case nodes.Join(is_natural=True) | nodes.FromItem(str(), column_names=[_, *_]):
                return True
            case nodes.Select(items) if id(node) not in tested and any(isinstance(one, nodes.Star) for one, _ in items):
                return True
    return False
