"""Creates, drops and renames indexes, with the tables and triggers that belong to them."""

from collections.abc import Container

import apsw
from msgspec.structs import replace

from quorate.sql.typed.routines.fragments import Fragment
from quorate.sql.typed.schema.columns import relation_of
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.errors import error_for, violation
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.index_texts import HELPER, index_statements, names_in
from quorate.sql.typed.schema.resolution import column_in, require_immutable
from quorate.sql.typed.term_lookups import without_lookups
from quorate.sqlbase.core import TERMS_PREFIX, SchemaEntry, Tokens, folded, quoted
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.syntax.routine_model import unstorable_call
from quorate.sqlbase.syntax.schema_model import IndexDefinition
from quorate.sqlbase.syntax.schema_texts import chosen_name, with_note
from quorate.sqlbase.values import sql_error


def create_index(editor: Editor, parser: DefinitionParser, *, is_unique: bool = False) -> None:
    """Run CREATE INDEX."""
    is_concurrent, may_exist = parser.take("concurrently"), parser.take("if not exists")
    name, _ = "" if parser.word == "on" else parser.table_name(), parser.expect("on only", "on")
    index = parser.index_body(IndexDefinition(name, parser.table_name(), is_unique=is_unique))
    if may_exist and folded(name) in editor.catalog.by_name:
        return
    # A branch replays what others write meanwhile. That fills an index of SQLite, but not a table of terms.
    needs_lock = not is_concurrent or index.method in ("gin", "gist") or editor.schema_of(index.table) == "temp"
    editor.lock(keys=[editor.find(index.table).name] * needs_lock)
    if not (may_exist and folded(name) in editor.catalog.by_name):
        add_index(editor, index)
        if is_unique and not needs_lock and editor.tx.branch is not None:
            editor.tx.branch.indexed.append(editor.find(index.table).name)


def add_index(editor: Editor, index: IndexDefinition) -> None:
    """Create a typed index, and choose its name if it has none."""
    table = editor.find(index.table)
    editor.settle(table.name)
    parts = tuple(replace(one, column=one.column and column_in(table, one.column).name) for one in index.parts)
    names = [one.column or _label(one.expression) for one in parts] + [
        column_in(table, one).name for one in index.include
    ]
    name = index.name or chosen_name(table.name, names, index.constraint or "idx", editor.catalog.by_name)
    editor.require_free(name)
    functions = editor.catalog.routines.functions
    for part in parts:  # otherwise the error would be about the unknown type of the call
        if functions and part.expression and (called := Fragment(f"SELECT {part.expression}").calls & functions.keys()):
            raise unstorable_call(min(called))
    statements = index_statements(replace(index, name=name, table=table.name, parts=parts), relation_of(table))
    if len(statements) > 2 and (
        "rowid" in table.stored or table.column("_rowid_") or editor.schema_of(table.name) == "temp"
    ):
        raise unsupported("such an index or constraint on a table that is temporary or has no rowid")
    drop_index(editor, name)  # an untyped connection may have dropped only a part of an earlier one
    for text in statements:
        require_immutable(text, "an index")
        try:
            rows = editor.run(editor.storable(text))
        except apsw.ConstraintError:
            text_of_error = f'could not create unique index "{name}", because a key is duplicated'
            raise violation("23505", text_of_error, table.name, constraint=name) from None
        if rows:
            raise error_for(rows[0][0], editor.catalog)


def _label(expression: str) -> str:
    reader = Reader(expression.lstrip("( "))
    return reader.name() if reader.is_name and reader.peek() == "(" else "expr"


def helpers_of(editor: Editor, index: str) -> list[SchemaEntry]:
    """Return the tables, indexes and triggers that belong to an index."""
    candidates = (one for one in editor.catalog.special if index in one.name)
    return [one for one in candidates if (found := HELPER.fullmatch(one.name)) and found[1] == index]


def find_index(editor: Editor, name: str) -> IndexDefinition:
    """Return an index."""
    if (index := editor.catalog.index(name)) is None:
        raise sql_error("42704", f'index "{name}" does not exist')
    return index


def drop_index(editor: Editor, name: str, *, is_rebuilt: bool = False) -> None:
    """Drop what exists of an index. Views stop using its terms, unless the caller creates the same index again."""
    tables = {folded(one.name) for one in helpers_of(editor, name) if one.kind == "table"}
    if tables and not is_rebuilt:
        _remove_lookups(editor, editor.catalog.mentioning(TERMS_PREFIX, "view", "trigger"), tables)
    for entry in filter(None, [*helpers_of(editor, name), editor.catalog.by_name.get(folded(name))]):
        editor.run(f"DROP {entry.kind} {quoted(entry.name)}")


def remove_lookups_from_triggers(editor: Editor) -> None:
    """Keep triggers, and the views that they read, from using terms. Those of the changed row may come later."""
    if not editor.catalog.mentioning("pg_term_ranges", "view", "trigger"):
        return
    catalog = editor.catalog
    users = [one for one in catalog.entries if one.kind == "trigger" and not HELPER.fullmatch(one.name)]
    for user in users:
        named = (catalog.by_name.get(name) for name in names_in(user))
        users.extend(one for one in named if one and one.kind == "view" and one not in users)
    _remove_lookups(editor, users, catalog.by_name)


def _remove_lookups(editor: Editor, users: list[SchemaEntry], tables: Container[str]) -> None:
    for entry in users:
        text = without_lookups(entry.sql, tables)
        if text != Tokens(entry.sql).text():
            editor.lock(entry.table)
            editor.rewrite(entry.name, text, kind=entry.kind)


def relabel_index(editor: Editor, old: IndexDefinition, new: IndexDefinition) -> None:
    """Change the name, the comment or the role of an index."""
    editor.settle(old.table)
    if folded(new.name) != folded(old.name):
        editor.require_free(new.name)
    if old.is_deferrable != new.is_deferrable or (new.name != old.name and helpers_of(editor, old.name)):
        drop_index(editor, old.name)
        add_index(editor, replace(new, is_typed=True))
    else:
        editor.rewrite(old.name, with_note(editor.catalog.by_name[folded(old.name)].sql, new.name, new), name=new.name)
