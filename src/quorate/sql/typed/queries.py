"""Compiles queries."""

import itertools
import sqlite3
from collections.abc import Callable
from dataclasses import replace

from quorate.sql.typed.early_ends import has_bounded_numbers, is_partly_read, partial_reading
from quorate.sql.typed.facts import Mark, Role
from quorate.sql.typed.fast.clauses import fast_order
from quorate.sql.typed.operands import Value, unified
from quorate.sql.typed.scopes import UNLIMITED, Output, Rows, Scope, Unit
from quorate.sql.typed.selects import compile_outputs, compile_select
from quorate.sql.typed.sorting import compile_key, sorted_rows
from quorate.sql.typed.sources import with_names
from quorate.sql.typed.terms import row_count
from quorate.sql.typed.volatility import is_union_all, keeps_unions_apart, may_be_copied
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import sql_error

_PART_COUNT_MAX = 400


def compile_query(query: nodes.Query, outer: Scope, on_first: Callable[[list[Value]], None] | None = None) -> Rows:
    """Compile a query. A recursive one reports the columns of its first part, which the other parts need."""
    if not query.has_outer_order:
        return _compile_whole(query, outer, on_first)
    enclosing = outer.unit.enclosing_queries
    if id(query) not in enclosing:
        try:
            return _compile_whole(query, outer, on_first)
        except sqlite3.ProgrammingError:
            enclosing[id(query)] = _sorting_results(query)
    return _compile_whole(enclosing[id(query)], outer, on_first)


def _sorting_results(query: nodes.Query) -> nodes.Query:
    """Return a query for `(SELECT a AS x … LIMIT 3) ORDER BY -x`, which PostgreSQL refuses and f88801c7 accepted."""
    inner = replace(query, order=[], has_outer_order=False)
    outer = nodes.Query(nodes.Select([(nodes.Star(), "")], nodes.FromItem(inner)), order=query.order)
    if not inner.locking:  # without its limit, the inner query would lock all rows
        outer.limit = inner.limit
        outer.offset = inner.offset
        inner.limit = None
        inner.offset = None
    return outer


def _compile_whole(query: nodes.Query, outer: Scope, on_first: Callable[[list[Value]], None] | None) -> Rows:
    prefix, outer = compile_common(query.common, outer, query)
    facts = outer.unit.facts
    if isinstance(query.body, nodes.Select):
        rows = compile_select(query.body, query, outer)
    elif query.locking:
        raise unsupported("FOR UPDATE with DISTINCT, GROUP BY, UNION, aggregates or window functions")
    elif isinstance(query.body, nodes.ValueRows):
        rows = _in_order(_values(query.body, outer.inner()), query, outer)
    else:
        rows = _in_order(_compound(query.body, outer, on_first), query, outer)
    locking = "" if rows.is_locked else query.locking
    volatility = facts.volatility(query)
    if query.offset and Role.EFFECT in volatility and not locking:  # PostgreSQL also computes the rows that it skips
        rows = rows._replace(volatility=volatility).wrapped()
    # If SQLite merged a sorted query into another one, it would compute the key apart from the column.
    needs_offset = (
        query.offset or (query.order and volatility) or (is_union_all(query.body) and keeps_unions_apart(outer.unit))
    )
    after = rows.after
    if query.limit or needs_offset:
        after += f" LIMIT {row_count(query.limit, -1, outer)}"
    if needs_offset:
        after += f" OFFSET {row_count(query.offset, 0, outer)}"
    return rows._replace(
        before=prefix + rows.before,
        after=after + locking,
        is_part=rows.is_part and query.is_bare,
        has_one_row=rows.has_one_row or query.limit == nodes.Constant(1),
        volatility=facts.volatility(query),
    )


