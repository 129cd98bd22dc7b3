"""Compiled expressions, and the rules by which they are converted and compared."""

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, Literal, NamedTuple, TypeAlias

from quorate.sql.typed.exported_decimals import is_edited
from quorate.sql.typed.fast.natives import Native
from quorate.sql.typed.local_times import local_cast
from quorate.sql.typed.wire.declared_parameters import DeclaredType
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.nodes import SortKey
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.relations import StoredForm, TypedColumn
from quorate.sqlbase.values import DYNAMIC, FLOAT8, TEXT, UNKNOWN, Signature, SqlType, library, sql_error

Context: TypeAlias = Literal["implicit", "assignment", "explicit"]
INTEGERS: Final = ("int2", "int4", "int8")
_NOT_TEXTS: Final = frozenset([*INTEGERS, "bool", "float4", "float8", "bytea"])
NATIVE: Final = _NOT_TEXTS | {TEXT.name, UNKNOWN.name, DYNAMIC.name}
"""The types whose values mean to SQLite what they mean to PostgreSQL."""
ASCII: Final = "BINARY"
"""The collation "C". SQLite takes it for "binary", which stands for "C.utf8" and knows the case of all letters."""
BYTEWISE: Final = (ASCII, "binary")
ASCII_NAMES: Final = ("c", "posix", "ucs_basic")
EQUALITIES: Final = {"text": "binary", "bpchar": "rtrim"}
"""The collations of SQLite under which the same values of some types are equal as under their own."""
NAME: Final = SqlType("name")
_BPCHAR: Final = SqlType("bpchar")
_ORDERINGS: Final = ("<", "<=", ">", ">=", "GREATEST", "LEAST")
_IS_SHORT_TEXT: Final = re.compile(r"\A'[ -~]{0,63}'").fullmatch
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
    is_varchar: bool = False
    # If it is a parameter whose type is not decided yet.
    parameter: DeclaredType | None = None
    # Its type in PostgreSQL, if that may differ; see `announced_types`. Its values have the same bytes.
    announced: SqlType | None = None
    # The names of the table and the column that it was read from.
    table_column: tuple[str, str] | None = None
    # Only in a statement with fast forms.
    native: Native | None = None
    # For a column of a subquery: what it is in there. Those texts are not valid outside.
    inner_native: Native | None = None

    def note_use(self, target: SqlType, collation: str = "", *, is_varchar: bool = False) -> None:
        """See `DeclaredType.decide`."""
        if self.parameter is not None:
            self.parameter.decide(target, collation, is_varchar=is_varchar)

    @property
    def is_bytewise_array(self) -> bool:
        """Whether it has to be sorted `_as_bytes`. SQLite has no collation for that order."""
        return self.collation in BYTEWISE and self.type.is_array

    @property
    def collated(self) -> str:
        """Its text, with the collation that makes SQLite sort and compare it as PostgreSQL does."""
        if self.type.name in _NOT_TEXTS or (self.type == DYNAMIC and not self.collation):
            return self.sql
        wanted = self.collation or _collation_of(self.type)
        if self.is_bytewise_array:
            wanted = _collation_of(self.type)
        return self.sql if folded(wanted) == self.stored_collation else _with_collation(self.sql, wanted)

    @property
    def is_in_dictionary_order(self) -> bool:
        """Whether it is text with the default collation."""
        return self.type.name in EQUALITIES and not self.collation

    @property
    def equated(self) -> str:
        """Like `collated`, but cheaper and only for equality. No index has this collation."""
        if self.is_in_dictionary_order:
            return _with_collation(self.sql, EQUALITIES[self.type.name])
        if any(one and one.has_fixed_places for one in (self.native, self.inner_native)):
            return _with_collation(self.sql, "binary")
        return self.collated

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
        return Value(
            sql,
            self.type,
            self.is_nullable,
            self.collation,
            name=self.name,
            is_varchar=self.is_varchar,
            parameter=self.parameter,
            announced=self.announced,
        )


def _collation_of(kind: SqlType) -> str:
    return library.collation_of(TEXT if kind == UNKNOWN else kind)


def _with_collation(sql: str, name: str) -> str:
    if name == ASCII:
        name = "binary"
    return f"{sql} COLLATE {name if name.isidentifier() else quoted(name)}"


