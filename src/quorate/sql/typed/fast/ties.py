"""Keeps a subquery or a join from reading a whole table for each row of another, if an equality ties the two."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.comparisons import may_be_indexed
from quorate.sql.typed.fast.keys import table_column
from quorate.sql.typed.late_terms import IMMOVABLE, may_fail
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import INTEGERS, common_name, for_comparison, unified
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import BOOL, DYNAMIC, RECORD


class _Tie(NamedTuple):
    """An equality between a term of one source and a term without its columns."""

    own: nodes.Term
    other: nodes.Term
    # Those of the other term. A constant has none.
    sources: set[Source]


def conditions_of(
    origin: nodes.FromItem | nodes.Join | None, where: nodes.Term | None, scope: Scope
) -> list[nodes.Term]:
    """Return the conditions of WHERE and of joins that hold for each row."""
    found = nodes.conjuncts_of(where) if where else []
    if isinstance(origin, nodes.Join) and origin.kind in ("inner", "left"):
        found += conditions_of(origin.left, None, scope)
        if origin.kind == "inner":
            found += conditions_of(origin.right, origin.condition, scope) + scope.using.get(id(origin), [])
    return found


def _sources_of(term: nodes.Term, scope: Scope) -> set[Source]:
    """Level 0 has the variables of a routine, which are constants here."""
    marks = map(scope.unit.facts.mark, walk(term))
    return {origin.source for one in marks if 0 < one.level <= scope.level for origin in one.origins}


def _ties(source: Source, conditions: Sequence[nodes.Term], scope: Scope) -> Iterator[_Tie]:
    for condition in conditions:
        if isinstance(condition, nodes.Operation) and condition.name == "=":
            left, right = map(nodes.fields_of, condition.operands)
            if len(left) != len(right) or not all(map(scope.unit.facts.is_compiled, left + right)):
                continue
            for own, other in zip(left + right, right + left, strict=True):
                if _sources_of(own, scope) == {source} and source not in (sources := _sources_of(other, scope)):
                    yield _Tie(own, other, sources)


def _is_bare(term: nodes.Term, other: nodes.Term, scope: Scope) -> bool:
    """Return whether SQLite sees a plain column on one side of an equality."""
    value = scope.unit.facts.value(term)
    name = common_name(value.type.name, scope.unit.facts.value(other).type.name)
    is_column = isinstance(term, nodes.Reference) or bool(value.stored)
    return is_column and (name in (value.type.name, *INTEGERS))


def _has_index(tie: _Tie, ties: list[_Tie], scope: Scope) -> bool:
    if (column := table_column(tie.own, scope)) is None:
        return not isinstance(tie.own, nodes.Reference) and may_be_indexed(tie.own, scope)
    given = [table_column(one.own, scope) for one in ties]
    for index in column.indexes:
        if column.name in index.columns:
            before = index.columns[: index.columns.index(column.name)]
            if all(column._replace(name=name) in given for name in before):
                return _is_bare(tie.own, tie.other, scope)
    return False


def _many_rows(scope: Scope) -> str:
    """Return a source with one row, which SQLite takes for 25.

    SQLite builds a missing index, once for the whole statement, if it expects enough searches. But it expects at most
    28 runs of a subquery, and only one after GROUP BY. A join with this source tips the scale.
    """
    return f"json_each('[0]') AS {scope.unit.new_alias()} CROSS JOIN "


def with_own_index(origin: str, conditions: Sequence[nodes.Term], query: nodes.Query, scope: Scope) -> str:
    """Return FROM for a subquery, changed so that SQLite indexes its tied columns unless there are few outer rows."""
    unit = scope.unit
    if query is unit.tree or unit.has_locking_clause or unit.facts.has(query, Role.VOLATILE):
        return origin
    is_tied = False
    for source in scope.sources:
        ties = list(_ties(source, conditions, scope))
        for tie in (one for one in ties if one.sources and one.sources.isdisjoint(scope.sources)):
            if _has_index(tie, ties, scope):
                return origin
            is_tied = is_tied or _is_bare(tie.own, tie.other, scope)
    if not is_tied or scope.sources[0].is_optional or _may_be_read_in_order(query, scope):
        return origin
    if any(one.has_groups for one in scope.chain() if one is not scope):
        origin = _many_rows(scope) + origin
    return _many_rows(scope) + origin


def _may_be_read_in_order(query: nodes.Query, scope: Scope) -> bool:
    """The join would make SQLite sort all matches, where an index may give the first one at once."""
    column = table_column(query.order[0].term, scope) if query.limit and query.order else None
    return column is not None and any(index.columns[0] == column.name for index in column.indexes)


def expression_lookups(sources: Sequence[Source], conditions: Sequence[nodes.Term], scope: Scope) -> list[str]:
    """Return tests that find the rows of tables which are tied by expressions. SQLite indexes only columns.

    Each test searches a list with the expressions of all rows, which is computed once. The equality still decides.
    """
    unit = scope.unit
    if (
        not unit.has_fast_forms
        or sum(len(one.sources) for one in scope.chain()) < 2
        or unit.has_locking_clause
        or unit.facts.has(conditions, IMMOVABLE)
    ):
        return []
    lookups = []
    for source in sources:
        if not (source.item and not source.item.schema and any(one.native and one.stored for one in source.columns)):
            continue
        ties = list(_ties(source, conditions, scope))
        links = [one for one in ties if one.sources]
        if any(_has_index(one, ties, scope) for one in links):
            continue
        # Another equality may protect a term from an error, if it is tested first.
        keys = [one for one in links if len(links) == 1 or not any(map(may_fail, walk([one.own, one.other])))]
        keys = [one for one in keys if _needs_list(one, source, scope)]
        if not keys:
            continue
        filters = [_text_of(one, scope) for one in conditions if _sources_of(one, scope) <= {source}]
        if all(filters):
            lookups.append(_lookup(source, keys, filters, scope))
    return lookups


def _needs_list(tie: _Tie, source: Source, scope: Scope) -> bool:
    facts = scope.unit.facts
    if _is_bare(tie.own, tie.other, scope) or any(
        isinstance(one, nodes.Subquery) for one in walk([tie.own, tie.other])
    ):
        return False
    for value in (facts.value(tie.own), facts.value(tie.other)):
        if value.collation or value.type.element.name in (DYNAMIC.name, RECORD.name, "float4"):
            return False
    joined = tie.sources.intersection(scope.sources)
    if not joined or source.is_optional:
        return True
    # In an inner join, one side is enough, and SQLite may search the other one.
    is_searched = _is_bare(tie.other, tie.own, scope) or may_be_indexed(tie.other, scope)
    return not is_searched and all(one.number < source.number for one in joined)


def _text_of(condition: nodes.Term, scope: Scope) -> str:
    """Return a compiled condition, or the empty text if it was compiled in another shape."""
    facts = scope.unit.facts
    if isinstance(condition, nodes.Operation) and condition.name in ("and", "or"):
        texts = [_text_of(one, scope) for one in condition.operands]
        return f"({f' {condition.name.upper()} '.join(texts)})" if all(texts) and len(texts) < 100 else ""
    if facts.is_compiled(condition) and facts.value(condition).type == BOOL:
        return facts.value(condition).sql
    return ""


def _lookup(source: Source, keys: list[_Tie], filters: list[str], scope: Scope) -> str:
    assert source.relation is not None, "it is a table"
    name = scope.unit.new_alias()
    rowid = f"{quoted(source.qualifier)}._rowid_"
    columns = [f"{rowid} AS _row"]
    tests = []
    for place, tie in enumerate(keys):
        own, other = unified(for_comparison([scope.unit.facts.value(one) for one in (tie.own, tie.other)]), "=")
        columns.append(f"+{own.sql} AS _{place}")
        tests.append(f"{own.renamed(f'{name}._{place}').equated} = +{other.sql}")
    table = f"{quoted(source.relation.name)} AS {quoted(source.qualifier)}"
    rows = f"SELECT {', '.join(columns)} FROM {table} WHERE {' AND '.join(['1', *filters])}"
    search = f"SELECT _row FROM {_many_rows(scope)}{name} WHERE {' AND '.join(tests)}"
    return f"{rowid} IN (WITH {name} AS MATERIALIZED ({rows}) {search})"
