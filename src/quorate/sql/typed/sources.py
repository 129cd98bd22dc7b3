"""Compiles FROM, and adds its tables to a scope."""

import sqlite3

from quorate.sql.concurrent.locked_views import VIEW_QUERY
from quorate.sql.typed.calls import applied, is_left_to_sqlite, role_of, set_columns
from quorate.sql.typed.facts import Mark, Role
from quorate.sql.typed.fast.columns import passed_on, table_source
from quorate.sql.typed.fast.ties import expression_lookups
from quorate.sql.typed.late_terms import may_have_late_terms
from quorate.sql.typed.local_times import with_literals_in
from quorate.sql.typed.namespaces import JoinAlias, Joined, Namespace, Source, Visible
from quorate.sql.typed.old_views import is_misparsed, is_misread, outdated_view, with_stored_names
from quorate.sql.typed.operands import INTEGERS, Value, comparable, for_comparison, unified
from quorate.sql.typed.own_functions import foreign_calls, with_own_functions
from quorate.sql.typed.scopes import UNLIMITED, Rows, Scope, Unit
from quorate.sql.typed.stored_views import (
    depends_on_session,
    is_as_stored,
    is_outdated,
    tables_as_created,
    with_announced_types,
    zone_of_literals,
)
from quorate.sql.typed.system.layouts import SYSTEM_SCHEMAS, system_tables
from quorate.sql.typed.terms import compile_filter
from quorate.sql.typed.volatility import (
    is_union_all,
    keeps_unions_apart,
    may_be_copied,
    nodes_of_view,
    relations_below,
    volatility_of_view,
)
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import require_spelling, unsupported
from quorate.sqlbase.syntax.relations import Relation, Relations
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import INT8, sql_error


def stored_table(item: nodes.FromItem, scope: Scope) -> tuple[Relation, str]:
    """Return a table or view, and its name as SQL."""
    name, relations = str(item.origin), scope.unit.relations
    key = folded(name if item.schema in ("", "main", "temp") else f"{item.schema}.{name}")
    if relations is None or (relation := relations.relation(key)) is None:
        if key.endswith("_seq"):
            raise sql_error("42P01", f'relation "{name}" does not exist; to read a sequence, query pg_sequences')
        if key.startswith(("pg_", "information_schema.")) and item.schema != "main":
            if key.removeprefix("pg_catalog.") in system_tables():
                raise sql_error("42501", f"{key} can only be read; change the schema with ALTER")
            raise unsupported(f"the table {key} of PostgreSQL's catalog")
        raise sql_error("42P01", f'relation "{item.schema}{"." * bool(item.schema)}{name}" does not exist')
    scope.unit.tables.append(relation)
    if relation.is_typed and relation.name != name:
        scope.unit.other_spellings.append((item, relation.name))
    return relation, f"{quoted(item.schema)}." * bool(item.schema) + quoted(name)


def with_names(columns: list[Value], names: list[str]) -> list[Value]:
    """Give the first columns other names."""
    if len(names) > len(columns):
        raise sql_error("42P10", f"{len(names)} names were given for {len(columns)} columns")
    return [one._replace(name=name) for one, name in zip(columns, names, strict=False)] + columns[len(names) :]


def compile_origin(origin: nodes.FromItem | nodes.Join, scope: Scope) -> str:
    """Return the text after FROM."""
    text = _origin(origin, scope, is_hidden=False)
    _check_names(scope.namespaces)
    return text


def _check_names(namespaces: list[Namespace]) -> None:
    names = [table.name for one in namespaces for table in one.tables()]
    for name in names:
        if names.count(name) > 1:
            raise sql_error("42712", f'table name "{name}" specified more than once')


