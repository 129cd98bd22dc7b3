"""Compiles queries."""

from collections.abc import Callable
from typing import NamedTuple

from quorate.sql.typed import nodes
from quorate.sql.typed.operands import Value, coerced, sort_key, unified
from quorate.sql.typed.scopes import Rows, Scope, computed_once
from quorate.sql.typed.sources import compile_origin, with_names
from quorate.sql.typed.syntax import unsupported
from quorate.sql.typed.terms import compile_filter
from quorate.sqlcore import folded
from quorate.sqlvalues import INT8, sql_error

_PART_COUNT_MAX = 400


class _Key(NamedTuple):
    """What a query sorts or groups by. The position of a column is used where there is one, to compute it once."""

    value: Value
    position: int = 0

    @property
    def text(self) -> str:
        return str(self.position) if self.position and not self.value.is_stored_in_order else self.value.ordered


def compile_query(query: nodes.Query, outer: Scope, on_first: Callable[[list[Value]], None] | None = None) -> Rows:
    """Compile a query. A recursive one reports the columns of its first part, which the other parts need."""
    prefix, outer = compile_common(query.common, outer)
    if isinstance(query.body, nodes.Select):
        rows = _select(query.body, query.order, outer.inner())
    else:
        rows = (
            _values(query.body, outer)
            if isinstance(query.body, nodes.ValueRows)
            else _compound(query.body, outer, on_first)
        )
        if query.order:
            rows = rows.wrapped()
            rows = _sorted(rows, [_key(one.term, rows.columns, outer.inner()) for one in query.order], query.order)
    if query.locking and not (isinstance(query.body, nodes.Select) and rows.may_lock):
        raise unsupported("FOR UPDATE with DISTINCT, GROUP BY, UNION, aggregates or window functions")
    after = rows.after
    if query.limit or query.offset:
        after += f" LIMIT {_count(query.limit, -1, outer)}" + f" OFFSET {_count(query.offset, 0, outer)}" * bool(
            query.offset
        )
    has_one_row = rows.has_one_row or query.limit == nodes.Constant(1)
    return rows._replace(
        before=prefix + rows.before,
        after=after + query.locking,
        is_part=rows.is_part and query.is_bare,
        has_one_row=has_one_row,
    )


def _count(term: nodes.Term | None, default: int, scope: Scope) -> str:
    if term is None:
        return str(default)
    sql = coerced(scope.value(term), INT8, "assignment", "LIMIT or OFFSET").sql
    return sql if sql.isdigit() else f"coalesce(pg_row_count({sql}), {default})"


def compile_common(tables: list[nodes.CommonTable], outer: Scope) -> tuple[str, Scope]:
    """Return WITH, and the scope that knows its tables. They get new names, because SQLite lets each one see itself."""
    if not tables:
        return "", outer
    scope, texts = outer.inner(), []
    for table in tables:
        alias = scope.unit.new_alias()

        def declare(columns: list[Value], table: nodes.CommonTable = table, alias: str = alias) -> None:
            named = with_names([one._replace(is_nullable=True) for one in columns], table.column_names)
            scope.common[folded(table.name)] = (alias, named)

        declare((rows := compile_query(table.query, scope, declare if table.may_recurse else None)).columns)
        text = rows.text()
        is_volatile = computed_once(text) != text and f"{alias} AS" not in text  # a recursive one may be endless
        texts.append(f"{alias} AS {'MATERIALIZED' if is_volatile else table.materialization.upper()} ({text})")
    return f"WITH {', '.join(texts)} ", scope


def compile_items(items: nodes.Items, scope: Scope) -> list[Value]:
    """Compile the columns of a result."""
    columns = []
    for term, alias in items:
        if isinstance(term, nodes.Star):
            columns += scope.expanded(term)
        else:
            value = scope.value(term)
            columns.append(value if value.name and not alias else value._replace(name=alias or "?column?"))
    return columns


