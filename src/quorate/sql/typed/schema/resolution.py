"""Checks new columns and constraints against the schema, and compiles their expressions."""

import re
from typing import Final

from msgspec.structs import replace

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.loose_names import keyword_refusal
from quorate.sql.typed.schema.class_constants import with_printed_classes
from quorate.sql.typed.schema.columns import INTEGER_BITS, OF_SQLITE, laid_out, relation_of, type_check, typed_column
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.index_texts import condition_sql
from quorate.sql.typed.schema.later_forms import TYPES_OF_FORMAT_3
from quorate.sql.typed.schema.local_defaults import converts_time, reads_local_time
from quorate.sql.typed.terms import known_collation
from quorate.sqlbase.core import Tokens, folded, messages, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import literal, missing_type, unsupported
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, ConstraintDefinition, TableDefinition
from quorate.sqlbase.syntax.schema_texts import chosen_name, mentioned
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import DYNAMIC, EXTENSION_TYPES, TEXT, sql_error

_CLOCKS: Final = ("date", "time", "datetime", "strftime", "julianday", "unixepoch")
_VOLATILE: Final = re.compile(
    r"pg_(?:now|statement_time|clock\w*|random\w*|nextval|currval|database_name|serial_sequence|setval|advisory"
    r"|sleep|setting|set_config|search_configuration)|random|randomblob"
)


def column_in(table: TableDefinition, name: str) -> ColumnDefinition:
    """Return a column."""
    if (column := table.column(name)) is None:
        raise sql_error("42703", f'column "{name}" of relation "{table.name}" does not exist')
    return column


def with_column(table: TableDefinition, column: ColumnDefinition) -> TableDefinition:
    """Replace the column that has the same name."""
    return replace(table, columns=tuple(column if one.name == column.name else one for one in table.columns))


def require_immutable(sql: str, where: str) -> None:
    """Raise an error if a compiled text depends on the time or the connection."""
    if any(map(_VOLATILE.fullmatch, Tokens(sql).words)):
        raise sql_error("42P17", f"the functions in {where} must be immutable")


def collation_named(name: str) -> str:
    """Return the collation for a name or locale, if its order is one of ours."""
    if not (known := name if name == "binary" else known_collation(name)):
        raise unsupported(f'the collation "{name}"', 'available are "C", and the default order, which is that of en-US')
    return known


def with_resolved_type(editor: Editor, column: ColumnDefinition) -> ColumnDefinition:
    """Look up the enum type and the collation of a column, and choose how SQLite stores it."""
    kind = column.type
    if kind.modifiers and kind.element.name in ("text", "bpchar", "numeric") and kind.modifiers[0] < 1:
        raise sql_error("22023", f"the length or precision of {kind} must be at least 1")
    if column.collation and kind.element.name not in ("text", "bpchar"):
        raise sql_error("42804", f"the type {column.enum or kind} has no collations")
    if kind.element.name in EXTENSION_TYPES and kind.element.name not in editor.catalog.extensions():
        raise sql_error("42704", f'type "{kind.element}" does not exist; run CREATE EXTENSION {kind.element}')
    if kind.element.name in TYPES_OF_FORMAT_3:
        editor.require_format_3(f"the type {kind.element}")
    if column.enum:
        if (labels := editor.catalog.enums().get(column.enum)) is None:
            raise missing_type(column.enum)
        column = replace(column, type=TEXT.array if kind.is_array else TEXT, labels=labels)
    elif kind.name == "text" and not column.collation:
        column = replace(column, collation=editor.site.collation)
    is_bytewise = False
    if column.collation and column.collation not in OF_SQLITE:
        own = editor.catalog.named("collation").get(column.collation)
        is_bytewise = collation_named(own.values[0] if own else column.collation) == "binary"
    if is_bytewise and kind.is_array:
        raise unsupported("the order of bytes for an array")
    return laid_out(replace(column, is_bytewise=is_bytewise), has_library=editor.has_library)


def with_compiled_values(editor: Editor, table: TableDefinition, column: ColumnDefinition) -> ColumnDefinition:
    """Compile the default and the generation of a column. A constant default is stored without parentheses."""
    default = generated = ""
    if column.default and column.generated:
        raise sql_error("42601", f'the column "{column.name}" has both a default and a generation expression')
    if column.default:
        column = replace(column, default=with_printed_classes(column.default))
        default = compile_expression(
            column.default, Relation("", {}, enum_types={column.enum: column.labels}), target=typed_column(column)
        ).sql
        editor.refuse_stored_functions(f"({default})")  # SQLite would compute its own function of that name
        constant = _constant(editor, _without_query(default))
        needs_both_zones = constant and editor.has_library and converts_time(column) and reads_local_time(column)
        default = constant if constant and not needs_both_zones else f"({default})"
        row = f"(SELECT {default} AS {quoted(column.name)})"
        if column.enum and editor.query(f"SELECT 1 FROM {row} WHERE NOT ({type_check(column)})"):
            raise sql_error("22P02", f"invalid input value for enum {column.enum}: {column.default}")
    if column.generated:
        if any(one.generated for one in filter(None, map(table.column, mentioned(column.generated)))):
            raise sql_error("42P17", f'the generated column "{column.name}" cannot use a generated column')
        generated = compile_expression(column.generated, relation_of(table), target=typed_column(column)).sql
        require_immutable(_without_query(generated), "a generated column")
    default = "" if default == "NULL" else default
    stored = replace(column.stored, default=default, generated=generated, is_virtual=False)
    return replace(column, default=default and column.default, stored=stored)