def _origin(origin: nodes.FromItem | nodes.Join, scope: Scope, *, is_hidden: bool) -> str:
    """Add one namespace to the scope. It is hidden if it is inside a join that has an alias."""
    if isinstance(origin, nodes.Join):
        return _join(origin, scope, is_hidden=is_hidden or bool(origin.alias))
    if isinstance(origin.origin, nodes.FunctionCall):
        text, source = _function(origin, origin.origin, scope)
    elif isinstance(origin.origin, nodes.Query):
        rows = _subquery(origin, origin.origin, scope, Scope(scope.unit, scope.outer))
        text, source = _derived(f"({rows.subquery()})", rows.columns, origin.alias, scope, is_hidden=is_hidden)
    else:
        text, source = _table(origin, origin.origin, scope, is_hidden=is_hidden)
    columns = _known_columns(origin, source, scope)
    if origin.column_names or len(columns) < len(source.columns):
        original = source.original
        source = Source(
            source.spelled_name, with_names(columns, origin.column_names), source.relation, source.qualifier
        )
        source.original = original
    if not scope.is_joined and scope.unit.facts.is_marked(origin, Role.EFFECT):
        # For a condition on a bare column, SQLite may read all rows into a temporary index.
        source.columns = [one.renamed(f"(+{one.sql})") for one in source.columns]
    source.item = origin
    scope.add(source)
    return text


def _known_columns(item: nodes.FromItem, source: Source, scope: Scope) -> list[Value]:
    """Return the columns of a source. A view sees only those that a table had when the view was created."""
    *_, outermost = scope.chain()
    if outermost.earlier_tables is None or not isinstance(item.origin, str):
        return source.columns
    name = folded(item.origin)
    if not item.schema and any(name in one.common for one in scope.chain()):
        return source.columns
    table = outermost.earlier_tables.relation(name)
    return source.columns[: len(table.columns)] if table else source.columns


def _subquery(item: nodes.FromItem, query: nodes.Query, scope: Scope, beside: Scope) -> Rows:
    """Compile the query of an item, or the narrower one that `push_conditions` has put in its place."""
    unit = scope.unit
    beside.level = scope.level
    rows = beside.rows(unit.subqueries.setdefault(id(item), query))
    unit.facts.note_mark(item, Mark(rows.volatility))
    if rows.volatility and scope.is_joined and not unit.has_locking_clause and may_be_copied(query, unit):
        return rows.kept(unit)
    return rows.kept(unit) if scope.keeps_subqueries else rows


def _namesakes(name: str, scope: Scope) -> list[Source]:
    """Return the sources that a new one would hide from SQLite, if it had this qualifier."""
    return [
        one for outer in scope.chain() for one in outer.sources if folded(name) in (one.name, folded(one.qualifier))
    ]


def _derived(text: str, columns: list[Value], name: str, scope: Scope, *, is_hidden: bool) -> tuple[str, Source]:
    alias = name
    # All subqueries number their columns alike, so this one would hide those of an outer one with its name.
    if not name or is_hidden or _namesakes(name, scope):
        alias = scope.unit.new_alias()
    shown = [passed_on(unified([one], "a subquery")[0], f"{quoted(alias)}._{at}") for at, one in enumerate(columns)]
    return f"{text} AS {quoted(alias)}", Source(name or alias, shown, qualifier=alias)


def _table(item: nodes.FromItem, name: str, scope: Scope, *, is_hidden: bool) -> tuple[str, Source]:
    alias = item.alias or name
    for outer in () if item.schema else scope.chain():
        if folded(name) in outer.common:
            _refuse_hidden_table(name, outer.common_names.get(folded(name), name), scope.unit)
            text, source = _derived(*outer.common[folded(name)], alias, scope, is_hidden=is_hidden)
            if folded(name) in outer.copies and scope.unit.relations is not None:
                source.original = scope.unit.relations.relation(folded(name))
            return text, source
    if key := _system_name(item, name, scope):
        system = system_tables()[key].relation
        columns = Source.of(system, alias, "").columns
        text, source = _derived(f"pg_catalog('{key}')", columns, alias, scope, is_hidden=is_hidden)
        source.original = system
        source.oid = system_tables()[key].oid
        return text, source
    relation, text = stored_table(item, scope)
    if not scope.unit.is_stored and scope.unit.relations is not None:
        _require_populated(relations_below(relation, scope.unit.relations))
    if relation.query and (rows := _expanded_view(item, relation, scope)):
        query = rows.subquery()
        if scope.unit.has_locking_clause:
            query = f"SELECT * FROM ({query}) AS {VIEW_QUERY}"
        text, source = _derived(f"({query})", rows.columns, alias, scope, is_hidden=is_hidden)
        source.original = relation
        return text, source
    if relation.query and _is_kept_apart(relation, scope.unit):
        rows = Rows(Source.of(relation, name, name).columns, after=f" FROM {text}{UNLIMITED}")
        return _derived(f"({rows.text()})", rows.columns, alias, scope, is_hidden=is_hidden)
    qualifier = alias
    if is_hidden or _would_capture(item, alias, scope):
        qualifier = scope.unit.new_alias()
    if item.alias or item.schema or qualifier != alias:
        text += f" AS {quoted(qualifier)}"
    source = table_source(relation, alias, qualifier, scope.unit)
    source.columns = with_announced_types(source.columns, relation, scope.unit)
    return f"{text} {item.hint}".rstrip(), source


