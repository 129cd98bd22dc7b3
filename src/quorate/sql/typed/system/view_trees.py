"""Finds out what the names in the source of a view refer to."""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from quorate.sql.typed.facts import Role
from quorate.sql.typed.local_times import in_zone
from quorate.sql.typed.queries import compile_query
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.scopes import Output, Scope, Unit
from quorate.sql.typed.stored_views import EarlierTables
from quorate.sql.typed.terms import compile_term
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.schema_model import TableDefinition
from quorate.sqlbase.syntax.schema_texts import QUERY_PREFIX
from quorate.sqlbase.syntax.tree_search import walk


class ViewTree(NamedTuple):
    """A query, and what the compiler has found out about it."""

    query: nodes.Query
    unit: Unit

    def terms(self) -> Iterator[object]:
        """Yield all nodes, with the columns that `*` stands for."""
        return walk([self.query, [one.term for outputs in self.unit.outputs.values() for one in outputs]])

    def _columns_among(self, terms: Iterable[object]) -> set[tuple[str, str]]:
        found = set()
        for node in terms:
            for source, place in self.unit.facts.mark(node).origins:
                if source.relation is not None and place is not None:
                    found.add((folded(source.relation.name), list(source.relation.columns)[place]))
        return found

    def read_columns(self) -> set[tuple[str, str]]:
        """Return the folded names of tables and their columns. A table of which it uses none has the empty text."""
        found = self._columns_among(self.terms())
        others = {folded(one.name) for one in self.unit.tables} - {table for table, _ in found}
        return found | {(name, "") for name in others}

    def grouped_by_key(self) -> set[str]:
        """Return the tables whose other columns it can select only because it groups by their primary keys."""
        facts = self.unit.facts
        tables: set[str] = set()
        for select in walk(self.query):
            if isinstance(select, nodes.Select) and select.group:
                outputs = self.unit.outputs.get(id(select), [])
                grouped = self._columns_among(walk([self.key_term(one, outputs) for one in select.group]))
                shown = walk(
                    [one.term for one in outputs],
                    lambda node: isinstance(node, nodes.Subquery) or facts.is_marked(node, Role.AGGREGATE),
                )
                tables.update(table for table, _ in self._columns_among(shown) - grouped)
        return tables

    def key_term(self, key: nodes.Term, outputs: Sequence[Output]) -> nodes.Term:
        """Return what a key of GROUP BY or ORDER BY stands for. It may be the position or the name of a column."""
        match key:
            case nodes.Constant(int(position), has_plus=False) if outputs and not isinstance(position, bool):
                return outputs[position - 1].term
            case nodes.Reference("", name) if not self.unit.facts.is_compiled(key):
                return next((one.term for one in outputs if folded(one.value.name) == folded(name)), key)
        return key


def stored_text(view: TableDefinition, catalog: Catalog) -> str:
    """Return the definition that SQLite has for the query of a view or a materialized view."""
    return catalog.by_name[folded(QUERY_PREFIX + view.name if view.materialized_query else view.name)].sql


def view_tree(view: TableDefinition, catalog: Catalog) -> ViewTree | None:
    """Return None for a view that uses what only SQLite has."""
    if not view.is_typed:
        return None
    for relations in (EarlierTables(catalog, stored_text(view, catalog)), catalog):
        try:
            query = Parser(view.query or view.materialized_query).query()
            unit = Unit(relations, compile_term, compile_query, tree=query, is_stored=True)
            with in_zone(""):
                if len(Scope(unit).rows(query).columns) == len(view.columns):
                    return ViewTree(query, unit)
        except sqlite3.Error:  # the compiler has left out a column that the source names
            continue
    return None
