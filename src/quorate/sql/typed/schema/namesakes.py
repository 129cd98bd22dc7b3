"""Refuses a definition that would take one object for another one, which PostgreSQL tells apart."""

from collections.abc import Iterator
from typing import Final

from quorate.sql.typed.long_names import is_defined
from quorate.sql.typed.loose_names import misspelled
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.editor import DefinitionSite, Editor
from quorate.sql.typed.sequences import TABLE, all_sequences
from quorate.sql.typed.system.layouts import system_tables
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.reader import Reader, require_spelling, unsupported
from quorate.sqlbase.syntax.schema_texts import shortened

_RELATIONS: Final = ("table", "unlogged table", "view", "materialized view", "index", "unique index")


def refuse_namesakes(editor: Editor, text: str, *, heeds_case: bool) -> None:
    """Check the names of tables, views, indexes and columns. Under the released engine names, case never counts."""
    reader = Reader(text)
    if "exists" in reader.words or reader.has("create or replace"):
        _check_lengths(editor, Reader(text))
    verb = reader.take("create or replace", "create", "drop", "alter")
    if verb in ("drop", "alter") and "." in reader.words:
        _check_temporary(editor, Reader(text))
    if heeds_case:
        _require_spellings(editor.catalog, text)
    is_temporary = reader.take("temp", "temporary", "local temporary", "global temporary")
    kind = reader.take(*_RELATIONS)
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
    catalog = editor.catalog
    verb = reader.take("create or replace", "create", "drop", "alter")
    names: set[str] | None = None
    if reader.take(*_RELATIONS):
        names = set(catalog.by_name)
    table = None
    while reader.word:
        if reader.take("if not exists", "if exists", "concurrently", "only", "public ."):
            continue
        if not reader.is_name:
            reader.next()
            continue
        name = reader.name()
        short = shortened(name)
        if short != name and _is_among(catalog, names, short) and not _is_among(catalog, names, name):
            raise unsupported(f'the name "{name}" for an object with its first 63 bytes', f'write "{short}"')
        if names is not None and verb.startswith("create"):
            return
        if verb == "alter" and table is None and (table := catalog.describe(name)):
            names = {folded(one.name) for one in table.columns} | {folded(one.name) for one in table.constraints}


def _is_among(catalog: Catalog, names: set[str] | None, name: str) -> bool:
    return is_defined(catalog, name) if names is None else folded(name) in names


def _existing_relations(reader: Reader) -> Iterator[tuple[str, bool]]:
    """Yield the relations that a definition looks up outside of queries, and whether each has `public.`."""

    def read() -> tuple[str, bool]:
        reader.take("only")
        is_public = reader.has("public .") or reader.has('"public" .')
        return reader.table_name(), is_public

    verb = reader.take("create or replace", "comment on") or folded(reader.next())
    kind = reader.take(*_RELATIONS, "trigger", "constraint trigger", "constraint")
    if verb == "truncate" or (kind in _RELATIONS and not verb.startswith("create")):
        reader.take("concurrently")
        reader.take("if exists")
        yield from reader.listed(read)
    elif kind.endswith(("index", "trigger", "constraint")) and "on" in reader.words[reader.place :]:
        reader.place = reader.words.index("on", reader.place) + 1
        yield read()
    while reader.word:
        if not reader.take("references"):
            reader.next()
        elif reader.is_name:
            yield read()


def _require_spellings(catalog: Catalog, text: str) -> None:
    """Raise an error if a definition would find a typed relation in another case."""
    reader = Reader(text)
    for name, _ in _existing_relations(reader):
        found = catalog.describe(name) or catalog.index(name)
        if found is not None and found.is_typed and found.name != name:
            if "exists" in reader.words:  # PostgreSQL may skip the statement
                require_spelling(name, found.name)
            raise misspelled("relation", name, found.name)


def _check_temporary(editor: Editor, reader: Reader) -> None:
    for name, is_public in _existing_relations(reader):
        if is_public and folded(name) in editor.catalog.temporary_names:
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