def _refuse_hidden_table(name: str, common_name: str, unit: Unit) -> None:
    """In PostgreSQL, the item `users` of WITH does not hide the table "Users"."""
    if name != common_name and unit.relations is not None:
        table = unit.relations.relation(folded(name))
        if table is not None and table.is_typed and table.name == name:
            require_spelling(name, common_name)


def _require_populated(relations: list[Relation]) -> None:
    for one in relations:
        if one.is_materialized and not one.is_populated:
            raise sql_error(
                "55000", f'materialized view "{one.name}" has not been populated; use REFRESH MATERIALIZED VIEW'
            )


def _is_kept_apart(view: Relation, unit: Unit) -> bool:
    assert unit.relations is not None, "the view was found there"
    return any(map(is_union_all, nodes_of_view(view, unit.relations))) and keeps_unions_apart(unit)


def _system_name(item: nodes.FromItem, name: str, scope: Scope) -> str:
    """Return the key in `system_tables`, or the empty text. A table of the application keeps its name."""
    relations = scope.unit.relations
    if item.schema in SYSTEM_SCHEMAS:
        name = f"{item.schema}.{name}".removeprefix("pg_catalog.")
    elif item.schema or not name.startswith("pg_") or (relations and relations.relation(folded(name))):
        return ""
    return name if name in system_tables() else ""


def _would_capture(item: nodes.FromItem, alias: str, scope: Scope) -> bool:
    """Return whether SQLite could take a column of an outer source for one of a table that has this alias.

    Usually an inner table hides the same columns in both dialects. That ends where the statement has other names for
    a table or its columns than SQLite has, and where ON is not to see the table.
    """
    for other in _namesakes(alias, scope):
        if item.column_names or other.name != folded(alias) or (other.item and other.item.column_names):
            return True
    return folded(alias) in scope.outer_qualifiers


def _quantifies_call(node: object) -> bool:
    if not isinstance(node, nodes.Quantified) or node.is_membership:
        return False
    return any(isinstance(one, nodes.FunctionCall) for one in walk(node.left))


def _expanded_view(item: nodes.FromItem, view: Relation, scope: Scope) -> Rows | None:
    """Compile a view as a subquery if its stored text is not enough.

    The query around a view decides for which rows its effects happen. And for `count(*) >= ALL (...)`, the release
    f88801c7 has stored a text that counts the rows of the wrong query. See also `old_views.py` and `late_terms.py`.
    """
    unit = scope.unit
    assert unit.relations is not None, "the view was found there"
    volatility = volatility_of_view(view, unit.relations)
    unit.facts.note_mark(item, Mark(volatility))
    if unit.is_stored:  # a definition has to follow later changes of the view
        return None
    names = [one.name for one in view.columns.values()]
    below = relations_below(view, unit.relations)
    if any(is_misread(one.query, one.definition) for one in below):
        try:
            rows = _view_rows(item, view, scope)
        except sqlite3.ProgrammingError as cause:
            raise outdated_view(view.name) from cause
        if len(rows.columns) != len(names):  # `push_conditions` finds columns by their places
            del unit.subqueries[id(item)]
        return with_stored_names(rows, view.name, names)
    if any(is_misparsed(one.query, one.definition) for one in below):
        try:
            rows = _view_rows(item, view, scope, tables_as_created(view, unit))
        except sqlite3.ProgrammingError as cause:
            raise outdated_view(view.name) from cause
        if len(rows.columns) != len(names):
            raise outdated_view(view.name)
        return rows._replace(columns=with_names(rows.columns, names))
    all_nodes = list(nodes_of_view(view, unit.relations))
    has_other_rows = any(depends_on_session(one, unit) or is_outdated(one, unit) for one in below)
    needs_source = has_other_rows or Role.EFFECT in volatility or any(map(_quantifies_call, all_nodes))
    if volatility and unit.has_locking_clause:  # the clause would not reach a subquery that the stored text keeps
        needs_source = True
    gains = unit.has_fast_forms or may_have_late_terms(all_nodes)
    if not needs_source and not (gains and is_as_stored(view, unit)):
        return None
    tables = None
    if needs_source:
        tables = tables_as_created(view, unit)
    rows = _view_rows(item, view, scope, tables)
    if len(rows.columns) != len(view.columns):  # its * has got more columns
        del unit.subqueries[id(item)]
        return with_stored_names(rows, view.name, names) if has_other_rows else None
    return rows._replace(columns=with_names(rows.columns, names))


