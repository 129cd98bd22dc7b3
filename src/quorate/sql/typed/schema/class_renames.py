"""Makes the constants of `class_constants.py` follow a relation to its new name."""

from msgspec.structs import replace

from quorate.sql.typed.schema.alterations import Alteration
from quorate.sql.typed.schema.class_constants import class_constants, with_printed_classes
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.stored import read_view
from quorate.sql.typed.schema.views import recompile
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.schema_texts import INTERNAL, QUERY_PREFIX, with_note


def _names(source: str) -> set[str]:
    return {name for _, name in class_constants(source)}


def follow_rename(editor: Editor, text: str) -> None:
    """Change defaults and views, if a definition has just renamed a relation."""
    reader = Reader(text)
    if not (reader.take("alter") and reader.take("table", "index", "sequence", "materialized view")):
        return
    reader.take("if exists")
    reader.take("only")
    old = reader.table_name()
    if not reader.take("rename to"):
        return
    new = reader.name()
    for entry in editor.catalog.mentioning("regclass", "table"):
        for column in editor.find(entry.name, "table", "virtual").columns:
            if column.is_typed and old in _names(column.default):
                editor.lock(entry.name)
                Alteration(editor, entry.name).set_default(column, with_printed_classes(column.default, old, new))
    for entry in editor.catalog.mentioning("regclass", "view"):
        is_note = entry.name.removeprefix(QUERY_PREFIX).startswith(INTERNAL)
        if not is_note and (view := read_view(entry.sql)).is_typed and old in _names(view.query):
            changed = replace(view, query=with_printed_classes(view.query, old, new))
            recompile(editor, [entry._replace(sql=with_note(entry.sql, entry.name, changed))])
