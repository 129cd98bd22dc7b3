"""Compiles the whole row of a source, as in `to_jsonb(t)` or `t.* IS DISTINCT FROM u.*`."""

import json
from collections.abc import Sequence

from quorate.sql.typed.facts import Role
from quorate.sql.typed.local_times import ZONE
from quorate.sql.typed.namespaces import Source, Visible
from quorate.sql.typed.operands import Value, unified
from quorate.sql.typed.restrictions import rejects_null
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.values import BOOL, RECORD, sql_error


def _record(fields: Sequence[Value]) -> Value:
    heading = json.dumps([(one.name, one.type.name, one.collation) for one in fields], separators=(",", ":"))
    arguments = [literal(heading), ZONE.get() or "''", *(one.sql for one in fields)]
    return Value(f"pg_record({', '.join(arguments)})", RECORD, is_nullable=False, name="row")


def anonymous_row(fields: Sequence[Value]) -> Value:
    """Compile ROW(…) as one value."""
    return _record([unified([one], "ROW")[0]._replace(name=f"f{at}") for at, one in enumerate(fields, 1)])


def _source(name: str, scope: Scope) -> tuple[Scope, Source]:
    if (found := scope.table(folded(name))) is None:
        raise sql_error("42P01", f'missing FROM-clause entry for table "{name}"')
    owner, source = found
    if not isinstance(source, Source):
        raise unsupported(f'the whole row of the join "{name}"', "put the join into a subquery")
    if scope.unit.is_stored and scope.unit.tree is None:  # its result would change with each new column
        raise unsupported("a whole row in a check, an index or a generated column", "name its columns")
    return owner, source


def whole_row(star: nodes.Star, scope: Scope) -> Value:
    """Compile `t.*` as one value."""
    if not (name := star.table):
        raise sql_error("42601", "syntax error: * cannot be a value")
    owner, source = _source(name, scope)
    columns = source.shown()
    fields = [one.value for one in columns]
    if len(fields) == 1 and source.item and isinstance(source.item.origin, nodes.FunctionCall):  # a plain value
        return scope.bind(star, columns[0]._replace(value=fields[0]._replace(name=name)), owner)
    if source.original:  # the row of a table ignores the names that FROM gives to its columns
        fields = [
            one._replace(name=own.name) for one, own in zip(fields, source.original.columns.values(), strict=False)
        ]
    value = _record(fields)._replace(name=name)
    if source.is_null:
        value = Value("NULL", RECORD, name=name)
    elif source.is_optional:
        value = Value(f"iif({_is_missing(source, scope)}, NULL, {value.sql})", RECORD, name=name)
    return scope.bind(star, Visible(value, tuple(one.origins[0] for one in columns)), owner)


def star_fields(star: nodes.Star, scope: Scope) -> list[Value]:
    """Return the fields that `t.*` adds to ROW(…)."""
    if id(star) in scope.unit.facts.replaced:  # an earlier stage has passed on only the whole row
        raise unsupported(f"ROW({star.table}.*) in this query", "name its columns")
    scope.value(star)
    return [one.value for one in _source(star.table, scope)[1].shown()]


def _is_missing(source: Source, scope: Scope) -> str:
    """Return a test for the row that an outer join adds. It is NULL, unlike a real row whose columns are all NULL."""
    witnesses = [one for one in source.columns if not one.is_nullable][:1]
    if not witnesses and any(rejects_null(one, {id(source.item)}, scope.unit.facts) for one in source.join_conditions):
        witnesses = source.columns
    if not witnesses:
        raise unsupported(f'the whole row "{source.name}" in this outer join', "give it a column that cannot be NULL")
    return f"coalesce({', '.join(one.stored or one.sql for one in witnesses)}, NULL) IS NULL"


def compared_rows(term: nodes.Operation, scope: Scope) -> Value:
    """Compile a comparison with a whole row. Unlike between two lists of fields, NULL equals NULL there."""
    left, right = unified([scope.value(one) for one in term.operands], term.name)
    if not scope.unit.facts.has(term, Role.VOLATILE):
        left = left.renamed(f"pg_record_beside({left.sql}, {right.sql})")
    return Value(f"({left.collated} {term.name.upper()} {right.sql})", BOOL)


def refuse_rows(columns: Sequence[Value]) -> None:
    """Raise an error if a column of a result is a whole row. Drivers would need its type."""
    if any(one.type.element == RECORD for one in columns):
        raise unsupported("a whole row as a column of a result", "name its columns, or use to_jsonb()")