def _as_bytes(array: Value) -> Value:
    """Convert an array of texts. The conversion reads a backslash as an escape, so each one is doubled in the JSON."""
    return coerced(array.renamed(rf"replace({array.sql}, '\\', '\\\\')"), SqlType("bytea[]"), "explicit")


def _order_of_query(value: Value) -> str:
    if value.type.is_array:
        raise sql_error("0A000", "the order of arrays of tsquery is not supported; cast them to text[]")
    return f"pg_tsquery_order({value.sql})"


def column_value(column: TypedColumn, qualifier: str, table: str = "") -> Value:
    """Return a column of a table that SQLite knows by some name, or by none."""
    sql = f"{quoted(qualifier)}.{quoted(column.name)}" if qualifier else quoted(column.name)
    if column.exact_column:
        exact = f"{quoted(qualifier)}.{quoted(column.exact_column)}" if qualifier else quoted(column.exact_column)
        either = Value(f"iif({is_edited(sql, exact)}, {sql}, {exact})", DYNAMIC)
        return coerced(either, SqlType("numeric"), "explicit")._replace(name=column.name)
    read, collation = (column.form.read.format(sql), "") if column.form else (sql, column.stored_collation)
    return Value(
        read,
        column.type,
        column.is_nullable,
        column.collation,
        collation,
        sql,
        column.form,
        column.name,
        is_varchar=column.is_varchar,
        table_column=(table, column.name),
    )


def coerced(value: Value, target: SqlType, context: Context = "implicit", what: str = "") -> Value:
    """Return a value as another type. `what` needs that type, and is named in the error."""
    source = value.type
    if target in (source, DYNAMIC) or (source.name == target.name and not target.modifiers):
        return value
    value.note_use(target)
    if (template := template_of(source, target, context)) is None:
        if what:
            raise sql_error("42804", f"{what} must be of type {target}, but the expression is of type {source}")
        raise sql_error("42846", f"cannot cast type {source} to {target}")
    template = local_cast(template, source, target)
    if target.name == "name" and source.name in (UNKNOWN.name, TEXT.name) and not _IS_SHORT_TEXT(value.sql):
        template = "pg_catalog('stored_name', {0})"
    if target == NAME.array and source.name in (UNKNOWN.name, TEXT.array.name):
        template = f"pg_catalog('stored_names', {template})"
    if value.sql == "NULL" or (template == "{0}" and _collation_of(source) == _collation_of(target)):
        return value._replace(type=target, announced=None)
    stays_ascii = value.collation == ASCII and target.name in (TEXT.name, _BPCHAR.name)
    collation = value.collation if target.name == source.name or stays_ascii else ""
    return Value(template.format(value.sql), target, value.is_nullable, collation, name=value.name)


def assigned(value: Value, column: TypedColumn) -> str:
    """Return what a column stores for a value."""
    kind = SqlType("json") if column.form and column.form.keeps_spelling else column.type
    value.note_use(column.type, column.collation, is_varchar=column.is_varchar)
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
    if name == TEXT.name and next((one.name for one in types if one != UNKNOWN), "") == _BPCHAR.name:
        name = _BPCHAR.name  # each of the two converts to the other, so the first one stays
        values = [coerced(one, _BPCHAR, "assignment") for one in values]
    kind = values[0].type if len(types) == 1 and values[0].type.name == name else SqlType(name)
    collation = next((one.collation for one in values if one.collation), "")
    if what in _ORDERINGS and UNKNOWN in types and any(one.announced == NAME for one in values):
        collation = collation or ASCII  # the literal becomes a name
    for one in values:
        one.note_use(kind, collation, is_varchar=values[0].is_varchar)
    found = [coerced(one, kind) for one in values]
    if kind.modifiers and (plain := [one.announced for one in found if one.announced and not one.announced.modifiers]):
        found = [one._replace(announced=plain[0]) for one in found]
    return [
        one
        if (one.type, one.collation) == (kind, collation)
        else one._replace(type=kind, collation=collation, announced=None)
        for one in found
    ]


