"""Refuses a definition that would take one object for another one, which PostgreSQL tells apart.

Without IF EXISTS, IF NOT EXISTS or OR REPLACE, one of the two systems reports an error by itself.
"""

from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.syntax import Reader, require_spelling, unsupported
from quorate.sqlcore import folded


def refuse_namesakes(editor: Editor, text: str, *, heeds_case: bool) -> None:
    """Check the names of tables, views, indexes and columns. Under the released engine names, case never counts."""
    reader = Reader(text)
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
        if is_temporary and editor.schema_of(name) != "temp":
            raise unsupported(f'a temporary {kind} with the name of the permanent "{name}"', "choose another name")
        if heeds_case and is_conditional:
            require_spelling(name, entry.name)
        if heeds_case and verb == "alter":
            _check_columns(editor, name, reader)


def _check_columns(editor: Editor, name: str, reader: Reader) -> None:
    table = editor.catalog.describe(name)
    while table and reader.word:
        if not reader.take("add column if not exists", "add if not exists", "drop column if exists", "drop if exists"):
            reader.next()
        elif column := table.column(given := reader.name()):
            require_spelling(given, column.name)