def _in_order(rows: Rows, query: nodes.Query, scope: Scope) -> Rows:
    """Sort VALUES or a compound query, whose keys can only name its columns."""
    if not query.order:
        return rows
    rows = rows._replace(volatility=scope.unit.facts.volatility(query.body)).wrapped()
    outputs = [Output(nodes.Constant(at), one) for at, one in enumerate(rows.columns, 1)]
    terms = [one.term for one in query.order]
    if isinstance(query.body, nodes.Compound):  # PostgreSQL refuses +2 here, and released programs mean the position
        terms = [nodes.Constant(term.value) if isinstance(term, nodes.Constant) else term for term in terms]
    keys = [compile_key(term, outputs, scope.inner()) for term in terms]
    if scope.unit.has_fast_forms and query.limit is None and query is scope.unit.tree:
        keys = fast_order(keys, query, scope, may_use_index=False)
    return sorted_rows(rows, keys, query.order)


def compile_common(
    tables: list[nodes.CommonTable], outer: Scope, query: nodes.Query | None = None
) -> tuple[str, Scope]:
    """Return WITH, and the scope that knows its tables. They get new names, because SQLite lets each one see itself."""
    if not tables:
        return "", outer
    scope, texts = outer.inner(), []
    scope.copies = tuple(folded(one.name) for one in tables if one.is_copy)
    for table in tables:
        alias = scope.unit.new_alias()

        def declare(columns: list[Value], table: nodes.CommonTable = table, alias: str = alias) -> None:
            named = with_names([one._replace(is_nullable=True) for one in columns], table.column_names)
            scope.common[folded(table.name)] = (alias, named)
            if not table.is_copy:
                scope.common_names[folded(table.name)] = table.name

        if table.may_recurse:
            scope.unit.recursive_tables[id(table.query.body)] = table
        declare((rows := compile_query(table.query, scope, declare if table.may_recurse else None)).columns)
        is_recursive = table.may_recurse and _uses_of(table, table.query)
        is_read_once = bool(rows.volatility and query and _is_read_once(table, query, scope))
        statement = query
        runs_all_effects = Role.EFFECT in rows.volatility and not (is_read_once or rows.has_one_row)
        if runs_all_effects and is_partly_read(table, _statement_around(table, query, scope.unit)):
            statement = query or _reads_of_write(scope.unit.tree)
            is_read_once = statement is not None and _is_read_once(table, statement, scope)
            if not is_read_once and has_strict_rules():
                raise partial_reading(table)
        if not rows.volatility:
            texts.append(f"{alias} AS {table.materialization.upper()} ({rows.text()})")
        elif is_recursive:  # it may be endless
            texts.append(f"{alias} AS ({rows.text()})")
        elif statement is not None and is_read_once:  # only the rows that are read are computed
            scope.unit.facts.note_mark(_uses_of(table, statement)[0], Mark(rows.volatility))
            texts.append(f"{alias} AS ({rows.subquery()})")
        else:
            texts.append(f"{alias} AS MATERIALIZED ({rows.text()})")
    return f"WITH {', '.join(texts)} ", scope


def _reads_of_write(change: object) -> nodes.Query | None:
    """Return a query that reads the tables of WITH as a write does. Its later clauses may be separate statements."""
    if not isinstance(change, nodes.Change):
        return None
    if any(isinstance(one, nodes.FromItem) for one in walk([change.conflicts, change.returning, change.insert])):
        return None
    origin = nodes.FromItem(change.rows) if change.rows else change.origin
    items = [(term, "") for _, term in change.assignments]
    return nodes.Query(nodes.Select(items, origin or change.target, where=change.where), change.common)


def _statement_around(table: nodes.CommonTable, query: nodes.Query | None, unit: Unit) -> object:
    """The tree of the statement lacks the tables of a view."""
    return unit.tree if any(one is table for one in walk(unit.tree)) else query


def _uses_of(table: nodes.CommonTable, query: nodes.Query) -> list[nodes.FromItem]:
    items = (one for one in walk(query) if isinstance(one, nodes.FromItem) and not one.schema)
    return [one for one in items if isinstance(one.origin, str) and folded(one.origin) == folded(table.name)]