def _view_rows(item: nodes.FromItem, view: Relation, scope: Scope, tables: Relations | None = None) -> Rows:
    with with_literals_in(zone_of_literals(view.definition)), with_own_functions(foreign_calls(view.definition)):
        return _subquery(item, Parser(view.query).query(), scope, Scope(scope.unit, earlier_tables=tables))


def _function(item: nodes.FromItem, call: nodes.FunctionCall, scope: Scope) -> tuple[str, Source]:
    name, alias, inner = folded(call.name), item.alias or call.name, scope.unit.new_alias()
    arguments = [scope.value(one) for one in call.arguments]
    if is_left_to_sqlite(name, arguments) and not scope.unit.is_stored_function(name):
        relation, text = stored_table(nodes.FromItem(name), scope)
        return f"{text}({', '.join(one.sql for one in arguments)}) AS {quoted(alias)}", Source.of(
            relation, alias, alias
        )
    if role_of(name) != "set":
        text, value = _single_value(call, inner, scope)
        columns = [value._replace(name=alias)]
        if item.has_ordinality:
            columns.append(Value(f"({inner}.key + 1)", INT8, name="ordinality"))
        return f"{text} AS {inner}", Source(alias, columns)
    if name == "unnest" and len(arguments) > 1:
        sets = [applied(name, [one]) for one in arguments]
        kinds = sets[0].type._replace(name=", ".join(f"{name} {one.type.name}" for one in sets))
        value = Value(f"pg_side_by_side({', '.join(one.sql for one in sets)})", kinds)
    else:
        value = applied(name, arguments)
    columns = [one._replace(name=one.name or alias) for one in set_columns(value, inner)]
    if name == "unnest" and len(arguments) > 1:
        columns = [one._replace(collation=own.collation) for one, own in zip(columns, sets, strict=True)]
    columns += [Value(f"({inner}.key + 1)", INT8, name="ordinality")] * item.has_ordinality
    if scope.unit.facts.has(call, Role.VOLATILE):  # in a join, SQLite would call it for each row of the other side
        value = value.renamed(f"(SELECT {value.sql})")
    return f"json_each({value.sql}) AS {inner}", Source(alias, columns)


def _single_value(call: nodes.FunctionCall, alias: str, scope: Scope) -> tuple[str, Value]:
    """Return a source with the result of a scalar function, and that result. As in a set, its row has the `key` 0."""
    facts = scope.unit.facts
    value = scope.value(call)
    if facts.has(call, Role.COLUMN, scope.level):  # only a table-valued function can use the sources before it
        if value.type.name not in (*INTEGERS, "bool", "text"):
            raise unsupported(f"{call.name}() in FROM with columns of other tables", "put it into the select list")
        return f"json_each(json_array({value.sql}))", value.renamed(f"{alias}.value")._replace(is_nullable=True)
    text = f"{Rows([value]).text()}, 0 AS key"
    if facts.has(call, Role.VOLATILE):
        text = f"WITH {alias} AS MATERIALIZED ({text}) SELECT * FROM {alias}"
    return f"({text})", value.renamed(f"{alias}._0")