def for_comparison(values: Sequence[Value]) -> Sequence[Value]:
    """Convert char(n) and other texts to one type. It is compared with text as text, but with varchar as char(n)."""
    if {one.type.name for one in values} - {UNKNOWN.name} != {TEXT.name, _BPCHAR.name}:
        return values
    has_text = any(one.type.name == TEXT.name and not one.is_varchar for one in values)
    return [coerced(one, TEXT if has_text else _BPCHAR, "assignment") for one in values]


def comparable(given: Sequence[Value], operator: str) -> list[str]:
    """Return the texts by which SQLite compares the first value with each other one."""
    values = for_comparison(given)
    names = {one.type.name: None for one in values}
    if (name := common_name(*names)) is None or name == "json":
        raise sql_error("42883", f"operator does not exist: {f' {operator} '.join([*names, *names][:2])}; add a CAST")
    if (
        "citext" in names
        and name == TEXT.name != values[0].type.name
        and any(one.type.name != name for one in values[1:])
    ):
        # PostgreSQL would ignore the case in only some of these comparisons.
        raise sql_error("0A000", "a list of both text and citext is not supported; cast all its items to one of them")
    if name == "float4" and names.keys() - {name, UNKNOWN.name}:
        values = [coerced(one, FLOAT8) for one in values]
    if len(values) == 2 and values[0].is_varchar and name == TEXT.name:  # the operators are those of text
        values[1].note_use(TEXT)
    values = unified(values, operator)
    if values[0].type.element.name == "tsquery" and operator in ("<", "<=", ">", ">="):
        return list(map(_order_of_query, values))
    if values[0].is_bytewise_array:
        is_ordering = operator in ("<", "<=", ">", ">=")
        values = [_as_bytes(one) if is_ordering else one._replace(collation="") for one in values]
    sides, texts = values[: 1 + (len(values) == 2)], [one.sql for one in values]
    if name in _NOT_TEXTS or (name == DYNAMIC.name and not values[0].collation):
        return texts
    wanted, implied = values[0].collation or _collation_of(values[0].type), values[0].stored_collation
    if probe := next((one.form.probe for one in sides if one.form and one.form.probe), ""):
        texts = [one.stored if one.form and one.form.probe == probe else probe.format(one.sql) for one in values]
        wanted = implied = "binary"
    elif operator in ("=", "<>") and values[0].is_in_dictionary_order and _are_in_no_index(given):
        wanted = EQUALITIES[name]
    elif name == TEXT.name and operator in ("=", "<>", "is", "is not") and wanted.startswith(("pg_", *BYTEWISE)):
        # In all of these, only the same bytes are equal. So the comparison can have that of the column's indexes.
        own = (one.stored_collation for one in sides if one.stored_collation in ("binary", _collation_of(TEXT)))
        wanted = next(own, wanted)
    elif name == _BPCHAR.name and wanted in BYTEWISE and len({one.type for one in given}) > 1:
        # Bytes can be compared only with the same padding. That of a column allows its index to be used.
        column = given[0]
        if column.stored and column.type.modifiers:
            texts[1:] = [_padded(one, column.type.modifiers[0]) for one in texts[1:]]
        else:
            wanted = "rtrim"
    # SQLite would also take a collation from deep inside an operand.
    if folded(wanted) != implied or any(" COLLATE " in one for one in texts):
        texts[0] = _with_collation(texts[0], wanted)
    return texts


def _are_in_no_index(values: Sequence[Value]) -> bool:
    """Constants alone may be a part of an index's expression."""
    natives = [one.native for one in values if one.native and not one.native.is_indexed]
    return len(natives) == len(values) and not all(one.is_constant for one in natives)


def _padded(sql: str, length: int) -> str:
    if sql == literal(sql[1:-1]) and len(sql) == length + 2:  # the condition of a partial index keeps its text
        return sql
    return f"iif({sql} IS NULL, NULL, format('%!-{length}s', rtrim({sql})))"


def sort_key(text: str, value: Value, how: SortKey) -> str:
    """Return an item of ORDER BY. NULL is SQLite's lowest value, and another place for it can prevent an index."""
    if value.is_bytewise_array:
        text = _as_bytes(value).collated
    elif value.type.element.name == "tsquery":
        text = _order_of_query(value)
    nulls = " NULLS FIRST" if how.has_nulls_first else " NULLS LAST"
    return text + " DESC" * how.is_descending + nulls * (value.is_nullable and how.has_nulls_first == how.is_descending)
