"""The variables of a running routine. Values stay in the form that SQLite has for them."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple, TypeAlias

from msgspec.structs import replace

from quorate.sql.typed.calls import applied
from quorate.sql.typed.compiler import compile_statement
from quorate.sql.typed.local_times import in_zone
from quorate.sql.typed.operands import ASCII, EQUALITIES, Value, assigned, template_of
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import typed_column
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.values import ALIAS_TYPES, TEXT, UNKNOWN, SqlType, enum_collation, labels_of, sql_error


@dataclass(slots=True)
class Cell:
    """A single value."""

    column: TypedColumn
    value: Any = None
    is_required: bool = False

    @classmethod
    def of(cls, kind: SqlType, value: Any) -> "Cell":
        """Return a value that has no name."""
        return cls(TypedColumn("", kind), value)


@dataclass(slots=True)
class RowVariable:
    """A row, by the folded names of its fields. One of the type `record` takes the fields of what is assigned to it."""

    cells: dict[str, Cell]
    is_null: bool = False
    is_record: bool = False
    # Whether it is only the name of a function, which may stand before those of its arguments.
    is_label: bool = False

    @classmethod
    def of(cls, columns: Iterable[TypedColumn], values: Sequence[Any] | None) -> "RowVariable":
        """Return a row with some values, or a NULL of that type."""
        cells: dict[str, Cell] = {}
        for place, column in enumerate(columns):
            name = folded(column.name)
            if name in cells:
                if cells[name].column.name != column.name:
                    raise unsupported(f'a record with two fields "{name}" that differ only in case', "rename one")
                name += f" {place}"
            cells[name] = Cell(column, None if values is None else values[place])
        return cls(cells, is_null=values is None)

    def field(self, own_name: str, name: str) -> Cell:
        """Return a field."""
        if name not in self.cells:
            code = "42703" if self.cells else "55000"
            raise sql_error(code, f'record "{own_name}" has no field "{name}"')
        return self.cells[name]


class TransitionTable(NamedTuple):
    """The rows that a statement has changed, as a JSON array of the positions of their parts. See `bindings.py`."""

    columns: tuple[TypedColumn, ...]
    rows: str


Variables: TypeAlias = Mapping[str, Cell | RowVariable]


def chosen_variable(term: nodes.Term | None, variables: Variables) -> Cell | RowVariable | None:
    """Return the value of `NEW` or `coalesce(NEW, OLD)`. SQL cannot return a row as one value."""
    match term:
        case nodes.Reference("", name):
            return variables.get(folded(name))
        case nodes.FunctionCall("coalesce", terms):
            rows = [row for one in terms if isinstance(row := chosen_variable(one, variables), RowVariable)]
            if rows and len(rows) == len(terms):
                return min(rows, key=lambda one: one.is_null)
    return None


def value_of(column: TypedColumn, sql: str) -> Value:
    """Return an expression for a value that is given as a column stores it."""
    if column.type.name in ("float4", "float8"):  # SQLite may report 1.0 as 1
        sql = f"CAST({sql} AS REAL)"
    if column.form is not None:
        sql = column.form.read.format(sql)
    return Value(
        sql,
        column.type,
        collation=column.collation,
        name=column.name,
        is_varchar=column.is_varchar,
        announced=column.announced,
    )


def as_announced(column: TypedColumn) -> TypedColumn:
    """Return a column of a result without a length or scale that only the compiler keeps, as after `max`."""
    if column.announced and not column.announced.modifiers:
        return column._replace(type=SqlType(column.type.name))
    return column


def in_collation(column: TypedColumn, collation: str) -> TypedColumn:
    """Return a type with some collation, if it is text with the default one."""
    if collation and not column.collation and column.type.element.name in EQUALITIES:
        return column._replace(collation=collation)
    return column


@lru_cache(4096)
def conversion(source: TypedColumn, target: TypedColumn | None, zone: str) -> str:
    """Return a query that converts `?1`; without a target, to its printed form. The empty text means no change.

    PL/pgSQL takes the cast for assignments. If there is none, it prints the value and reads it again.
    """
    with in_zone(zone):
        value = value_of(source, "?1")
        if target is None:
            return f"SELECT {applied('concat', [value]).sql}"
        if template_of(source.type, target.type, "assignment") is None:
            value = applied("concat", [value])._replace(type=UNKNOWN)
        sql = assigned(value, target)
    if labels := labels_of(target.collation):  # the collation refuses other texts
        lowest = "[]" if target.type.is_array else labels[0]
        sql = f"max({value_of(target, sql).collated}, {literal(lowest)})"
    return "" if sql == "?1" else f"SELECT {sql}"


# -- declared types --------


def _table(name: str, catalog: Catalog) -> TableDefinition:
    if (table := catalog.describe(name)) is None:
        raise sql_error("42P01", f'relation "{name}" does not exist')
    return table


def _type_of(table: TableDefinition, name: str, kind: SqlType, catalog: Catalog) -> SqlType:
    """Return the type that a column has in PostgreSQL. That of a view is stored with what `as_announced` drops."""
    if not (table.query and kind.modifiers):
        return kind
    query = f"SELECT {quoted(name)} FROM {quoted(table.name)}"
    known = catalog.routines.types
    if query not in known:
        known[query] = as_announced(compile_statement(query, catalog).columns[0])
    return known[query].type


def read_type(parser: DefinitionParser, catalog: Catalog) -> ColumnDefinition:
    """Read a type, or `table.column%TYPE`."""
    parser.take("public .", '"public" .')
    if parser.peek() != "." or parser.peek(3) != "%":
        parser.take("pg_catalog .")
        word = parser.word
        declared = parser.with_type(ColumnDefinition(""))
        if word == "name" and not declared.type.is_array:
            return ColumnDefinition("", SqlType(word))
        if word in ("oid", "regconfig", *ALIAS_TYPES):  # a column would have text in their place
            kind = SqlType(word)
            return ColumnDefinition("", kind.array if declared.type.is_array else kind)
        return declared
    table = _table(parser.name(), catalog)
    parser.expect(".")
    if (column := table.column(name := parser.name())) is None:
        raise sql_error("42703", f'column "{name}" of relation "{table.name}" does not exist')
    parser.expect("% type")
    return ColumnDefinition(
        "",
        _type_of(table, column.name, column.type, catalog),
        is_varchar=column.is_varchar,
        enum=column.enum,
        collation=column.collation,
        is_bytewise=column.is_bytewise,
    )


def without_modifiers(declared: ColumnDefinition) -> ColumnDefinition:
    """Return the type of an argument or a result, whose length or precision PostgreSQL ignores."""
    has_length = declared.type.element.name == TEXT.name and bool(declared.type.modifiers)
    return replace(declared, type=SqlType(declared.type.name), is_varchar=declared.is_varchar or has_length)


def column_for(declared: ColumnDefinition, catalog: Catalog) -> TypedColumn:
    """Return what the compiler knows about a declared type."""
    if declared.type.element.name == "regconfig":
        return TypedColumn(declared.name, TEXT.array if declared.type.is_array else TEXT)
    if declared.type.name == "name":
        return TypedColumn(declared.name, declared.type, collation=ASCII)
    if not declared.enum:
        return TypedColumn(declared.name, declared.type, is_varchar=without_modifiers(declared).is_varchar)
    if declared.enum == "record" or declared.enum.startswith("any") or catalog.describe(declared.enum):
        raise unsupported(f"the type {declared.enum} in this place", "use single values or jsonb")
    if (labels := catalog.enums().get(declared.enum)) is None:
        raise sql_error("42704", f'type "{declared.enum}" does not exist')
    is_array = declared.type.is_array
    return TypedColumn(declared.name, TEXT.array if is_array else TEXT, None, enum_collation(labels, is_array=is_array))


def new_variable(type_text: str, catalog: Catalog, visible: Variables) -> Cell | RowVariable:
    """Return a variable that is NULL."""
    if (known := catalog.routines.types.get(type_text)) is not None:
        return Cell(known)
    parser = DefinitionParser(type_text)
    if parser.word == "record":
        return RowVariable({}, is_null=True, is_record=True)
    if parser.peek(2) == "type" and isinstance(other := visible.get(parser.word), Cell):
        return Cell(other.column)
    declared = read_type(parser, catalog)
    if parser.take("% rowtype") or (catalog.describe(declared.enum) and not declared.type.is_array):
        table = _table(declared.enum or parser.words[0], catalog)
        relation = catalog.relation(folded(table.name))
        assert relation is not None, "the table exists"
        columns = (one._replace(type=_type_of(table, one.name, one.type, catalog)) for one in relation.columns.values())
        return RowVariable.of(columns, None)
    parser.expect_end()
    column = column_for(declared, catalog)
    if declared.is_bytewise:
        column = in_collation(column, typed_column(declared).collation)
    return Cell(catalog.routines.types.setdefault(type_text, column))
