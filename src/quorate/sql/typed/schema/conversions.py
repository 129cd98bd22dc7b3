"""Gives the columns of a table other types. The caller locks it, unless a type only gets another label."""

import sqlite3
from collections.abc import Mapping

from msgspec.structs import replace

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.effects import read_tables
from quorate.sql.typed.local_times import ZONE, in_zone, with_literals_in
from quorate.sql.typed.routines.function_calls import FunctionCalls
from quorate.sql.typed.schema.catalog import IS_JSON_CHECK
from quorate.sql.typed.schema.columns import INTEGER_BITS, relation_of, typed_column
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.identities import sequence_of, with_identities
from quorate.sql.typed.schema.index_texts import index_statements
from quorate.sql.typed.schema.indexes import add_index, drop_index, helpers_of
from quorate.sql.typed.schema.null_assumptions import outdated_keys, outdated_texts
from quorate.sql.typed.schema.resolution import (
    column_in,
    require_comparable,
    with_column,
    with_compiled_check,
    with_compiled_values,
)
from quorate.sql.typed.schema.stored import read_view
from quorate.sql.typed.schema.tables import rebuild, validate
from quorate.sql.typed.schema.views import follow_nullable_column, recompile_users, users_of
from quorate.sql.typed.stored_views import zone_of_literals
from quorate.sqlbase.core import folded, messages, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.syntax.schema_texts import columns_of, mentioned
from quorate.sqlbase.values import DYNAMIC


def _is_wider(old: ColumnDefinition, new: ColumnDefinition) -> bool:
    """Return whether each stored value and each entry of an index stays right."""
    before, after = old.type, new.type
    if (
        not old.is_typed
        or old.stored.collation != new.stored.collation
        or (old.is_bytewise and typed_column(old).collation != typed_column(new).collation)
        or (new.enum and (not old.enum or {*old.labels} - {*new.labels}))
    ):
        return False
    if before.name in INTEGER_BITS:
        return INTEGER_BITS[before.name] <= INTEGER_BITS.get(after.name, 0)
    if before.name != after.name or old.stored.declared != new.stored.declared:
        return False
    if after.element.name in ("text", "numeric") and before.modifiers:
        return not after.modifiers or (
            after.modifiers >= before.modifiers and after.modifiers[1:] == before.modifiers[1:]
        )
    return before == after


def _is_only_cast(using: str, column: ColumnDefinition) -> bool:
    term = DefinitionParser(using).expression()
    term = term.term if isinstance(term, nodes.Cast) and term.type == column.type else term
    return isinstance(term, nodes.Reference) and folded(term.column) == folded(column.name)


def keeps_form(old: ColumnDefinition, new: ColumnDefinition) -> bool:
    """Return whether an expression of SQLite finds the same kind of values in both columns."""
    if old.type.name in INTEGER_BITS or old.type.name.startswith("json"):
        return new.type.name in INTEGER_BITS if old.type.name in INTEGER_BITS else new.type.name.startswith("json")
    if old.stored.declared in ("datetime", "time"):
        return old.type.name == new.type.name
    return old.type.name == new.type.name and (typed_column(old).form is None) == (typed_column(new).form is None)


def untyped_user(editor: Editor, table: TableDefinition, column: str) -> str:
    """Return the name of something whose expressions take the stored values of a column as they are, if any."""
    names = [
        one.name
        for one in table.constraints
        if one.check and not one.is_typed and column in one.columns and not IS_JSON_CHECK(one.check)
    ]
    names += [one.name for one in table.columns if not one.is_typed and folded(column) in mentioned(one.generated)]
    names += [
        one.name
        for one in table.indexes
        if not one.is_typed and folded(column) in mentioned(one.condition, *(part.expression for part in one.parts))
    ]
    names += [one.name for one in users_of(editor, table.name, column) if not read_view(one.sql).is_typed]
    return names[0] if names else ""


def _compiled_using(editor: Editor, table: TableDefinition, column: ColumnDefinition, using: str) -> str:
    catalog = editor.catalog
    calls = FunctionCalls(None, catalog, iter(()))
    value = compile_expression(
        using, relation_of(table), target=typed_column(column), relations=catalog, functions=calls
    )
    if folded(table.name) in read_tables(calls.tables, [], catalog):
        raise unsupported("a function in USING that reads the altered table", "fill a new column with UPDATE")
    editor.site.routines()  # SQLite's calls have to reach this connection
    return value.sql


def change_type(editor: Editor, table: TableDefinition, column: ColumnDefinition, using: str = "") -> None:
    """Run ALTER COLUMN TYPE."""
    old, using = column_in(table, column.name), using or quoted(column.name)
    table = with_typed_expressions(table, {folded(old.name)}) if not keeps_form(old, column) else table
    if not keeps_form(old, column) and (user := untyped_user(editor, table, old.name)):
        raise unsupported(
            f'this change of "{old.name}", which "{user}" uses without types',
            "drop that, and define it again afterwards",
        )
    is_copied = not (_is_wider(old, column) and _is_only_cast(using, column))
    if not old.is_typed and old.type == column.type and old.type.name in ("jsonb", "inet"):  # read without a check
        using = f"CAST(CAST({using} AS text) AS {column.type})"
    value = _compiled_using(editor, table, column, using)
    keys = [(table, one) for one in table.constraints if one.parent and old.name in one.columns]
    keys += [
        pair for pair in editor.catalog.referrers(table.name) if folded(old.name) in map(folded, pair[1].parent_columns)
    ]
    convert(editor, with_column(table, column), {column.name: value}, is_copied=is_copied)
    if column.identity != "serial" and (sequence := sequence_of(column)):
        editor.site.define(f"ALTER SEQUENCE {sequence} AS {column.type}")
    for child, key in keys if is_copied else ():
        editor.lock(child.name, keys=[key.parent + messages.REMOVALS])
        require_comparable(editor.find(child.name), key, editor.find(key.parent))
        if key.is_valid:
            validate(editor, child.name, key)


