"""Enum types, collations and extensions. Each is stored as a view without rows, whose note has its definition."""

import contextlib
import sqlite3
from array import array
from collections.abc import Iterator

from msgspec.structs import replace

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.routines.function_definitions import drop_functions
from quorate.sql.typed.schema.alterations import Alteration
from quorate.sql.typed.schema.conversions import change_type, convert
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.indexes import relabel_index
from quorate.sql.typed.schema.resolution import collation_named
from quorate.sql.typed.schema.stored import read_view
from quorate.sql.typed.schema.views import drop_views, recompile, refuse_dependent, users_of
from quorate.sql.typed.volatility import nodes_of_source
from quorate.sqlbase.core import SchemaEntry, Tokens, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import TYPE_NAMES, literal, unsupported
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.schema_model import EXTENSIONS, ColumnDefinition, NamedDefinition
from quorate.sqlbase.syntax.schema_texts import (
    INTERNAL,
    QUERY_PREFIX,
    noted,
    type_places,
    with_note,
    with_words_replaced,
)
from quorate.sqlbase.values import flattened, needs_postgresql, read_literal, sql_error


def _view(kind: str, name: str) -> str:
    return f"{INTERNAL}{kind}_{name}"


def _store(editor: Editor, kind: str, one: NamedDefinition) -> None:
    if one.name in editor.catalog.named(kind):
        raise sql_error("42710", f'{kind} "{one.name}" already exists')
    if len({*one.values}) < len(one.values):
        raise sql_error("42710", f'the type "{one.name}" already has that label')
    editor.run(editor.storable(f"CREATE VIEW {noted(_view(kind, one.name), one)} AS SELECT 1 WHERE 0"))


def _remove(editor: Editor, kind: str, name: str) -> NamedDefinition:
    if (found := editor.catalog.named(kind).get(name)) is None:
        raise sql_error("42704", f'{kind} "{name}" does not exist')
    editor.run(f"DROP VIEW {quoted(_view(kind, name))}")
    return found


def create_named(editor: Editor, parser: DefinitionParser, kind: str) -> None:
    """Run CREATE TYPE, COLLATION or EXTENSION."""
    may_exist, name, values = parser.take("if not exists"), parser.table_name(), list[str]()
    if kind == "type":
        if not parser.take("as enum"):
            raise needs_postgresql("a type that is not an enum, such as a range or composite type,")
        _require_own_name(editor, name)
        values = [] if parser.take("( )") else parser.enclosed(parser.string)
    elif kind == "collation":
        collation_named(locale := _locale(parser))
        values = [locale]
    elif name not in EXTENSIONS:
        raise needs_postgresql(f"the extension {name}", f"available are {', '.join(EXTENSIONS)}")
    else:
        while word := parser.take("with", "cascade", "schema", "version"):
            parser.place += word in ("schema", "version") and bool(parser.word)
    if may_exist and name in editor.catalog.named(kind):  # the lock would make the transaction a migration
        return
    editor.lock()
    if not (may_exist and name in editor.catalog.named(kind)):
        _store(editor, kind, NamedDefinition(name, tuple(values)))


def _require_own_name(editor: Editor, name: str) -> None:
    """Such a name always finds the built-in type. In PostgreSQL it may be free, or find the enum after `public.`."""
    if editor.site.is_strict and name in TYPE_NAMES:
        raise unsupported(f"a second type with the name {name}, which is built in,", "choose another name")


def _locale(parser: DefinitionParser) -> str:
    def read_option() -> tuple[str, str]:
        name, _ = parser.name(), parser.expect("=")
        return name, parser.string() if parser.is_string else parser.name()

    options = {"locale": parser.table_name()} if parser.take("from") else dict(parser.enclosed(read_option))
    if options.get("deterministic", "true") != "true" or "rules" in options:
        raise unsupported("a collation that has rules or is not deterministic", "to ignore case, index lower(column)")
    return options.get("locale", options.get("lc_collate", ""))


def _columns(editor: Editor, kind: str, name: str) -> Iterator[tuple[str, ColumnDefinition]]:
    """Like `_unlocked_columns`, and lock each table first."""
    for table, column in _unlocked_columns(editor, kind, name):
        editor.lock(table)
        yield table, column


def _unlocked_columns(editor: Editor, kind: str, name: str) -> Iterator[tuple[str, ColumnDefinition]]:
    """Yield the tables that use a type, collation or extension, with each such column."""
    for table in [editor.find(one.name, "table", "virtual") for one in editor.catalog.mentioning(name, "table")]:
        for column in table.columns:
            if (
                name
                == {"type": column.enum, "collation": column.collation, "extension": column.type.element.name}[kind]
            ):
                yield table.name, column


def _function_with_type(editor: Editor, name: str) -> str:
    functions = editor.catalog.routines.functions.values()
    return next((one.name for one in functions for own in (*one.arguments, one.result) if own and own.enum == name), "")