def _is_read_once(table: nodes.CommonTable, query: nodes.Query, scope: Scope) -> bool:
    """Return whether a table has one use, in which SQLite passes over its rows once."""
    own = set(map(id, _uses_of(table, table.query))) if table.may_recurse else set()
    uses = [one for one in _uses_of(table, query) if id(one) not in own]
    if len(uses) != 1 or has_bounded_numbers(query):
        return False
    later = itertools.takewhile(lambda one: one is not table, reversed(query.common))
    readers = [query, *(one.query for one in later if _uses_of(table, one.query) and _is_read_once(one, query, scope))]
    is_limited = any(isinstance(one, nodes.Query) and one.limit for one in walk(query, lambda node: node is table))
    passes_joins = is_limited and not may_be_copied(table.query, scope.unit)
    if folded(table.name) in scope.common:
        _, columns = scope.common[folded(table.name)]
        terms = (
            one
            for one in walk(query.body)
            if isinstance(one, nodes.Subquery) and (one.use == "exists" or one.query.limit)
        )
        readers += [one.query for one in terms if _names_only(one.query, uses[0], columns)]
    return any(_streams(one, uses[0], passes_joins=passes_joins) for one in readers)


def _names_only(query: nodes.Query, item: nodes.FromItem, columns: list[Value]) -> bool:
    """Return whether a subquery names only the columns of its one source, and so runs once."""
    if not isinstance(query.body, nodes.Select) or query.body.origin is not item:
        return False
    names = {folded(one.name) for one in with_names(columns, item.column_names)}
    references = (one for one in walk(query) if isinstance(one, nodes.Reference))
    return all(one.table in ("", item.alias or item.origin) and folded(one.column) in names for one in references)


def _streams(query: nodes.Query, item: nodes.FromItem, *, passes_joins: bool) -> bool:
    """Return whether an item is a source of a query, perhaps through subqueries that run once."""
    body = query.body
    inner = []
    if isinstance(body, nodes.Compound) and body.operator == "union all":
        inner = body.parts
    elif isinstance(body, nodes.Select) and body.origin is None:
        inner = [term.query for term, _ in body.items if isinstance(term, nodes.Subquery)]
    elif isinstance(body, nodes.Select) and (passes_joins or isinstance(body.origin, nodes.FromItem)):
        sources = nodes.items_of(body.origin)
        if any(one is item for one in sources):
            return True
        inner = [one.origin for one in sources if isinstance(one.origin, nodes.Query)]
    return any(_streams(one, item, passes_joins=passes_joins) for one in inner)


def compile_items(items: nodes.Items, scope: Scope) -> list[Value]:
    """Compile the columns of a result."""
    return [one.value for one in compile_outputs(items, scope)]


def _by_column(rows: list[list[Value]], what: str) -> list[list[Value]]:
    """Return rows whose columns have common types. Each column of the first one says whether any can be NULL."""
    if len(set(map(len, rows))) > 1:
        raise sql_error("42601", f"each part of {what} must have the same number of columns")
    columns = [unified(column, what) for column in zip(*rows, strict=True)]
    for column in columns:
        column[0] = column[0]._replace(
            is_nullable=any(one.is_nullable for one in column), native=None, inner_native=None
        )
    return list(map(list, zip(*columns, strict=True)))


def _values(values: nodes.ValueRows, scope: Scope) -> Rows:
    rows = _by_column([list(map(scope.value, row)) for row in values.rows], "VALUES")
    columns = [one.renamed(f"column{at}")._replace(name=f"column{at}") for at, one in enumerate(rows[0], 1)]
    if scope.unit.facts.column_levels(values.rows[0], scope.level):  # SQLite would keep the name of a bare column
        rows[0] = [one.renamed(f"+{one.sql}") for one in rows[0]]
    texts = ", ".join(f"({', '.join(one.sql for one in row)})" for row in rows)
    source = f"VALUES {texts}"
    # If SQLite 3.55 reads VALUES directly on the left of a right join, its columns are NULL when that join runs again.
    if len(rows) > 1 and _has_right_join(scope.unit.tree):
        source = f"SELECT * FROM ({source}){UNLIMITED}"
    return Rows(columns, after=f" FROM ({source})", has_one_row=len(rows) == 1)


def _has_right_join(tree: object) -> bool:
    return any(isinstance(one, nodes.Join) and one.kind in ("right", "full") for one in walk(tree))


