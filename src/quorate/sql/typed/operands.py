"""Compiled expressions, and the rules by which they are converted and compared."""

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, Literal, NamedTuple, TypeAlias

from quorate.sql.typed.local_times import ZONE, local_cast
from quorate.sql.typed.nodes import SortKey
from quorate.sql.typed.relations import StoredForm, TypedColumn
from quorate.sql.typed.syntax import literal
from quorate.sqlcore import quoted
from quorate.sqlvalues import DYNAMIC, FLOAT8, TEXT, UNKNOWN, Signature, SqlType, library, sql_error

Context: TypeAlias = Literal["implicit", "assignment", "explicit"]
INTEGERS: Final = ("int2", "int4", "int8")
_NOT_TEXTS: Final = frozenset([*INTEGERS, "bool", "float4", "float8", "bytea"])
NATIVE: Final = _NOT_TEXTS | {TEXT.name, UNKNOWN.name, DYNAMIC.name}
"""The types whose values mean to SQLite what they mean to PostgreSQL."""
_IS_INTEGER: Final = re.compile(r"\A[(-]*\d+\)*").fullmatch

template_of: Final = lru_cache(4096)(library.cast_template)


class Value(NamedTuple):
    """An expression as SQLite computes it. Its text can be the operand of any operator."""

    sql: str
    type: SqlType
    is_nullable: bool = True
    # See `TypedColumn`.
    collation: str = ""
    # Only a column has these: its collation in SQLite, and its text before `form` is applied.
    stored_collation: str = ""
    stored: str = ""
    form: StoredForm | None = None
    # What a result calls it.
    name: str = ""
    # If it is a call: what it calls, and with what.
    call: "tuple[Signature, list[Value]] | None" = None

    @property
    def collated(self) -> str:
        """Its text, with the collation that makes SQLite sort and compare it as PostgreSQL does."""
        if self.type.name in _NOT_TEXTS or (self.type == DYNAMIC and not self.collation):
            return self.sql
        wanted = self.collation or _collation_of(self.type)
        return self.sql if wanted == self.stored_collation else _with_collation(self.sql, wanted)

    @property
    def is_stored_in_order(self) -> bool:
        """Whether `stored` can be sorted in its place, which allows an index to be used."""
        return self.form is not None and bool(self.form.probe)

    @property
    def ordered(self) -> str:
        """Its text for ORDER BY, GROUP BY or an index."""
        if self.is_stored_in_order:
            return self.stored
        return f"({self.sql} + 0)" if _IS_INTEGER(self.sql) else self.collated  # a number would be a position

    def renamed(self, sql: str) -> "Value":
        """Return the same value as the query around this one sees it."""
        return Value(sql, self.type, self.is_nullable, self.collation, name=self.name)


def _collation_of(kind: SqlType) -> str:
    return library.collation_of(TEXT if kind == UNKNOWN else kind)


def _with_collation(sql: str, name: str) -> str:
    return f"{sql} COLLATE {name if name.isidentifier() else quoted(name)}"


def column_value(column: TypedColumn, qualifier: str) -> Value:
    """Return a column of a table that SQLite knows by some name, or by none."""
    sql = f"{quoted(qualifier)}.{quoted(column.name)}" if qualifier else quoted(column.name)
    read, collation = (column.form.read.format(sql), "") if column.form else (sql, column.stored_collation)
    return Value(read, column.type, column.is_nullable, column.collation, collation, sql, column.form, column.name)


def coerced(value: Value, target: SqlType, context: Context = "implicit", what: str = "") -> Value:
    """Return a value as another type. `what` needs that type, and is named in the error."""
    source = value.type
    if target in (source, DYNAMIC) or (source.name == target.name and not target.modifiers):
        return value
    if (template := template_of(source, target, context)) is None:
        if what:
            raise sql_error("42804", f"{what} must be of type {target}, but the expression is of type {source}")
        raise sql_error("42846", f"cannot cast type {source} to {target}")
    template = local_cast(template, source, target) if ZONE.get() else template
    if value.sql == "NULL" or (template == "{0}" and _collation_of(source) == _collation_of(target)):
        return value._replace(type=target)
    collation = value.collation * (target.name == source.name)
    return Value(template.format(value.sql), target, value.is_nullable, collation, name=value.name)