def _select(select: nodes.Select, order: list[nodes.SortKey], scope: Scope) -> Rows:
    origins = [compile_origin(select.origin, scope)] if select.origin else []
    after = f" WHERE {compile_filter(select.where, scope)}" if select.where else ""
    scope.windows, scope.sets = select.windows, {}
    columns = compile_items(select.items, scope)
    selects_aggregate = scope.has_aggregate
    group = [_key(one, columns, scope, prefers_input=True) for term in select.group for one in _flattened(term)]
    after += " GROUP BY " * bool(group) + ", ".join(one.text for one in group)
    after += f" HAVING {scope.value(nodes.Operation('and', [select.having])).sql}" if select.having else ""
    keys = [_key(one.term, columns, scope) for one in order]
    distinct = [_key(one, columns, scope).value for one in select.distinct_on]
    scope.has_aggregate |= select.having is not None
    _check_merged(group, columns * select.is_distinct, keys, scope)
    is_merged = bool(group) or scope.has_aggregate or scope.has_window
    for call, alias in scope.sets.items():
        if is_merged and not any(alias in one.value.sql for one in group):
            raise unsupported("a function that returns a set beside an aggregate", "put one of them into a subquery")
        origins.append(f"json_each({call}) AS {alias}")
    after = " FROM " * bool(origins) + " CROSS JOIN ".join(origins) + after
    rows = Rows(
        columns,
        "SELECT " + "DISTINCT " * select.is_distinct,
        after,
        is_plain=not select.is_distinct and not any(one.position for one in group),
        has_one_row=not origins or (scope.has_aggregate and not group),
        may_lock=not (is_merged or select.is_distinct),
    )
    if scope.has_aggregate and not (group or selects_aggregate):  # SQLite merges rows only for one in the select list
        rows = rows._replace(columns=[*columns, Value("count(*)", INT8)]).wrapped()
        return rows._replace(columns=rows.columns[:-1])
    return _first_of_each(rows, distinct, keys, order, scope) if distinct else _sorted(rows, keys, order)


def _check_merged(group: list[_Key], distinct: list[Value], order: list[_Key], scope: Scope) -> None:
    """Refuse a value that SQLite would take from any row of a group. Programs with its own tables may rely on that."""
    mentions, shape_of = scope.take_mentions(), scope.unit.shape_of
    if not all(one.is_typed for one in scope.unit.tables):
        return
    if distinct and {shape_of(one.value.sql) for one in order} - {shape_of(one.sql) for one in distinct}:
        raise sql_error("42P10", "for SELECT DISTINCT, ORDER BY expressions must appear in select list")
    grouped = {shape_of(one.value.sql) for one in group}
    for source, name, texts in mentions if group or scope.has_aggregate else ():
        table = source.relation
        key = [source.columns[list(table.columns).index(one)].sql for one in table.key] if table else []
        if not (key and grouped.issuperset(key)) and grouped.isdisjoint(map(shape_of, texts)):
            raise sql_error(
                "42803", f'column "{source.name}.{name}" must appear in GROUP BY or be used in an aggregate function'
            )


def _flattened(term: nodes.Term) -> list[nodes.Term]:
    return term.operands if isinstance(term, nodes.Operation) and term.name == "row" else [term]


def _key(term: nodes.Term, columns: list[Value], scope: Scope, *, prefers_input: bool = False) -> _Key:
    """A number or a bare name can mean a column of the result."""
    if isinstance(term, nodes.Constant) and type(position := term.value) is int:
        if not 1 <= position <= len(columns):
            raise sql_error("42P10", f"position {position} of ORDER BY or GROUP BY is not in select list")
        return _Key(columns[position - 1], position)
    if (
        isinstance(term, nodes.Reference)
        and not term.table
        and not (prefers_input and scope.own_columns("", folded(term.column)))
    ):
        for spelled in (str, folded):
            found = [_Key(one, at) for at, one in enumerate(columns, 1) if spelled(one.name) == spelled(term.column)]
            if len({one.value.sql for one in found}) > 1:
                raise sql_error("42702", f'"{term.column}" in ORDER BY or GROUP BY is ambiguous')
            if found:
                return found[0]
    value = scope.value(term)
    same = (at for at, one in enumerate(columns, 1) if one.sql == value.sql and one.collation == value.collation)
    return _Key(value, 0 if value.stored else next(same, 0))


