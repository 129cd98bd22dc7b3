"""Where fast forms begin: the statements that have them, and the columns of their tables and subqueries."""

import contextlib
import sqlite3
from typing import Final

from quorate.sql.typed.fast.decimals import of_float
from quorate.sql.typed.fast.natives import plain
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import Scope, Unit
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import DYNAMIC

# A write with more has values for each of its rows, and costs more to compile than to run.
_PARAMETER_COUNT_MAX: Final = 200


def wants_fast_forms(tree: nodes.Query | nodes.Change, unit: Unit) -> bool:
    """Return whether a statement may compute much. The driver also knows a write of one row by its plain text."""
    if unit.is_stored or unit.relations is None or len(unit.values) != len(unit.types):
        return False
    if isinstance(tree, nodes.Query):
        return not tree.locking
    if len(unit.values) > _PARAMETER_COUNT_MAX:
        return False
    if any(isinstance(one, nodes.Select) for one in walk(tree)) or tree.origin:
        return True
    if tree.verb == "insert" or tree.target.schema not in ("", "main", "temp"):
        return False
    given = set()
    for condition in nodes.conjuncts_of(tree.where) if tree.where else ():
        if isinstance(condition, nodes.Operation) and condition.name == "=":
            given |= {folded(one.column) for one in walk(condition) if isinstance(one, nodes.Reference)}
    table = unit.relations.relation(folded(str(tree.target.origin)))
    return table is not None and not any(one.is_unique and given.issuperset(one.columns) for one in table.indexes)


def table_source(table: Relation, name: str, qualifier: str, unit: Unit) -> Source:
    """Like `Source.of`. Only the checks of a typed table guarantee what its columns store."""
    source = Source.of(table, name, qualifier)
    if not unit.has_fast_forms or not table.is_typed or table.query:
        return source
    keys = {key for index in table.indexes for key in index.columns}
    index_terms = _index_terms(table, source, unit)
    for place, (key, column) in enumerate(table.columns.items()):
        value = source.columns[place]
        if not column.is_typed or column.type == DYNAMIC:
            continue
        native = plain(value.sql)
        if column.form:
            if column.type.name != "numeric":
                continue
            native = of_float(value.stored, *column.type.modifiers)
        native = native._replace(exact=value.sql, is_column=True, is_indexed=key in keys)
        if value.sql in index_terms:
            source.columns[place] = value._replace(native=native._replace(is_indexed=True, index_terms=index_terms))
        else:
            source.columns[place] = value._replace(sql=native.quick, native=native)
    return source


def _index_terms(table: Relation, source: Source, outer: Unit) -> frozenset[str]:
    """See `Native`."""
    texts: set[str] = set()
    for expression in (one for index in table.indexes for one in index.expressions):
        unit = Unit(outer.relations, outer.compile_term, outer.compile_query, is_stored=True, allows_subqueries=False)
        with contextlib.suppress(sqlite3.Error):  # it has SQLite's syntax, so no typed query repeats it
            term = Parser(expression).expression()
            Scope(unit, None, [Source.of(table, table.name, source.qualifier)]).value(term)
            texts.update(unit.facts.value(one).sql for one in walk(term) if unit.facts.is_compiled(one))
    return frozenset(texts)


def passed_on(column: Value, sql: str) -> Value:
    """Return a column of a subquery. SQLite may copy its expression to each use, so only a cheap one is native."""
    inner = column.native
    value = column.renamed(sql)._replace(inner_native=column.inner_native or inner)
    if inner is None or not inner.is_column or inner.index_terms:
        return value
    return value._replace(native=plain(sql)._replace(is_column=True, is_indexed=inner.is_indexed and not column.form))
