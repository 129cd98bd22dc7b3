"""Runs SQLite's own ALTER TABLE without going over the unrelated tables.

A rename changes no row, only the texts that have the name. To find and check those, SQLite parses the whole schema four
or five times. So its statement runs in an empty database that has only the related definitions, and the editor stores
the resulting texts. If anything fails there, the statement runs in the real database, which then decides.
"""

import contextlib
from collections.abc import Iterable
from typing import Final

import apsw

from quorate.sql.concurrent.own_sequences import IDS, SequenceName
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.editor import Editor, current_notes
from quorate.sql.typed.schema.index_texts import names_in
from quorate.sql.typed.schema.recreation import create_entry
from quorate.sqlbase.core import SchemaEntry, SchemaListing, folded, quoted
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import library

_LEGACY: Final = apsw.SQLITE_DBCONFIG_LEGACY_ALTER_TABLE


def rename_table(editor: Editor, old: str, new: str) -> None:
    """Rename a locked table, also in the views, triggers and foreign keys that name it."""
    head = f"ALTER TABLE {quoted(old)}"
    if old != new and folded(old) == folded(new):
        head += " RENAME TO quorate_renamed; ALTER TABLE quorate_renamed"
    else:
        editor.require_free(new)
    statement = f"{head} RENAME TO {quoted(new)}"
    children = (child.name for child, _ in editor.catalog.referrers(old))
    if edits := _maybe_edits(editor, statement, old, children):
        editor.edit(edits)
    else:
        _run_on_whole_schema(editor, statement, old)
    if editor.schema_of(new) == "main":
        editor.tx.space.sequences.note_rename(SequenceName(IDS, old), new)


def set_aside(editor: Editor, old: str, new: str) -> None:
    """Rename a locked table, but leave views and foreign keys to the one that will take its name."""
    editor.require_free(new)
    statement = f"ALTER TABLE {quoted(old)} RENAME TO {quoted(new)}"
    if edits := _maybe_edits(editor, statement, old, (), is_legacy=True):
        editor.edit(edits)
    else:
        editor.run_with(_LEGACY, statement)


def rename_column(editor: Editor, table: str, old: str, new: str) -> None:
    """Rename a column of a locked table, also in the notes of that table and its indexes."""
    catalog = editor.catalog
    statement = f"ALTER TABLE {quoted(table)} RENAME {quoted(old)} TO {quoted(new)}"
    children = (child.name for child, key in catalog.referrers(table) if folded(old) in map(folded, key.parent_columns))
    if edits := _maybe_edits(editor, statement, table, children):
        originals = {edits.get(one, one): one for one in catalog.listing.by_table[folded(table)].values()}
        for renamed, settled in current_notes(Catalog(originals, catalog.hints), table).items():
            edits[originals[renamed]] = settled
        editor.edit(edits)
    else:
        _run_on_whole_schema(editor, statement, table)
        editor.settle(table)


def drop_field(editor: Editor, table: str, column: str) -> None:
    """Run SQLite's DROP COLUMN. Nothing else takes a value out of each row without building the indexes again."""
    statement = f"ALTER TABLE {quoted(table)} DROP COLUMN {quoted(column)}"
    if not editor.has_row(table) and (edits := _maybe_edits(editor, statement, table, ())):
        editor.edit(edits)
    else:
        _run_on_whole_schema(editor, statement, table)


def _run_on_whole_schema(editor: Editor, statement: str, table: str) -> None:
    """SQLite fails if it cannot follow the names of any view, as in `FROM a, b JOIN c`. Only related ones count."""
    try:
        editor.run(statement)
    except apsw.SQLError as error:
        if not str(error).startswith("error in view"):
            raise
        if _edits_among(_related_entries(editor.catalog, table, ()), statement) is None:
            what = f'this change of "{table}", which a view cannot follow ({error}),'
            raise unsupported(what, "drop the view, and create it again afterwards") from None
        editor.run_with(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, statement)  # SQLite then leaves such views alone


def _related_entries(catalog: Catalog, table: str, children: Iterable[str]) -> list[SchemaEntry]:
    """Return the entries that a rename may change or break, and the tables and views that these need."""
    found = {*catalog.listing.by_table[folded(table)].values(), *(catalog.by_name[folded(one)] for one in children)}
    names = [table]
    for name in names:
        for user in catalog.mentioning(name, "view", "trigger"):
            if user not in found and folded(name) in names_in(user):
                found.add(user)
                names.append(user.name)
    readers = [one for one in found if one.kind in ("view", "trigger")]
    for reader in readers:
        for source in map(catalog.by_name.get, names_in(reader)):
            if source and source.kind != "index" and source not in found:
                found.add(source)
                if source.kind == "view":
                    readers.append(source)
    return [one for one in catalog.entries if one in found]


def _maybe_edits(
    editor: Editor, statement: str, table: str, children: Iterable[str], *, is_legacy: bool = False
) -> dict[SchemaEntry, SchemaEntry] | None:
    """Return the entries that a statement would replace, each with its successor."""
    if not editor.avoids_parses or editor.engine.config(_LEGACY, -1):
        return None
    return _edits_among(_related_entries(editor.catalog, table, children), statement, is_legacy=is_legacy)


def _edits_among(
    entries: list[SchemaEntry], statement: str, *, is_legacy: bool = False
) -> dict[SchemaEntry, SchemaEntry] | None:
    if any(one.kind == "table" and not one.root_page for one in entries):  # a virtual table has its own rules
        return None
    with contextlib.closing(apsw.Connection(":memory:")) as scratch:
        library.install(scratch)
        scratch.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
        scratch.config(_LEGACY, int(is_legacy))
        try:
            for entry in entries:
                create_entry(scratch, entry)
            before = SchemaListing.read(scratch).rows
            scratch.execute(statement)
        except apsw.Error:
            return None
        after = SchemaListing.read(scratch).rows
    changed = {(one.kind, one.name): after[rowid] for rowid, one in before.items() if one != after[rowid]}
    return {old: new._replace(root_page=old.root_page) for old in entries if (new := changed.get((old.kind, old.name)))}
