"""Refuses a definition that would take one object for another one, which PostgreSQL tells apart.

Without IF EXISTS, IF NOT EXISTS or OR REPLACE, one of the two systems reports an error by itself.
"""

from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.texts import shortened
from quorate.sql.typed.syntax import Reader, require_spelling, unsupported
from quorate.sqlcore import folded


def refuse_namesakes(editor: Editor, text: str, *, heeds_case: bool) -> None:
    """Check the names of tables, views, indexes and columns. Under the released engine names, case never counts."""
    reader = Reader(text)
    if "exists" in reader.words or reader.has("create or replace"):
        _check_lengths(editor, Reader(text))
    verb = reader.take("create or replace", "create", "drop", "alter")
    is_temporary = reader.take("temp", "temporary", "local temporary", "global temporary")
    kind = reader.take("table", "unlogged table", "view", "materialized view", "index", "unique index")
    reader.take("concurrently")
    is_conditional = reader.take("if exists", "if not exists") or verb == "create or replace"
    if not (verb and kind) or not (is_conditional or "exists" in reader.words):
        return
    reader.take("only")
    for name in reader.listed(reader.table_name):
        if (entry := editor.catalog.by_name.get(folded(name))) is None:
            continue
        has_other_schema = bool(is_temporary) != (editor.schema_of(name) == "temp")
        if has_other_schema and (is_temporary or (verb, kind) == ("create", "table")):
            raise unsupported(f'the name "{name}" for both a temporary and a permanent {kind}', "choose another name")
        if heeds_case and is_conditional:
            require_spelling(name, entry.name)
        if heeds_case and verb == "alter":
            _check_columns(editor, name, reader)


def _check_lengths(editor: Editor, reader: Reader) -> None:
    """An imported schema has the names as PostgreSQL has shortened them, while migrations spell them in full."""
    while reader.word:
        if not reader.is_name:
            reader.next()
            continue
        name = reader.name()
        short = shortened(name)
        if short != name and _is_defined(editor, short) and not _is_defined(editor, name):
            raise unsupported(f'the name "{name}" for an object with its first 63 bytes', f'write "{short}"')


def _is_defined(editor: Editor, name: str) -> bool:
    catalog = editor.catalog
    names = {*catalog.by_name, *catalog.enums(), *catalog.routines.functions}
    names.update(one.name for one in catalog.routines.triggers)
    for table in filter(None, map(catalog.describe, catalog.names())):
        names.update(one.name for one in table.columns)
        names.update(one.name for one in table.constraints)
    return folded(name) in map(folded, names)


def _check_columns(editor: Editor, name: str, reader: Reader) -> None:
    table = editor.catalog.describe(name)
    while table and reader.word:
        if not reader.take("add column if not exists", "add if not exists", "drop column if exists", "drop if exists"):
            reader.next()
        elif column := table.column(given := reader.name()):
            require_spelling(given, column.name)
