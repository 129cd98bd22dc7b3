"""Refuses a definition that would take one object for another one, which PostgreSQL tells apart.

Without IF EXISTS, IF NOT EXISTS or OR REPLACE, one of the two systems reports an error by itself.
"""

from quorate.sql.typed.long_names import is_defined
from quorate.sql.typed.schema.editor import DefinitionSite, Editor
from quorate.sql.typed.schema.texts import shortened
from quorate.sql.typed.sequences import TABLE, all_sequences
from quorate.sql.typed.syntax import Reader, require_spelling, unsupported
from quorate.sql.typed.system.layouts import system_tables
from quorate.sqlcore import folded


def refuse_namesakes(editor: Editor, text: str, *, heeds_case: bool) -> None:
    """Check the names of tables, views, indexes and columns. Under the released engine names, case never counts."""
    reader = Reader(text)
    if "exists" in reader.words or reader.has("create or replace"):
        _check_lengths(editor, Reader(text))
    verb = reader.take("create or replace", "create", "drop", "alter")
    if verb in ("drop", "alter") and "." in reader.words:
        _check_temporary(editor, Reader(text))
    is_temporary = reader.take("temp", "temporary", "local temporary", "global temporary")
    kind = reader.take("table", "unlogged table", "view", "materialized view", "index", "unique index")
    reader.take("concurrently")
    is_conditional = reader.take("if exists", "if not exists") or verb == "create or replace"
    if heeds_case and kind and verb.startswith("create") and _hides_catalog(reader):
        raise unsupported("the name of a table of pg_catalog", "choose another name")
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


def _hides_catalog(reader: Reader) -> bool:
    name = (reader.peek(2) if reader.peek() == "." else reader.word).strip('"')
    return name.startswith("pg_") and name in system_tables()


def _check_lengths(editor: Editor, reader: Reader) -> None:
    """An imported schema has the names as PostgreSQL has shortened them, while migrations spell them in full."""
    while reader.word:
        if not reader.is_name:
            reader.next()
            continue
        name = reader.name()
        short = shortened(name)
        if short != name and is_defined(editor.catalog, short) and not is_defined(editor.catalog, name):
            raise unsupported(f'the name "{name}" for an object with its first 63 bytes', f'write "{short}"')


def _check_temporary(editor: Editor, reader: Reader) -> None:
    while reader.word:
        if not reader.take("public .", '"public" .'):
            reader.next()
        elif reader.is_name and folded(name := reader.name()) in editor.catalog.temporary_names:
            raise unsupported(f'the name public.{name} beside a temporary "{name}"', "drop the temporary one first")


def is_skipped(site: DefinitionSite, text: str) -> bool:
    """Return whether CREATE IF NOT EXISTS finds its name among relations that are stored apart from its own kind."""
    reader = Reader(text)
    kind = reader.take("create") and reader.take("table", "sequence", "index", "unique index", "materialized view")
    reader.take("concurrently")
    if not (kind and reader.take("if not exists")):
        return False
    name = reader.table_name()
    catalog = site.catalog()
    if entry := catalog.by_name.get(folded(name)):
        return kind == "sequence" and entry.name == name and folded(name) not in catalog.temporary_names
    if any(one.kind in ("primary key", "unique") for _, one in catalog.constraints_named(name)):
        return True
    return kind != "sequence" and TABLE in catalog.by_name and name in all_sequences(site.run)


def _check_columns(editor: Editor, name: str, reader: Reader) -> None:
    table = editor.catalog.describe(name)
    while table and reader.word:
        if reader.take("drop constraint if exists"):
            given = reader.name()
            require_spelling(
                given, next((one.name for one in table.constraints if folded(one.name) == folded(given)), given)
            )
        elif not reader.take(
            "add column if not exists", "add if not exists", "drop column if exists", "drop if exists"
        ):
            reader.next()
        elif column := table.column(given := reader.name()):
            require_spelling(given, column.name)