def _join(join: nodes.Join, scope: Scope, *, is_hidden: bool) -> str:
    start = len(scope.sources)
    left_text = _origin(join.left, scope, is_hidden=is_hidden)
    middle = len(scope.sources)
    right_text = _origin(join.right, scope, is_hidden=is_hidden)
    if join.kind in ("right", "full"):
        for source in scope.sources[start:middle]:
            source.is_optional = True
    if join.kind in ("left", "full"):
        for source in scope.sources[middle:]:
            source.is_optional = True
    left, right = scope.namespaces[-2:]
    _check_names([left, right])
    conditions, merged = _using(join, left, right, scope)
    if join.condition:
        sides = Scope(scope.unit, scope.outer, scope.sources[start:], outer_qualifiers=scope.outer_qualifiers)
        sides.namespaces = [left, right]
        sides.is_outer_join = join.kind != "inner"
        conditions.append(compile_filter(join.condition, sides))
        if join.kind == "left" and isinstance(join.right, nodes.FromItem):
            conditions += expression_lookups(scope.sources[-1:], nodes.conjuncts_of(join.condition), sides)
    for source in {"left": scope.sources[middle:], "right": scope.sources[start:middle]}.get(join.kind, ()):
        source.join_conditions += [join.condition] if join.condition else scope.using[id(join)]
    joined = Joined(left, right, JoinAlias(folded(join.using_alias), merged))
    scope.namespaces[-2:] = [_aliased(join, joined) if join.alias else joined]
    if isinstance(join.right, nodes.Join):
        right_text = f"({right_text})"
    kind = join.kind
    if kind == "inner" and not scope.keeps_subqueries and scope.unit.facts.is_marked(join.left, Role.EFFECT):
        kind = "cross"  # SQLite keeps the order of these sides, so LIMIT can end the left one
    text = f"{left_text} {kind.upper()} JOIN {right_text}"
    return f"{text} ON {' AND '.join(conditions)}" if conditions else text


def _aliased(join: nodes.Join, joined: Joined) -> JoinAlias:
    columns = joined.shown()
    # An outer join that is compiled later may make any of them NULL.
    values = with_names([one.value._replace(is_nullable=True) for one in columns], join.column_names)
    return JoinAlias(folded(join.alias), [one._replace(value=own) for one, own in zip(columns, values, strict=True)])


def _using(join: nodes.Join, left: Namespace, right: Namespace, scope: Scope) -> tuple[list[str], list[Visible]]:
    """Return the conditions of USING or NATURAL, and the merged columns."""
    names = [folded(one) for one in join.using]
    if join.is_natural:
        names = [name for one in left.shown() if right.shown(name := folded(one.value.name))]
        if scope.unit.heeds_case:
            names = [name for name in names if left.shown(name)[0].value.name == right.shown(name)[0].value.name]
    conditions = []
    merged = []
    scope.using[id(join)] = []
    for name in names:
        sides = [_common_column(left, name, "left"), _common_column(right, name, "right")]
        if names.count(name) > 1:
            raise sql_error("42701", f'column name "{name}" appears more than once in USING clause')
        first, second = unified([one.value for one in sides], "USING")
        compared = unified(for_comparison([one.value for one in sides]), "USING")
        conditions.append(" = ".join(comparable(compared, "=")))
        comparison = nodes.Operation("=", [nodes.Reference("", name) for _ in sides])
        for reference, side in zip(comparison.operands, sides, strict=True):
            scope.bind(reference, side, scope)
        scope.using[id(join)].append(comparison)
        is_only_left_converted = sides[0].value.type != first.type == sides[1].value.type
        if join.kind == "full":
            column = Visible(first.renamed(f"coalesce({first.sql}, {second.sql})"), sides[0].origins + sides[1].origins)
        elif join.kind == "right" or (join.kind == "inner" and is_only_left_converted):
            column = Visible(second, sides[1].origins)
        else:
            column = Visible(first, sides[0].origins)
        merged.append(column._replace(value=column.value._replace(is_nullable=True)))
    return conditions, merged


def _common_column(side: Namespace, name: str, which: str) -> Visible:
    found = side.shown(name)
    if not found and isinstance(side, Source):
        found = side.hidden(name)
    if not found:
        raise sql_error("42703", f'column "{name}" specified in USING clause does not exist in {which} table')
    if len(found) > 1:
        raise sql_error("42702", f'common column name "{name}" appears more than once in {which} table')
    return found[0]