def _order(keys: list[_Key], order: list[nodes.SortKey]) -> str:
    return " ORDER BY " * bool(keys) + ", ".join(
        sort_key(one.text, one.value, how) for one, how in zip(keys, order, strict=True)
    )


def _sorted(rows: Rows, keys: list[_Key], order: list[nodes.SortKey]) -> Rows:
    return rows._replace(
        after=rows.after + _order(keys, order), is_plain=rows.is_plain and not any(one.position for one in keys)
    )


def _first_of_each(
    rows: Rows, distinct: list[Value], keys: list[_Key], order: list[nodes.SortKey], scope: Scope
) -> Rows:
    """Compile DISTINCT ON. Like PostgreSQL, it also sorts by the expressions that ORDER BY leaves out."""
    missing = {scope.unit.shape_of(one.sql) for one in distinct}
    wanted = set(missing)
    for shape in (scope.unit.shape_of(one.value.sql) for one in keys):
        if missing and shape not in wanted:
            raise sql_error("42P10", "SELECT DISTINCT ON expressions must match initial ORDER BY expressions")
        missing.discard(shape)
    inner, width = (
        rows._replace(columns=[*rows.columns, *(one.value for one in keys), *distinct]).wrapped(),
        len(rows.columns),
    )
    ascending = nodes.SortKey(nodes.Star(), is_descending=False, has_nulls_first=False)
    by = _order(list(map(_Key, inner.columns[width:])), order + [ascending] * len(distinct))
    rank = f"row_number() OVER (PARTITION BY {', '.join(one.ordered for one in inner.columns[-len(distinct) :])}{by})"
    return Rows(
        inner.columns[:width],
        after=f" FROM (SELECT *, {rank} AS _rank{inner.after}) WHERE _rank = 1{by}",
        is_part=False,
    )


def _by_column(rows: list[list[Value]], what: str) -> list[list[Value]]:
    """Return rows whose columns have common types. Each column of the first one says whether any can be NULL."""
    if len(set(map(len, rows))) > 1:
        raise sql_error("42601", f"each part of {what} must have the same number of columns")
    columns = [unified(column, what) for column in zip(*rows, strict=True)]
    for column in columns:
        column[0] = column[0]._replace(is_nullable=any(one.is_nullable for one in column))
    return list(map(list, zip(*columns, strict=True)))


def _values(values: nodes.ValueRows, scope: Scope) -> Rows:
    rows = _by_column([list(map(scope.value, row)) for row in values.rows], "VALUES")
    columns = [one.renamed(f"column{at}")._replace(name=f"column{at}") for at, one in enumerate(rows[0], 1)]
    texts = ", ".join(f"({', '.join(one.sql for one in row)})" for row in rows)
    return Rows(columns, after=f" FROM (VALUES {texts})", has_one_row=len(rows) == 1)


def _compound(compound: nodes.Compound, scope: Scope, on_first: Callable[[list[Value]], None] | None) -> Rows:
    operator, parts = compound.operator.upper(), list[Rows]()
    if operator in ("INTERSECT ALL", "EXCEPT ALL"):
        raise unsupported(operator, "add row_number() to both sides, and leave out ALL")
    for query in compound.parts:
        parts.append(scope.rows(query))
        if on_first is not None:
            on_first(parts[0].columns)
    types = [one.type.name for one in _by_column([one.columns for one in parts], operator)[0]]
    if on_first is not None and types != [unified([one], operator)[0].type.name for one in parts[0].columns]:
        on_first(_by_column([one.columns for one in parts], operator)[0])
        parts[1:] = map(scope.rows, compound.parts[1:])
    parts = [
        one if one.is_part and (one.is_plain or [own.type.name for own in one.columns] == types) else one.wrapped()
        for one in parts
    ]
    first, *others = (
        one._replace(columns=columns)
        for one, columns in zip(parts, _by_column([one.columns for one in parts], operator), strict=True)
    )
    for start in range(0, len(others), _PART_COUNT_MAX):  # SQLite takes 500
        first = first.wrapped() if start else first
        after = first.after + "".join(f" {operator} {one.text()}" for one in others[start : start + _PART_COUNT_MAX])
        first = Rows(first.columns, first.before, after, is_plain=False, is_part=False)
    return first