def _compound(compound: nodes.Compound, scope: Scope, on_first: Callable[[list[Value]], None] | None) -> Rows:
    operator, parts = compound.operator.upper(), list[Rows]()
    if operator in ("INTERSECT ALL", "EXCEPT ALL"):
        raise unsupported(operator, "add row_number() to both sides, and leave out ALL")
    for query in compound.parts:
        parts.append(scope.rows(query))
        if on_first is not None:
            on_first([one.renamed(one.sql) for one in parts[0].columns])
    types = [one.type.name for one in _by_column([one.columns for one in parts], operator)[0]]
    if on_first is not None:
        _widen_recursion(compound, parts, scope, on_first)
    if on_first is None:  # a recursive part cannot be in a subquery
        parts = [one.wrapped() if one.volatility else one for one in parts]
    parts = [
        one if one.is_part and (one.is_plain or [own.type.name for own in one.columns] == types) else one.wrapped()
        for one in parts
    ]
    first, *others = (
        one._replace(columns=columns)
        for one, columns in zip(parts, _by_column([one.columns for one in parts], operator), strict=True)
    )
    if operator in ("INTERSECT", "EXCEPT") and scope.unit.facts.has(compound, Role.EFFECT):
        return _from_all_rows(operator, [first, *others])
    last = compound.parts[-1]
    is_distinct = isinstance(last.body, nodes.Select) and last.body.is_distinct
    if operator == "UNION ALL" and is_distinct and _recursive_parts(compound, scope) == [last]:
        return _distinct_in_each_round([first, *others], scope.unit)
    for start in range(0, len(others), _PART_COUNT_MAX):  # SQLite takes 500
        first = first.wrapped() if start else first
        after = first.after + "".join(f" {operator} {one.text()}" for one in others[start : start + _PART_COUNT_MAX])
        first = Rows(first.columns, first.before, after, is_plain=False, is_part=False)
    return first._replace(is_equated=scope.unit.has_fast_forms and operator != "UNION ALL")


def _recursive_parts(compound: nodes.Compound, scope: Scope) -> list[nodes.Query]:
    """Return the parts that read the table of WITH whose query this is."""
    table = scope.unit.recursive_tables.get(id(compound))
    return [part for part in compound.parts if table is not None and _uses_of(table, part)]


def _distinct_in_each_round(parts: list[Rows], unit: Unit) -> Rows:
    """Compile a recursive UNION ALL whose last part has DISTINCT.

    PostgreSQL runs that part once for all rows of the previous round, and SQLite once for each row. So each row gets
    the number of its round as a hidden column, and UNION merges the rows that are equal in that too. The rows of the
    first round must all stay, so another hidden column makes them differ.
    """
    *seeds, step = parts
    round_name = unit.new_alias()
    seed_rows = " UNION ALL ".join(seed.text() for seed in seeds)
    later_rows = step._replace(after=f", {round_name} + 1, 0{step.after}").text()
    after = f", 0 AS {round_name}, row_number() OVER () FROM ({seed_rows}) UNION {later_rows}"
    return Rows(seeds[0].wrapped().columns, after=after, is_plain=False, is_part=False)


def _widen_recursion(
    compound: nodes.Compound, parts: list[Rows], scope: Scope, declare: Callable[[list[Value]], None]
) -> None:
    """Compile the later parts again while their rows may lack a type, length or scale that they assume of the table."""
    operator = compound.operator.upper()
    assumed = _by_column([parts[0].columns], operator)[0]
    for _ in parts[0].columns:  # each pass may widen one more column
        found = _by_column([one.columns for one in parts], operator)[0]
        if [one.type for one in found] == [one.type for one in assumed]:
            return
        assumed = found
        declare(assumed)
        parts[1:] = map(scope.rows, compound.parts[1:])


def _from_all_rows(operator: str, parts: list[Rows]) -> Rows:
    """Compute INTERSECT or EXCEPT by grouping. SQLite's operators skip a part if those before it have no rows."""
    tagged = " UNION ALL ".join(f"SELECT *, {at} AS _part FROM ({one.text()})" for at, one in enumerate(parts))
    columns = parts[0].wrapped().columns
    keys = ", ".join(one.collated for one in columns)
    test = f"count(DISTINCT _part) = {len(parts)}" if operator == "INTERSECT" else "max(_part) = 0"
    return Rows(columns, after=f" FROM ({tagged}) GROUP BY {keys} HAVING {test}")