def drop_not_null(editor: Editor, table: TableDefinition, column: ColumnDefinition) -> None:
    """Run DROP NOT NULL. For a column that has lost it earlier, correct the texts and the values that relied on it."""
    nullable = with_column(table, replace(column, is_nullable=True))
    entries = editor.catalog.by_name
    has_outdated_key = any(
        outdated_keys(nullable, index, entries[folded(index.name)].sql) for index in table.all_indexes
    )
    if has_outdated_key or outdated_texts(nullable):
        with in_zone(""):  # a write gives a check the zone of its own session
            convert(editor, nullable, {column.name: quoted(column.name)}, is_copied=column.is_nullable)
    table = editor.find(table.name)
    editor.rewrite_table(with_column(table, replace(column_in(table, column.name), is_nullable=True)))
    follow_nullable_column(editor, table.name, column.name)


def with_typed_expressions(table: TableDefinition, columns: set[str]) -> TableDefinition:
    """Mark the checks and indexes of some columns as typed, where their texts are valid in PostgreSQL too."""
    relation = relation_of(table)

    def is_valid(*texts: str) -> bool:
        try:
            for text in filter(None, texts):
                if compile_expression(text, relation).type == DYNAMIC:
                    return False
        except sqlite3.Error:
            return False
        # These have another meaning in SQLite, for example because LIKE ignores the case.
        words = {word for text in texts for word in DefinitionParser(text).words}
        return bool(columns & mentioned(*texts)) and words.isdisjoint(
            ("like", "glob", "regexp", "collate", "cast", "->", "->>")
        )

    return replace(
        table,
        constraints=tuple(
            replace(one, is_typed=one.is_typed or (not IS_JSON_CHECK(one.check) and is_valid(one.check)))
            for one in table.constraints
        ),
        indexes=tuple(
            replace(
                one,
                is_typed=one.is_typed
                or is_valid(
                    one.condition, *(part.value + " COLLATE binary" * bool(part.collation) for part in one.parts)
                ),
            )
            for one in table.indexes
        ),
    )


def _instants(table: TableDefinition) -> set[str]:
    return {one.name for one in table.columns if one.is_typed and one.type.element.name == "timestamptz"}


def convert(editor: Editor, table: TableDefinition, values: Mapping[str, str], *, is_copied: bool) -> None:
    """Store a definition in which some columns are changed, and compile again what uses them."""
    editor.settle(table.name)
    old, changed = editor.find(table.name), {*map(folded, values)}
    # Times in quotes stay the instants that they were. Those that become instants now get the zone of the session.
    new_instants = _instants(table) - _instants(old)
    new_zone = ZONE.get() if new_instants else ""
    for column in table.columns:
        if column.is_typed and (column.name in values or changed & mentioned(column.generated)):
            default = column.default if column.name in new_instants else column.zoned_default
            with with_literals_in(zone_of_literals(column.stored.default or column.stored.generated) or new_zone):
                compiled = with_compiled_values(editor, table, replace(column, default=default))
            if not is_copied and column.is_sparse:
                compiled = replace(compiled, stored=column.stored)
            table = with_column(table, compiled)
    constraints = []
    for one in table.constraints:
        if not one.check or changed.isdisjoint(map(folded, one.columns)):
            constraints.append(one)
        elif one.is_typed or not IS_JSON_CHECK(one.check):
            with with_literals_in(zone_of_literals(one.stored) or new_zone):
                constraints.append(with_compiled_check(table, one) if one.is_typed else one)
    table = replace(table, constraints=tuple(constraints))
    indexes = [one for one in table.all_indexes if one.is_typed and changed & columns_of(one)]
    if not is_copied:
        indexes = [
            one
            for one in indexes
            if index_statements(one, relation_of(old)) != index_statements(one, relation_of(table))
        ]
    # A replay of other commits fills neither a copy nor the helpers of an index.
    if is_copied or any(helpers_of(editor, one.name) for one in indexes):
        editor.lock(table.name)
    zones = {one.name: zone_of_literals(one.sql) for one in editor.catalog.attached(table.name, "index")}
    for index in indexes:
        drop_index(editor, index.name)
    if is_copied:
        rebuild(editor, table, {name: sql for name, sql in values.items() if not column_in(table, name).generated})
    else:
        editor.rewrite_table(with_identities(editor, table))
    for index in indexes:
        with with_literals_in(zones.get(index.name) or new_zone):
            add_index(editor, index)
    for name in values:
        before, after = (typed_column(column_in(one, name)) for one in (old, table))
        if (before.type.name, *before[2:5]) != (after.type.name, *after[2:5]):
            recompile_users(editor, table.name, name)