def drop_named(editor: Editor, kind: str, name: str, *, cascades: bool) -> None:
    """Drop a type, a collation or an extension."""
    while kind == "type" and (function := _function_with_type(editor, name)):
        if not cascades:
            raise refuse_dependent(f'the type "{name}"', f"the function {function}")
        drop_functions(editor, DefinitionParser(f"{quoted(function)} CASCADE"))
    if kind == "type" and cascades:
        drop_views(editor, [one.name for one in _casting_to(editor, name) if one.kind == "view"], cascades=True)
    _remove(editor, kind, name)
    for table, column in _columns(editor, kind, name):
        if not cascades:
            raise refuse_dependent(f'the {kind} "{name}"', f'the column "{column.name}" of "{table}"')
        if editor.catalog.describe(QUERY_PREFIX + table):
            drop_views(editor, [QUERY_PREFIX + table], cascades=True)
        elif editor.catalog.describe(table):  # otherwise it was a materialized view, which a cascade has dropped
            Alteration(editor, table).drop_column(column.name, cascades=True)


def alter_type(editor: Editor, parser: DefinitionParser) -> None:
    """Run ALTER TYPE. Columns store the labels, so only RENAME VALUE changes rows.

    ADD VALUE locks no table. Each row that others write meanwhile is valid with the new labels too, and has the same
    keys. So the branch can replay their commits, and their open transactions can commit after it.
    """
    editor.lock()
    old = _remove(editor, "type", parser.table_name())
    name, labels, before, after = old.name, list(old.values), "", ""

    def read_place() -> int:
        if (label := parser.string()) not in labels:
            raise sql_error("22023", f'"{label}" is not an existing enum label')
        return labels.index(label)

    action = parser.expect("rename to", "rename value", "add value if not exists", "add value")
    if action == "rename to":
        if function := _function_with_type(editor, name):
            raise unsupported(f"renaming a type that the function {function} takes or returns", "drop that first")
        name = parser.name()
        _require_own_name(editor, name)
    elif action == "rename value":
        place, _ = read_place(), parser.expect("to")
        _require_unused(editor, name, labels[place])
        before, labels[place] = literal(labels[place]), parser.string()
        after = literal(labels[place])
    else:
        added, side = parser.string(), parser.take("before", "after")
        place = read_place() + (side == "after") if side else len(labels)
        labels[place:place] = [added] * (action == "add value" or added not in labels)
    new = replace(old, name=name, values=tuple(labels))
    if len(labels) > len(old.values) > 0:
        new = replace(new, orders=_orders_with(old, place))
    _store(editor, "type", new)
    if name != old.name:
        _rename_in_casts(editor, old.name, name)
    _change_columns(editor, new, before, after)
    _recompile_checks(editor, name)
    for entry in _casting_to(editor, name):
        try:
            recompile(editor, [entry])
        except sqlite3.NotSupportedError:
            # A view whose * has other columns now cannot be compiled again. Its casts refuse the new labels.
            query = read_view(entry.sql).query
            if "*" not in DefinitionParser(query).words or _may_list_labels(query, name):
                raise


def _may_list_labels(query: str, enum: str) -> bool:
    calls = (one for one in nodes_of_source(query) if isinstance(one, nodes.FunctionCall) and one.name == "enum_range")
    return any(not isinstance(one, nodes.Cast) or one.name == enum for call in calls for one in call.arguments)


def _orders_with(enum: NamedDefinition, place: int) -> tuple[float, ...]:
    """Return the sort orders after a label is added, as `AddEnumLabel` in PostgreSQL computes them."""
    orders = enum.sort_orders
    if place == 0:
        return (orders[0] - 1, *orders)
    if place == len(orders):
        return (*orders, orders[-1] + 1)
    (middle,) = array("f", [(orders[place - 1] + orders[place]) / 2])
    if middle in orders:  # the type real has no value between them
        return _orders_with(replace(enum, orders=()), place)
    return (*orders[:place], middle, *orders[place:])


def _require_unused(editor: Editor, name: str, label: str) -> None:
    """Refuse to rename a label that an expression has as a literal, which would keep the old text."""
    users = _casting_to(editor, name)
    routines = editor.catalog.routines
    sources = [own.default for one in routines.functions.values() for own in one.arguments if own.enum == name]
    texts = []
    for table in map(editor.find, dict(_columns(editor, "type", name))):
        users += users_of(editor, table.name)
        texts += [one.stored for one in table.constraints if one.check]
        texts += [one.stored.generated for one in table.columns]
        texts += [one.sql for one in editor.catalog.attached(table.name, "index")]
        sources += [one.condition for one in routines.on_table(table.name)]
    texts += [literal(one) for source in sources for one in _strings(source)]
    for entry in users:
        if entry.kind == "view":  # the loop also visits these
            users.extend(one for one in users_of(editor, entry.name) if one not in users)
        # The compiled text of a typed one may have labels that its source lacks, and will be compiled again.
        user = read_view(entry.sql)
        texts += map(literal, _strings(user.query)) if user.is_typed else [entry.sql]
    if any(_has_label(token.strip(), label) for text in texts for token in Tokens(text).texts):
        raise unsupported(
            f"renaming the label {literal(label)}, which a check, column, index, view, function or trigger has,"
        )


