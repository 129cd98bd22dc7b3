"""Compiles FROM, and adds its tables to a scope."""

from quorate.sql.typed import nodes
from quorate.sql.typed.calls import applied, is_left_to_sqlite, role_of, set_columns
from quorate.sql.typed.operands import Value, comparable, unified
from quorate.sql.typed.relations import Relation
from quorate.sql.typed.scopes import Rows, Scope, Source, computed_once
from quorate.sql.typed.syntax import unsupported
from quorate.sql.typed.terms import compile_filter
from quorate.sqlcore import folded, quoted
from quorate.sqlvalues import INT8, sql_error


def stored_table(item: nodes.FromItem, scope: Scope) -> tuple[Relation, str]:
    """Return a table or view, and its name as SQL."""
    name, relations = str(item.origin), scope.unit.relations
    key = folded(name if item.schema in ("", "main", "temp") else f"{item.schema}.{name}")
    if relations is None or (relation := relations.relation(key)) is None:
        if key.startswith(("pg_", "information_schema.")):
            raise unsupported(f"PostgreSQL's catalog {key}", "use the introspection of the ORM, or sqlite_schema")
        raise sql_error("42P01", f'relation "{item.schema}{"." * bool(item.schema)}{name}" does not exist')
    scope.unit.tables.append(relation)
    return relation, f"{quoted(item.schema)}." * bool(item.schema) + quoted(name)


def with_names(columns: list[Value], names: list[str]) -> list[Value]:
    """Give the first columns other names."""
    if len(names) > len(columns):
        raise sql_error("42P10", f"{len(names)} names were given for {len(columns)} columns")
    return [one._replace(name=name) for one, name in zip(columns, names, strict=False)] + columns[len(names) :]


def compile_origin(origin: nodes.FromItem | nodes.Join, scope: Scope) -> str:
    """Return the text after FROM."""
    if isinstance(origin, nodes.Join):
        return _join(origin, scope)
    if isinstance(origin.origin, nodes.FunctionCall):
        text, source = _function(origin, origin.origin, scope)
    elif isinstance(origin.origin, nodes.Query):
        rows = Scope(scope.unit, scope.outer).rows(origin.origin)
        text, source = _derived(f"({computed_once(rows.text())})", rows.columns, origin.alias, scope)
    else:
        text, source = _table(origin, origin.origin, scope)
    if origin.column_names:
        source = Source(source.name, with_names(source.columns, origin.column_names), source.relation, source.qualifier)
    if any(one.name == source.name for one in scope.sources):
        raise sql_error("42712", f'table name "{source.name}" specified more than once')
    scope.sources.append(source)
    return text


def _derived(text: str, columns: list[Value], name: str, scope: Scope) -> tuple[str, Source]:
    # All subqueries number their columns alike, so this one would hide those of an outer one with its name.
    is_taken = any(one.name == folded(name) for outer in scope.chain() for one in outer.sources)
    alias = name if name and not is_taken else scope.unit.new_alias()
    shown = [unified([one], "a subquery")[0].renamed(f"{quoted(alias)}._{at}") for at, one in enumerate(columns)]
    return f"{text} AS {quoted(alias)}", Source(name or alias, shown, qualifier=alias)


def _table(item: nodes.FromItem, name: str, scope: Scope) -> tuple[str, Source]:
    alias = item.alias or name
    for outer in () if item.schema else scope.chain():
        if folded(name) in outer.common:
            return _derived(*outer.common[folded(name)], alias, scope)
    relation, text = stored_table(item, scope)
    return f"{text}{f' AS {quoted(alias)}' * bool(item.alias or item.schema)} {item.hint}".rstrip(), Source.of(
        relation, alias, alias
    )


def _function(item: nodes.FromItem, call: nodes.FunctionCall, scope: Scope) -> tuple[str, Source]:
    name, alias, inner = folded(call.name), item.alias or call.name, scope.unit.new_alias()
    arguments = [scope.value(one) for one in call.arguments]
    if is_left_to_sqlite(name, arguments):
        relation, text = stored_table(nodes.FromItem(name), scope)
        return f"{text}({', '.join(one.sql for one in arguments)}) AS {quoted(alias)}", Source.of(
            relation, alias, alias
        )
    if role_of(name) != "set":
        value = scope.value(call)
        return f"({Rows([value]).text()}) AS {inner}", Source(
            alias, [value.renamed(f"{inner}._0")._replace(name=alias)]
        )
    if name == "unnest" and len(arguments) > 1:
        sets = [applied(name, [one]) for one in arguments]
        kinds = sets[0].type._replace(name=", ".join(f"{name} {one.type.name}" for one in sets))
        value = Value(f"pg_side_by_side({', '.join(one.sql for one in sets)})", kinds)
    else:
        value = applied(name, arguments)
    columns = [one._replace(name=one.name or alias) for one in set_columns(value, inner)]
    columns += [Value(f"({inner}.key + 1)", INT8, name="ordinality")] * item.has_ordinality
    return f"json_each({value.sql}) AS {inner}", Source(alias, columns)


def _join(join: nodes.Join, scope: Scope) -> str:
    start, left = len(scope.sources), compile_origin(join.left, scope)
    before = Scope(scope.unit, None, scope.sources[start:], dict(scope.merged))
    middle, right = len(scope.sources), compile_origin(join.right, scope)
    after = Scope(scope.unit, None, scope.sources[middle:])
    for source in before.sources * (join.kind in ("right", "full")) + after.sources * (join.kind in ("left", "full")):
        source.is_optional = True
    names, merged = join.using, {}
    if join.is_natural:
        names = [one.name for one in before.expanded(nodes.Star()) if after.own_columns("", folded(one.name))]
    conditions = [compile_filter(join.condition, scope)] if join.condition else []
    for name in names:
        first, second = unified(given := [side.column(nodes.Reference("", name)) for side in (before, after)], "USING")
        conditions.append(" = ".join(comparable([first, second], "=")))
        either = first.renamed(f"coalesce({first.sql}, {second.sql})")
        unconverted = second if given[0].type != first.type == given[1].type else first
        merged[folded(name)] = {"inner": unconverted, "left": first, "right": second, "full": either}[
            join.kind
        ]._replace(is_nullable=True)
    scope.merged = merged | scope.merged | merged
    right = f"({right})" if isinstance(join.right, nodes.Join) else right
    return f"{left} {join.kind.upper()} JOIN {right}" + " ON " * bool(conditions) + " AND ".join(conditions)