def _without_query(sql: str) -> str:
    if "select" in Tokens(sql).words:
        raise unsupported("a subquery in a default, a check or a generated column")
    return sql


def _constant(editor: Editor, sql: str) -> str:
    """Return the literal for an expression, unless its value can change."""
    tokens = Tokens(sql)
    calls = {tokens.name(place - 1) for place in tokens.closing}
    if any(map(_VOLATILE.fullmatch, calls)) or calls & {*_CLOCKS, *editor.tx.space.own_words}:
        editor.query(f"SELECT {sql} LIMIT 0")  # otherwise only the next INSERT would find an unknown function
        return ""
    return literal(editor.query(f"SELECT {sql}")[0][0]).strip("()")


def with_constraint(editor: Editor, table: TableDefinition, one: ConstraintDefinition) -> TableDefinition:
    """Add a constraint to a definition. It gets a name unless it has an index, which `add_index` names."""
    taken = {folded(other.name) for other in table.constraints}
    if one.kind == "primary key" and table.primary_key:
        raise sql_error("42P16", f'multiple primary keys for table "{table.name}" are not allowed')
    if one.name and folded(one.name) in taken:
        indexed = {folded(other.name) for other in table.constraints if not (other.check or other.parent)}
        if one.kind in ("unique", "exclude") and folded(one.name) in indexed:  # PostgreSQL makes the index first
            raise sql_error("42P07", f'relation "{one.name}" already exists')
        raise sql_error("42710", f'constraint "{one.name}" for relation "{table.name}" already exists')
    if one.check:
        refuse_keyword_columns(editor, one.check, table)
        names = mentioned(one.check)
        one = with_compiled_check(
            table, replace(one, columns=tuple(c.name for c in table.columns if folded(c.name) in names))
        )
    one = replace(one, columns=tuple(column_in(table, name).name for name in one.columns))
    if one.parent:
        one = _with_parent(editor, table, one)
    if one.kind == "primary key":
        for name in one.columns:
            table = with_column(table, replace(column_in(table, name), is_nullable=False))
    if one.index is None:
        one = replace(one, name=one.name or chosen_name(table.name, one.columns, one.kind, taken))
    return replace(table, constraints=(*table.constraints, one))


def refuse_keyword_columns(editor: Editor, expression: str, table: TableDefinition) -> None:
    """Raise an error in a strict session if a word such as `user` would find a column. See `loose_names.py`."""
    if editor.site.is_strict and expression:
        for node in walk(Parser(expression).expression()):
            if isinstance(node, nodes.Reference) and node.is_keyword and table.column(node.column):
                raise keyword_refusal(node.column)


def with_compiled_check(table: TableDefinition, one: ConstraintDefinition) -> ConstraintDefinition:
    """Compile a check for the columns that a table has."""
    return replace(one, stored=_without_query(condition_sql(one.check, relation_of(table))), is_typed=True)


def has_key(table: TableDefinition, columns: tuple[str, ...], *, without: str | None = None) -> bool:
    """Return whether a foreign key can refer to some columns, also without the constraint or index of some name."""
    keys = [
        (one.name, one.columns)
        for one in table.constraints
        if one.kind in ("primary key", "unique") and not one.is_deferrable
    ]
    keys += [
        (one.name, one.columns)
        for one in table.indexes
        if one.is_unique
        and not one.condition
        and all(part.column and not (part.collation or part.operator_class) for part in one.parts)
    ]
    return any(sorted(map(folded, key)) == sorted(map(folded, columns)) for name, key in keys if name != without)


def _with_parent(editor: Editor, table: TableDefinition, one: ConstraintDefinition) -> ConstraintDefinition:
    parent = table if folded(one.parent) == folded(table.name) else editor.find(one.parent)
    editor.refuse_materialized(parent.name)
    names = tuple(column_in(parent, name).name for name in one.parent_columns or parent.primary_key)
    if len(names) != len(one.columns) or not has_key(parent, names):
        raise sql_error(
            "42830", f'there is no unique constraint matching given keys for referenced table "{parent.name}"'
        )
    writes_key = one.on_update == "cascade" or {one.on_update, one.on_delete} & {"set null", "set default"}
    if writes_key and any(column_in(table, name).generated for name in one.columns):
        raise sql_error("42601", "the action of a foreign key cannot change a generated column")
    editor.lock(keys=[parent.name + messages.REMOVALS])
    require_comparable(table, one := replace(one, parent=parent.name, parent_columns=names), parent)
    return one


def require_comparable(child: TableDefinition, key: ConstraintDefinition, parent: TableDefinition) -> None:
    """Raise an error unless SQLite can compare the stored values of a foreign key."""
    for own, other in zip(key.columns, key.parent_columns, strict=True):
        pair = column_in(child, own), column_in(parent, other)
        if pair[1].type.name == "citext" and key.on_update != "no action":  # SQLite overlooks a change of case
            raise unsupported(f"ON UPDATE {key.on_update.upper()} for a key of citext", "refer to another key")
        kinds = {
            "number"
            if one.type.name in (*INTEGER_BITS, "numeric") and one.stored.declared != "text"
            else one.type.name.replace("bpchar", "text")
            for one in pair
        }
        if len(kinds - {DYNAMIC.name}) > 1 and all(one.is_typed for one in pair):
            types = " and ".join(str(one.type) for one in pair)
            raise sql_error("42804", f'a foreign key cannot compare "{own}" and "{other}", of the types {types}')