def _strings(source: str) -> Iterator[str]:
    reader = DefinitionParser(source)
    while reader.word:
        if reader.is_string:
            yield reader.string()
        else:
            reader.next()


def _has_label(token: str, label: str) -> bool:
    if token.startswith("'{"):
        with contextlib.suppress(sqlite3.Error):  # it is not an array
            return label in flattened(read_literal(DefinitionParser(token).string()))
    return token.endswith(literal(label))


def _casting_to(editor: Editor, name: str) -> list[SchemaEntry]:
    """Return the views and triggers that name a type. They contain its labels, even if they use no such column."""
    found = editor.catalog.mentioning(name, "view", "trigger")
    entries = [one for one in found if not one.name.removeprefix(QUERY_PREFIX).startswith(INTERNAL)]
    return [one for one in entries if (user := read_view(one.sql)).is_typed and type_places(user.query, name)]


def _rename_in_casts(editor: Editor, old: str, new: str) -> None:
    for entry in _casting_to(editor, old):
        user = read_view(entry.sql)
        changed = replace(user, query=with_words_replaced(user.query, type_places(user.query, old), quoted(new)))
        editor.rewrite(entry.name, with_note(entry.sql, entry.name, changed), kind=entry.kind)

    def in_text(text: str) -> str:
        return with_words_replaced(text, type_places(text, old), quoted(new))

    for name in dict(_columns(editor, "type", old)):
        for index in editor.find(name).all_indexes:
            parts = tuple(replace(one, expression=in_text(one.expression)) for one in index.parts)
            current = replace(index, parts=parts, condition=in_text(index.condition))
            if current != index:
                relabel_index(editor, index, current)
        table = editor.find(name)
        columns = [
            replace(one, default=in_text(one.default), generated=in_text(one.generated)) for one in table.columns
        ]
        columns = [replace(one, enum=new) if one.enum == old else one for one in columns]
        checks = [replace(one, check=in_text(one.check)) for one in table.constraints]
        editor.rewrite_table(replace(table, columns=tuple(columns), constraints=tuple(checks)))


def _recompile_checks(editor: Editor, name: str) -> None:
    """Give all casts in the tables with an enum type its current labels, also the casts of other columns."""
    for table_name in dict(_unlocked_columns(editor, "type", name)):
        table = editor.find(table_name)
        names = [
            column
            for one in table.constraints
            if one.is_typed and type_places(one.check, name)
            for column in one.columns
        ]
        names += [one.name for one in table.columns if one.is_typed and type_places(one.generated, name)]
        if names:
            convert(editor, table, {one: quoted(one) for one in names}, is_copied=False)


def _change_columns(editor: Editor, new: NamedDefinition, before: str, after: str) -> None:
    """Give the columns of an enum type its new definition. A renamed label is given as two literals."""
    for table_name, column in _unlocked_columns(editor, "type", new.name):
        table, using = editor.find(table_name), quoted(column.name)
        if before:
            using = (
                f"array_replace({using}, {before}, {after})"
                if column.type.is_array
                else f"CASE {using} WHEN {before} THEN {after} ELSE CAST({using} AS text) END"
            )
        default = column.default
        if default and not column.type.is_array:
            default = column.stored.default.replace(before, after)
        elif default and before:
            default = _with_renamed_element(editor, column, before, after)
        change_type(
            editor,
            table,
            replace(column, labels=new.values, default=default),
            using,
        )


def _with_renamed_element(editor: Editor, column: ColumnDefinition, before: str, after: str) -> str:
    """Return the default of an array of labels, of which one is renamed."""
    if column.stored.default.startswith("("):
        return column.default.replace(before, after)
    source = f"CAST(array_replace(CAST({column.default} AS text[]), {before}, {after}) AS text)"
    value = compile_expression(source, Relation("", {}, enum_types={column.enum: column.labels}))
    return literal(editor.query(f"SELECT {value.sql}")[0][0])


def comment_on_named(editor: Editor, parser: DefinitionParser, kind: str) -> None:
    """Run COMMENT ON TYPE, COLLATION, EXTENSION or SCHEMA."""
    name = parser.table_name()
    text = "" if parser.expect("is null", "is") == "is null" else parser.string()
    editor.require_format_3(f"COMMENT ON {kind.upper()}")
    is_built_in = (kind, name) in (("schema", "public"), ("extension", "plpgsql"))
    found = NamedDefinition(name)
    if name in editor.catalog.named(kind) or not is_built_in:
        found = _remove(editor, kind, name)
    _store(editor, kind, replace(found, comment=text))