def assigned(value: Value, column: TypedColumn) -> str:
    """Return what a column stores for a value."""
    kind = SqlType("json") if column.form and column.form.keeps_spelling else column.type
    sql = coerced(value, kind, "assignment", f'column "{column.name}"').sql
    if column.identity and not _IS_INTEGER(sql):
        return f"coalesce({sql}, pg_null_identity({literal(column.name)}))"
    return column.form.write.format(sql) if column.form and sql != "NULL" else sql


def is_convertible(source: str, target: str) -> bool:
    """Return whether a type becomes another one without a cast."""
    return source == target or template_of(SqlType(source), SqlType(target), "implicit") is not None


@lru_cache(1024)
def common_name(*names: str) -> str | None:
    """Return the type that some others all become, as in CASE or UNION."""
    if DYNAMIC.name in names and NATIVE.issuperset(names):
        return DYNAMIC.name
    known = [name for name in names if name not in (UNKNOWN.name, DYNAMIC.name)] or [TEXT.name]
    known.sort(key=lambda name: name != TEXT.name)
    return next((name for name in known if all(is_convertible(other, name) for other in known)), None)


def unified(values: Sequence[Value], what: str) -> list[Value]:
    """Return values with the type and the collation that they have in common."""
    types = {one.type: None for one in values}
    if (name := common_name(*(one.name for one in types))) is None:
        raise sql_error("42804", f"the types {' and '.join(map(str, types))} cannot be matched in {what}")
    kind = values[0].type if len(types) == 1 and values[0].type.name == name else SqlType(name)
    collation = next((one.collation for one in values if one.collation), "")
    found = [coerced(one, kind) for one in values]
    return [
        one if (one.type, one.collation) == (kind, collation) else one._replace(type=kind, collation=collation)
        for one in found
    ]


def comparable(values: Sequence[Value], operator: str) -> list[str]:
    """Return the texts by which SQLite compares the first value with each other one."""
    names = {one.type.name: None for one in values}
    if (name := common_name(*names)) is None or name == "json":
        raise sql_error("42883", f"operator does not exist: {f' {operator} '.join([*names, *names][:2])}; add a CAST")
    if name == "float4" and names.keys() - {name, UNKNOWN.name}:
        values = [coerced(one, FLOAT8) for one in values]
    values = unified(values, operator)
    sides, texts = values[: 1 + (len(values) == 2)], [one.sql for one in values]
    if name in _NOT_TEXTS or (name == DYNAMIC.name and not values[0].collation):
        return texts
    wanted, implied = values[0].collation or _collation_of(values[0].type), values[0].stored_collation
    if probe := next((one.form.probe for one in sides if one.form and one.form.probe), ""):
        texts = [one.stored if one.form and one.form.probe == probe else probe.format(one.sql) for one in values]
        wanted = implied = "binary"
    elif name == TEXT.name and operator in ("=", "<>", "is", "is not") and wanted.startswith(("pg_", "binary")):
        # In all of these, only the same bytes are equal. So the comparison can have that of the column's indexes.
        own = (one.stored_collation for one in sides if one.stored_collation in ("binary", _collation_of(TEXT)))
        wanted = next(own, wanted)
    # SQLite would also take a collation from deep inside an operand.
    if wanted != implied or any(" COLLATE " in one for one in texts):
        texts[0] = _with_collation(texts[0], wanted)
    return texts


def sort_key(text: str, value: Value, how: SortKey) -> str:
    """Return an item of ORDER BY. NULL is SQLite's lowest value, and another place for it can prevent an index."""
    nulls = " NULLS FIRST" if how.has_nulls_first else " NULLS LAST"
    return text + " DESC" * how.is_descending + nulls * (value.is_nullable and how.has_nulls_first == how.is_descending)
